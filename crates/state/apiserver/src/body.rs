//! Checks and accessors for the object in a request, whatever its kind.

use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::{Map, Value, json};

/// How deeply an object can be nested, as a request's body can. With its `managedFields`, and in a
/// list or a review, it stays below the 128 levels that JSON's parser reads.
const DEPTH_MAX: usize = 100;

/// Checks `apiVersion` and `kind`, and sets them if absent. Removes the namespace of a
/// cluster-scoped object, which many manifests have: as in Kubernetes, it means nothing.
pub(crate) fn check_kind(resource: &'static Resource, body: &mut Value) -> Result<(), Status> {
    let Value::Object(map) = body else {
        return Err(Status::bad_request("the object provided is not a JSON object"));
    };
    let version = resource.api_version();
    for (field, expected) in [("apiVersion", version.as_str()), ("kind", resource.kind)] {
        match text(map, field) {
            "" => drop(map.insert(field.to_owned(), json!(expected))),
            given if given == expected => {}
            given => {
                return Err(Status::bad_request(format!(
                    "{field} in the object ({given}) does not match {field} expected by the request ({expected})"
                )));
            }
        }
    }
    match map.get_mut("metadata") {
        None | Some(Value::Null) => {}
        Some(Value::Object(meta)) => {
            if !resource.namespaced {
                meta.remove("namespace");
            }
        }
        Some(_) => return Err(Status::bad_request("metadata must be a JSON object")),
    }
    Ok(())
}

/// Checks that the object's namespace is that of the request, or absent.
pub(crate) fn check_namespace(body: &Value, namespace: Option<&str>) -> Result<(), Status> {
    let given = meta_text(body, "namespace");
    if given.is_empty() || Some(given) == namespace {
        return Ok(());
    }
    Err(Status::bad_request(
        "the namespace of the provided object does not match the namespace sent on the request",
    ))
}

/// Rejects an object that a JSON patch has nested too deeply to be read back.
pub(crate) fn check_depth(object: &Value) -> Result<(), Status> {
    fn fits(value: &Value, levels: usize) -> bool {
        let has_room = |inner: &Value| fits(inner, levels - 1);
        match value {
            Value::Array(items) => levels > 0 && items.iter().all(has_room),
            Value::Object(members) => levels > 0 && members.values().all(has_room),
            _ => true,
        }
    }
    if fits(object, DEPTH_MAX) {
        return Ok(());
    }
    Err(Status::bad_request(format!("the object is nested more than {DEPTH_MAX} levels deep")))
}

/// 400 with all unknown and duplicate fields, for strict field validation.
#[must_use]
pub fn strict_decoding_error(resource: &Resource, errors: &[String]) -> Status {
    Status::bad_request(format!(
        "{} in version \"{}\" cannot be handled as a {}: strict decoding error: {}",
        resource.kind,
        resource.version,
        resource.kind,
        errors.join(", ")
    ))
}

/// The members of an object. Any other value is replaced by an empty object.
pub(crate) fn object_mut(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("it was set to an object above")
}

/// The `metadata` of an object, which is created if it is absent.
pub(crate) fn metadata_mut(body: &mut Value) -> &mut Map<String, Value> {
    let members = object_mut(body);
    if !members.contains_key("metadata") {
        members.insert("metadata".to_owned(), Value::Null);
    }
    object_mut(members.get_mut("metadata").expect("it was inserted above"))
}

/// A text in an object's metadata; empty if it has none.
pub(crate) fn meta_text<'b>(body: &'b Value, field: &str) -> &'b str {
    body["metadata"][field].as_str().unwrap_or_default()
}

fn text<'m>(map: &'m Map<String, Value>, field: &str) -> &'m str {
    map.get(field).and_then(Value::as_str).unwrap_or_default()
}
