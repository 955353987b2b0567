//! The paths of an OpenAPI document: the operations on each kind.

use pontoon_model::resource::Resource;
use serde_json::{Map, Value, json};

use super::definitions::{meta_schema_name, schema_name, schema_name_of};
use super::group_version::GroupVersion;
use crate::review_kinds::Review;
use crate::{content, discovery};

/// The paths of one group version.
pub(super) fn v3(kinds: &GroupVersion) -> Map<String, Value> {
    let (mut paths, root) = (Map::new(), format!("/{}", kinds.path()));
    for resource in kinds.resources() {
        add_resource(&mut paths, &root, resource);
    }
    for review in discovery::reviews_in(&kinds.group, &kinds.version) {
        let namespaced = if review.namespaced { "/namespaces/{namespace}" } else { "" };
        let path = format!("{root}{namespaced}/{}", review.plural);
        paths.insert(path, json!({"post": review_operation(review)}));
    }
    paths
}

/// The same without bodies: clients of version 2 only look up the kind and the parameters.
pub(super) fn v2(kinds: &GroupVersion) -> impl Iterator<Item = (String, Value)> {
    v3(kinds).into_iter().map(|(path, item)| (path, without_bodies(item)))
}

/// A path item of version 2: no request bodies, and inline types of parameters.
fn without_bodies(mut item: Value) -> Value {
    for operation in item.as_object_mut().into_iter().flat_map(|map| map.values_mut()) {
        let Some(operation) = operation.as_object_mut() else { continue };
        let body = operation.remove("requestBody").unwrap_or_default();
        if let Some(content) = body["content"].as_object() {
            operation.insert("consumes".to_owned(), content.keys().cloned().collect());
        }
        operation.insert("responses".to_owned(), json!({"200": {"description": "OK"}}));
        let parameters = operation.get_mut("parameters").and_then(Value::as_array_mut);
        for parameter in parameters.into_iter().flatten() {
            let schema = parameter.get_mut("schema").map(Value::take).unwrap_or_default();
            parameter["type"] = schema["type"].clone();
            parameter["uniqueItems"] = true.into();
            if let Some(map) = parameter.as_object_mut() {
                map.remove("schema");
            }
        }
    }
    item
}

fn add_resource(paths: &mut Map<String, Value>, root: &str, resource: &Resource) {
    let namespaced = if resource.namespaced { "/namespaces/{namespace}" } else { "" };
    let collection = format!("{root}{namespaced}/{}", resource.plural);
    let supports = |verb: &str| resource.verbs.contains(&verb);
    let mut operations = Map::new();
    for (method, verb) in [("get", "list"), ("post", "create"), ("delete", "deletecollection")] {
        if supports(verb) {
            operations.insert(method.to_owned(), operation(resource, verb, ""));
        }
    }
    paths.insert(collection.clone(), Value::Object(operations));
    let mut operations = Map::new();
    for (method, verb) in
        [("get", "get"), ("put", "update"), ("patch", "patch"), ("delete", "delete")]
    {
        if supports(verb) {
            operations.insert(method.to_owned(), operation(resource, verb, ""));
        }
    }
    paths.insert(format!("{collection}/{{name}}"), Value::Object(operations));
    for (name, suffix) in [("status", "Status"), ("scale", "Scale")] {
        if resource.subresource(name).is_some() {
            let item = json!({
                "get": operation(resource, "get", suffix),
                "put": operation(resource, "update", suffix),
                "patch": operation(resource, "patch", suffix),
            });
            paths.insert(format!("{collection}/{{name}}/{name}"), item);
        }
    }
    if resource.namespaced && supports("list") {
        let item = json!({"get": operation(resource, "list", "AllNamespaces")});
        paths.insert(format!("{root}/{}", resource.plural), item);
    }
}

