//! Tests that the documents are complete: every kind has a schema, every reference resolves, and
//! merge keys are set.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::patch::MergeType;
use pontoon_model::resource::{self, Resource};

use super::*;

fn built_in(group: &str, version: &str) -> GroupVersion {
    let is_of_version = |one: &&Resource| one.group == group && one.version == version;
    GroupVersion {
        group: group.to_owned(),
        version: version.to_owned(),
        built_in: resource::ALL.iter().copied().filter(is_of_version).collect(),
        custom: Vec::new(),
    }
}

fn all() -> Vec<GroupVersion> {
    let names: BTreeSet<_> = resource::ALL.iter().map(|one| (one.group, one.version)).collect();
    names.into_iter().map(|(group, version)| built_in(group, version)).collect()
}

fn v3(group: &str, version: &str) -> Value {
    serde_json::from_slice(&super::v3(&json!({}), &built_in(group, version)).unwrap()).unwrap()
}

/// Calls `visit` for each member of an object at any depth.
fn visit_all(value: &Value, visit: &mut impl FnMut(&str, &Value)) {
    match value {
        Value::Object(map) => {
            for (key, inner) in map {
                visit(key, inner);
                visit_all(inner, visit);
            }
        }
        Value::Array(items) => items.iter().for_each(|inner| visit_all(inner, visit)),
        _ => {}
    }
}

/// Checks that there are references, and that what they refer to is in the document.
fn check_references(document: &Value) {
    let mut count = 0;
    visit_all(document, &mut |key, value| {
        if key == "$ref"
            && let Some(reference) = value.as_str()
        {
            let pointer = reference.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "{reference} does not exist");
            count += 1;
        }
    });
    assert!(count > 0);
}

#[test]
fn every_kind_has_a_schema_and_a_patch_operation() {
    let mut documents = BTreeMap::new();
    for resource in resource::ALL {
        let document = documents.entry((resource.group, resource.version)).or_insert_with(|| {
            let document = v3(resource.group, resource.version);
            check_references(&document);
            document
        });
        let kind =
            json!({"group": resource.group, "version": resource.version, "kind": resource.kind});
        let schemas = document["components"]["schemas"].as_object().unwrap();
        let named =
            schemas.values().filter(|s| s["x-kubernetes-group-version-kind"] == json!([kind]));
        assert_eq!(named.count(), 1, "{resource}: run the generator in crates/api/kube/schema");
        let paths = document["paths"].as_object().unwrap();
        let patches: Vec<&Value> = paths
            .values()
            .filter_map(|item| item.get("patch"))
            .filter(|patch| patch["x-kubernetes-group-version-kind"] == kind)
            .collect();
        assert!(!patches.is_empty(), "{resource}");
        for patch in patches {
            let parameters = patch["parameters"].as_array().unwrap();
            assert!(parameters.iter().any(|p| p["name"] == "fieldValidation"));
            assert!(
                patch["requestBody"]["content"]["application/strategic-merge-patch+json"]
                    .is_object()
            );
        }
    }
}

/// Checks that the schema has the fields of a merge type, and so on below them. A kind without a
/// schema has metadata all the same.
fn check_merge_type(
    schemas: &BTreeMap<String, Value>,
    resource: &Resource,
    merge_type: &MergeType,
) {
    if merge_type.fields.is_empty() {
        return;
    }
    let name = if merge_type.name.is_empty() { resource.kind } else { merge_type.name };
    let names = [
        schema_name(resource.group, resource.version, name),
        schema_name("", "v1", name),
        meta_schema_name(name),
    ];
    let schema = names.iter().find_map(|candidate| schemas.get(candidate));
    let is_untyped = schema.is_none() && merge_type.name.is_empty();
    for field in merge_type.fields {
        let has_field = schema.is_some_and(|schema| schema["properties"][field.name].is_object());
        assert!(has_field || is_untyped, "{name} has no {}", field.name);
        check_merge_type(schemas, resource, field.of);
    }
}

#[test]
fn merge_types_have_existing_fields() {
    let schemas = definitions::built_in_schemas().unwrap();
    for resource in resource::ALL {
        check_merge_type(&schemas, resource, resource.merge);
    }
}

#[test]
fn schemas_say_how_server_side_apply_merges() {
    for dialect in [Dialect::V2, Dialect::V3] {
        let schemas: BTreeMap<_, _> = Definitions::load(dialect).unwrap().all().collect();
        let field =
            |kind: &str, field: &str| &schemas[&schema_name("", "v1", kind)]["properties"][field];
        let ports = field("Container", "ports");
        assert_eq!(ports["x-kubernetes-list-type"], "map");
        assert_eq!(ports["x-kubernetes-list-map-keys"], json!(["containerPort", "protocol"]));
        let finalizers = &schemas[&meta_schema_name("ObjectMeta")]["properties"]["finalizers"];
        assert_eq!(finalizers["x-kubernetes-list-type"], "set");
        assert_eq!(field("PodSpec", "tolerations")["x-kubernetes-list-type"], "atomic");
        assert_eq!(field("PodStatus", "hostIPs")["x-kubernetes-list-type"], "atomic");
        assert_eq!(field("PodSpec", "nodeSelector")["x-kubernetes-map-type"], "atomic");
        for atomic in [
            meta_schema_name("LabelSelector"),
            meta_schema_name("OwnerReference"),
            schema_name("", "v1", "SecretKeySelector"),
            schema_name("", "v1", "LocalObjectReference"),
        ] {
            assert_eq!(schemas[&atomic]["x-kubernetes-map-type"], "atomic", "{atomic}");
        }
        assert!(field("PodSpec", "containers").get("x-kubernetes-map-type").is_none());
    }
}

#[test]
fn the_references_of_version_2_resolve() {
    let document = v2(&json!({}), &all(), Encoding::Json).unwrap();
    let document: Value = serde_json::from_slice(&document).unwrap();
    check_references(&document);
    let env =
        "/definitions/io.k8s.api.core.v1.Container/properties/env/x-kubernetes-patch-merge-key";
    assert_eq!(document.pointer(env), Some(&json!("name")));
    assert!(
        document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"].is_object()
    );
}

#[test]
fn the_index_lists_every_group_version() {
    let index = OpenApi::new("v1").index(&all());
    for resource in resource::ALL {
        let path = match resource.group {
            "" => "api/v1".to_owned(),
            group => format!("apis/{group}/{}", resource.version),
        };
        let url = index["paths"][&path]["serverRelativeURL"].as_str().unwrap();
        assert!(url.starts_with(&format!("/openapi/v3/{path}?hash=")));
    }
}
