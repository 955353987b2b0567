//! The schemas of an OpenAPI document: those of `k8s-openapi` and of the cluster's own kinds, to
//! which Kubernetes' extensions are added, and those of custom kinds.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_crd::OpenApi as Dialect;
use pontoon_model::patch::{Atomic, ListType, MergeField, MergeStrategy, MergeType};
use pontoon_model::resource::{self, Resource};
use pontoon_model::status::Status;
use serde_json::{Map, Value, json};

use super::group_version::GroupVersion;
use crate::custom_version::CustomVersion;
use crate::discovery;
use crate::review_kinds;

/// The schemas of `k8s-openapi` by name. `crates/api/kube/schema` has generated them.
pub(crate) const SCHEMAS: &str = include_str!("definitions.json");
/// The schemas of the kinds that only Pontoon has.
pub(super) const OWN_SCHEMAS: &str = include_str!("own_kinds.json");

/// The prefix of references in `definitions.json`.
const SOURCE_PREFIX: &str = "#/definitions/";
const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
const EXTENSIONS_GROUP: &str = "apiextensions.k8s.io";
const EXTENSIONS_PACKAGE: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions";
const REGISTRATION_PACKAGE: &str = "io.k8s.kube-aggregator.pkg.apis.apiregistration";
/// The types of that package that are not objects in JSON.
const UNIONS: [&str; 4] =
    ["JSON", "JSONSchemaPropsOrArray", "JSONSchemaPropsOrBool", "JSONSchemaPropsOrStringArray"];
const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";

/// The schemas of all built-in kinds by name.
pub(super) fn built_in_schemas() -> serde_json::Result<BTreeMap<String, Value>> {
    let mut schemas: BTreeMap<String, Value> = serde_json::from_str(SCHEMAS)?;
    schemas.extend(serde_json::from_str::<BTreeMap<String, Value>>(OWN_SCHEMAS)?);
    Ok(schemas)
}

/// The name in `{"$ref": "#/definitions/NAME"}`, or in `{"allOf": [{"$ref": …}]}`.
pub(crate) fn referenced_schema(schema: &Value) -> Option<&str> {
    let direct = schema.get("$ref");
    let wrapped = || schema.get("allOf")?.get(0)?.get("$ref");
    direct.or_else(wrapped)?.as_str()?.strip_prefix(SOURCE_PREFIX)
}

/// The built-in schemas by name, in the form of one version of OpenAPI.
pub(super) struct Definitions {
    schemas: BTreeMap<String, Value>,
    dialect: Dialect,
    /// Where the document has its schemas.
    prefix: &'static str,
}