/// An operation on the object or collection, with an empty `suffix`. The suffix is `Status` or
/// `Scale` for these subresources, and `AllNamespaces` for a list across them.
fn operation(resource: &Resource, verb: &str, suffix: &str) -> Value {
    let (group, version, kind, object) = match suffix {
        "Scale" => ("autoscaling", "v1", "Scale", schema_name("autoscaling", "v1", "Scale")),
        _ => {
            let Resource { group, version, kind, .. } = *resource;
            (group, version, kind, schema_name_of(resource, kind))
        }
    };
    let response_schema = match verb {
        "list" => schema_name_of(resource, &resource.list_kind()),
        "delete" if resource.returns_deleted => object.clone(),
        "delete" | "deletecollection" => meta_schema_name("Status"),
        _ => object.clone(),
    };
    let action = match verb {
        "create" => "post",
        "update" => "put",
        verb => verb,
    };
    let mut operation = json!({
        "operationId": format!("{verb}{}{}{suffix}", group_word(resource), resource.kind),
        "parameters": parameters(resource, verb, suffix),
        "responses": {"200": {"description": "OK", "content": content(&["application/json"], &response_schema)}},
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": {"group": group, "version": version, "kind": kind},
    });
    let body = match verb {
        "create" | "update" => Some(content(&["application/json", "application/yaml"], &object)),
        "patch" => Some(content(content::patch_types(resource), &object)),
        "delete" | "deletecollection" => {
            Some(content(&["application/json"], &meta_schema_name("DeleteOptions")))
        }
        _ => None,
    };
    if let Some(content) = body {
        operation["requestBody"] = json!({"content": content});
    }
    operation
}

fn review_operation(review: &Review) -> Value {
    let kind = schema_name(review.group, review.version, review.kind);
    json!({
        "operationId": format!("create{}", review.kind),
        "requestBody": {"content": content(&["application/json"], &kind)},
        "responses": {"201": {"description": "Created", "content": content(&["application/json"], &kind)}},
        "x-kubernetes-action": "post",
        "x-kubernetes-group-version-kind":
            {"group": review.group, "version": review.version, "kind": review.kind},
    })
}

/// The group version in an operation id: `AppsV1`, `CoreV1`, `ComExampleV1`.
fn group_word(resource: &Resource) -> String {
    let group: Vec<&str> = match resource.group {
        "" => vec!["core"],
        group if resource.is_custom => group.rsplit('.').flat_map(|one| one.split('-')).collect(),
        group => group.split('.').take(1).collect(),
    };
    let mut word = String::new();
    for part in group.into_iter().chain([resource.version]) {
        let mut letters = part.chars();
        word.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        word.push_str(letters.as_str());
    }
    word
}

/// A body of one of these content types.
fn content(types: &[&str], schema: &str) -> Value {
    let reference = json!({"schema": {"$ref": format!("#/components/schemas/{schema}")}});
    Value::Object(
        types.iter().map(|media_type| ((*media_type).to_owned(), reference.clone())).collect(),
    )
}

fn parameters(resource: &Resource, verb: &str, suffix: &str) -> Value {
    let in_path = |name: &str| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
    let in_query = |(name, kind): &(&str, &str)| json!({"name": name, "in": "query", "schema": {"type": kind}});
    let mut all = Vec::new();
    if resource.namespaced && suffix != "AllNamespaces" {
        all.push(in_path("namespace"));
    }
    if !matches!(verb, "list" | "create" | "deletecollection") {
        all.push(in_path("name"));
    }
    let query_parameters: &[(&str, &str)] = match verb {
        "create" | "update" => {
            &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string")]
        }
        "patch" => &[
            ("dryRun", "string"),
            ("fieldManager", "string"),
            ("fieldValidation", "string"),
            ("force", "boolean"),
        ],
        "delete" => &[
            ("dryRun", "string"),
            ("gracePeriodSeconds", "integer"),
            ("orphanDependents", "boolean"),
            ("propagationPolicy", "string"),
        ],
        "list" | "deletecollection" => &[
            ("allowWatchBookmarks", "boolean"),
            ("continue", "string"),
            ("fieldSelector", "string"),
            ("labelSelector", "string"),
            ("limit", "integer"),
            ("resourceVersion", "string"),
            ("resourceVersionMatch", "string"),
            ("sendInitialEvents", "boolean"),
            ("timeoutSeconds", "integer"),
            ("watch", "boolean"),
        ],
        _ => &[],
    };
    all.extend(query_parameters.iter().map(in_query));
    Value::Array(all)
}