impl Definitions {
    pub(super) fn load(dialect: Dialect) -> Result<Definitions, Status> {
        let prefix = match dialect {
            Dialect::V2 => SOURCE_PREFIX,
            Dialect::V3 => "#/components/schemas/",
        };
        let schemas = built_in_schemas()
            .map_err(|error| Status::internal(format!("reading the built-in schemas: {error}")))?;
        let mut definitions = Definitions { schemas, dialect, prefix };
        for resource in resource::ALL {
            let name = schema_name_of(resource, &resource.list_kind());
            definitions.schemas.insert(name, list_schema(resource, prefix));
        }
        for schema in definitions.schemas.values_mut() {
            rewrite_references(schema, prefix);
            make_metadata_optional(schema);
        }
        for resource in resource::ALL {
            definitions.add_merge_type(resource, resource.merge);
        }
        definitions.add_atomic_lists();
        definitions.add_int_or_string();
        definitions.remove_types_of_unions();
        definitions.add_kinds();
        Ok(definitions)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (String, Value)> {
        self.schemas.iter().map(|(name, schema)| (name.clone(), schema.clone()))
    }

    /// The schemas of a custom kind and of its list, unless built-in ones have their names.
    pub(super) fn of_custom(&self, kind: &CustomVersion) -> Vec<(String, Value)> {
        let resource = kind.resource;
        let mut list = list_schema(resource, self.prefix);
        rewrite_references(&mut list, self.prefix);
        let own = (resource.kind.to_owned(), kind.version().openapi(self.dialect));
        let named = [own, (resource.list_kind(), list)].map(|(kind, mut schema)| {
            mark_kind(&mut schema, resource.group, resource.version, &kind);
            (schema_name_of(resource, &kind), schema)
        });
        named.into_iter().filter(|(name, _)| !self.schemas.contains_key(name)).collect()
    }

    /// The built-in schemas of a group version's kinds, with all that they refer to.
    pub(super) fn used_by(mut self, kinds: &GroupVersion) -> BTreeMap<String, Value> {
        let always = ["DeleteOptions", "ListMeta", "ObjectMeta", "Status"];
        let mut pending = BTreeSet::from(always.map(meta_schema_name));
        for resource in kinds.resources() {
            pending.insert(schema_name_of(resource, resource.kind));
            pending.insert(schema_name_of(resource, &resource.list_kind()));
            let subresources = resource.subresources.iter().filter(|one| one.name != "status");
            pending.extend(subresources.map(|one| schema_name(one.group, one.version, one.kind)));
        }
        let reviews = discovery::reviews_in(&kinds.group, &kinds.version);
        pending.extend(reviews.map(|r| schema_name(r.group, r.version, r.kind)));
        let mut schemas = BTreeMap::new();
        while let Some(name) = pending.pop_first() {
            let Some(schema) = self.schemas.remove(&name) else { continue };
            collect_references(&schema, self.prefix, &mut pending);
            schemas.insert(name, schema);
        }
        schemas
    }

    /// Adds how fields are merged: `x-kubernetes-patch-strategy` and `x-kubernetes-patch-merge-key`
    /// for strategic merge patches, `x-kubernetes-list-type` and its like for server-side apply.
    fn add_merge_type(&mut self, resource: &Resource, merge_type: &MergeType) {
        // The type is in the group of the kind, in the core group, or part of the metadata.
        let names = [
            schema_name(resource.group, resource.version, merge_type.name),
            schema_name("", "v1", merge_type.name),
            meta_schema_name(merge_type.name),
        ];
        for name in names {
            let schema = self.schemas.get_mut(&name);
            let Some(properties) = schema.and_then(|s| s.get_mut("properties")) else { continue };
            let mut atomic_types = BTreeSet::new();
            for field in merge_type.fields {
                add_merge_strategy(properties, field);
                add_apply_type(properties, field, self.prefix, &mut atomic_types);
            }
            for name in atomic_types {
                if let Some(schema) = self.schemas.get_mut(&name) {
                    schema[MAP_TYPE] = "atomic".into();
                }
            }
        }
        for field in merge_type.fields {
            self.add_merge_type(resource, field.of);
        }
    }

    /// Marks the lists that have no other type.
    fn add_atomic_lists(&mut self) {
        let fields = self.schemas.values_mut().filter_map(|schema| schema.get_mut("properties"));
        for field in fields.filter_map(Value::as_object_mut).flat_map(Map::values_mut) {
            if field["type"] == "array" && field.get(LIST_TYPE).is_none() {
                field[LIST_TYPE] = "atomic".into();
            }
        }
    }

    /// Describes `IntOrString` as each version of OpenAPI can.
    fn add_int_or_string(&mut self) {
        let is_version_2 = self.prefix == SOURCE_PREFIX;
        let name = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
        let Some(Value::Object(schema)) = self.schemas.get_mut(name) else { return };
        schema.remove("x-kubernetes-int-or-string");
        schema.insert("format".to_owned(), "int-or-string".into());
        if is_version_2 {
            schema.insert("type".to_owned(), "string".into());
        } else {
            schema.insert("oneOf".to_owned(), json!([{"type": "integer"}, {"type": "string"}]));
        }
    }

    /// Frees the values in CustomResourceDefinitions that can have several types: clients that
    /// validate would refuse all but objects.
    fn remove_types_of_unions(&mut self) {
        for kind in UNIONS {
            let name = schema_name(EXTENSIONS_GROUP, "v1", kind);
            if let Some(Value::Object(schema)) = self.schemas.get_mut(&name) {
                schema.retain(|keyword, _| keyword == "description");
            }
        }
    }

    /// Adds `x-kubernetes-group-version-kind` to the schemas of kinds.
    fn add_kinds(&mut self) {
        for resource in resource::ALL {
            let Resource { group, version, kind, .. } = **resource;
            self.add_kind(group, version, kind);
            self.add_kind(group, version, &resource.list_kind());
            for subresource in resource.subresources {
                self.add_kind(subresource.group, subresource.version, subresource.kind);
            }
        }
        for review in review_kinds::ALL {
            self.add_kind(review.group, review.version, review.kind);
        }
    }

    fn add_kind(&mut self, group: &str, version: &str, kind: &str) {
        if let Some(schema) = self.schemas.get_mut(&schema_name(group, version, kind)) {
            mark_kind(schema, group, version, kind);
        }
    }
}

/// `k8s-openapi` requires it. Kubernetes does not, and reviews are written without it.
fn make_metadata_optional(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else { return };
    let Some(Value::Array(required)) = schema.get_mut("required") else { return };
    required.retain(|field| field != "metadata");
    if required.is_empty() {
        schema.remove("required");
    }
}

fn mark_kind(schema: &mut Value, group: &str, version: &str, kind: &str) {
    schema["x-kubernetes-group-version-kind"] =
        json!([{"group": group, "version": version, "kind": kind}]);
}

fn add_merge_strategy(properties: &mut Value, field: &MergeField) {
    let Some(Value::Object(schema)) = properties.get_mut(field.name) else { return };
    let (is_merged_list, merge_key) = match field.strategy {
        MergeStrategy::Replace => {
            schema.insert("x-kubernetes-patch-strategy".to_owned(), "replace".into());
            return;
        }
        MergeStrategy::Plain => (false, None),
        MergeStrategy::Set => (true, None),
        MergeStrategy::By(key) => (true, Some(key)),
    };
    let strategy = match (is_merged_list, field.retain_keys) {
        (true, true) => "merge,retainKeys",
        (true, false) => "merge",
        (false, true) => "retainKeys",
        (false, false) => return,
    };
    schema.insert("x-kubernetes-patch-strategy".to_owned(), strategy.into());
    if let Some(key) = merge_key {
        schema.insert("x-kubernetes-patch-merge-key".to_owned(), key.into());
    }
}

/// Adds how server-side apply merges a field. If it is an atomic map with a type of its own, the
/// type says so: its name is added to `atomic_types`.
fn add_apply_type(
    properties: &mut Value,
    field: &MergeField,
    prefix: &str,
    atomic_types: &mut BTreeSet<String>,
) {
    let Some(schema) = properties.get_mut(field.name) else { return };
    if field.atomic == Atomic::Map {
        let mut types = BTreeSet::new();
        collect_references(schema, prefix, &mut types);
        if types.is_empty() {
            schema[MAP_TYPE] = "atomic".into();
        }
        atomic_types.append(&mut types);
    }
    if schema["type"] != "array" {
        return;
    }
    schema[LIST_TYPE] = match field.list_type() {
        ListType::Atomic => "atomic".into(),
        ListType::Set => "set".into(),
        ListType::Map(keys) => {
            schema["x-kubernetes-list-map-keys"] = json!(keys);
            "map".into()
        }
    };
}

fn list_schema(resource: &Resource, prefix: &str) -> Value {
    let reference = |name: String| format!("{prefix}{name}");
    let item = reference(schema_name_of(resource, resource.kind));
    json!({
        "description": format!("{} is a list of {} objects.", resource.list_kind(), resource.kind),
        "type": "object",
        "required": ["items"],
        "properties": {
            "apiVersion": {"type": "string", "description": "Version of the schema of this list."},
            "kind": {"type": "string", "description": "Kind of this list."},
            "metadata": {
                "allOf": [{"$ref": reference(meta_schema_name("ListMeta"))}],
                "description": "Standard list metadata.",
            },
            "items": {
                "type": "array",
                "items": {"$ref": item},
                "description": "The objects.",
            },
        },
    })
}

/// The name of a built-in kind's schema, such as `io.k8s.api.apps.v1.Deployment`.
pub(crate) fn schema_name(group: &str, version: &str, kind: &str) -> String {
    let is_kubernetes_group = !group.contains('.') || group.ends_with(".k8s.io");
    let package = match group.split('.').next() {
        None | Some("") => "io.k8s.api.core".to_owned(),
        _ if group == EXTENSIONS_GROUP => EXTENSIONS_PACKAGE.to_owned(),
        Some("apiregistration") if is_kubernetes_group => REGISTRATION_PACKAGE.to_owned(),
        Some(first) if is_kubernetes_group => format!("io.k8s.api.{first}"),
        Some(_) => reversed(group),
    };
    format!("{package}.{version}.{kind}")
}

/// The name of the schema of a resource's kind or list kind. That of a custom one is like
/// `com.example.v1.Widget`, even in a group below `k8s.io`.
pub(super) fn schema_name_of(resource: &Resource, kind: &str) -> String {
    match resource.is_custom {
        true => format!("{}.{}.{kind}", reversed(resource.group), resource.version),
        false => schema_name(resource.group, resource.version, kind),
    }
}

fn reversed(domain: &str) -> String {
    domain.rsplit('.').collect::<Vec<_>>().join(".")
}

/// `io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta`.
pub(crate) fn meta_schema_name(kind: &str) -> String {
    format!("{META}.{kind}")
}

/// Rewrites references for the location of the schemas in the document. In version 2 they have no
/// `allOf` around them.
fn rewrite_references(value: &mut Value, prefix: &str) {
    match value {
        Value::Object(map) => {
            let target = map.get("$ref").and_then(Value::as_str);
            if let Some(name) = target.and_then(|target| target.strip_prefix(SOURCE_PREFIX)) {
                let reference = format!("{prefix}{name}");
                map.insert("$ref".to_owned(), reference.into());
            }
            if prefix == SOURCE_PREFIX {
                unwrap_all_of(map);
            }
            map.values_mut().for_each(|inner| rewrite_references(inner, prefix));
        }
        Value::Array(items) => {
            items.iter_mut().for_each(|inner| rewrite_references(inner, prefix));
        }
        _ => {}
    }
}

/// Replaces `{"allOf": [{"$ref": …}]}` by `{"$ref": …}`.
fn unwrap_all_of(map: &mut Map<String, Value>) {
    let reference = match map.get("allOf").and_then(Value::as_array).map(Vec::as_slice) {
        Some([only]) => only.get("$ref").cloned(),
        _ => None,
    };
    if let Some(reference) = reference {
        map.remove("allOf");
        map.insert("$ref".to_owned(), reference);
    }
}

/// Adds the names of the schemas to which the value refers.
fn collect_references(value: &Value, prefix: &str, names: &mut BTreeSet<String>) {
    match value {
        Value::Object(map) => {
            let target = map.get("$ref").and_then(Value::as_str);
            if let Some(name) = target.and_then(|target| target.strip_prefix(prefix)) {
                names.insert(name.to_owned());
            }
            map.values().for_each(|inner| collect_references(inner, prefix, names));
        }
        Value::Array(items) => {
            items.iter().for_each(|inner| collect_references(inner, prefix, names));
        }
        _ => {}
    }
}
