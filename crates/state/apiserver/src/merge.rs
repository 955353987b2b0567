//! Merges a new version of an object with the stored one: each subresource changes only its part.

use pontoon_model::object::Object;
use pontoon_model::status::Status;
use serde_json::{Map, Value, json};

use crate::body::{check_namespace, meta_text, metadata_mut, object_mut};
use crate::kind::Kind;
use crate::options::WrittenPart;

/// Metadata that clients cannot change.
const SYSTEM_METADATA: &[&str] = &[
    "name",
    "namespace",
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "generateName",
    "resourceVersion",
];

/// The version to write: `old` with the part of `new` that a write to this subresource changes.
pub(crate) fn merge(
    kind: &dyn Kind,
    sub: WrittenPart,
    mut new: Value,
    old: &Value,
) -> Result<Value, Status> {
    let resource = kind.resource();
    Ok(match sub {
        WrittenPart::None => {
            let old_meta = old["metadata"].as_object();
            let meta = metadata_mut(&mut new);
            for field in SYSTEM_METADATA {
                copy(meta, old_meta, field);
            }
            if resource.has_status() {
                copy(object_mut(&mut new), old.as_object(), "status");
            }
            new
        }
        WrittenPart::Status => {
            let mut merged = with_member_of(&mut new, "status", old);
            resource.strategy.prepare_for_status_update(&mut merged, old);
            merged
        }
        WrittenPart::StatusAndMetadata | WrittenPart::Approval => {
            let mut merged = with_member_of(&mut new, "status", old);
            let new_meta = new.get("metadata").and_then(Value::as_object);
            for field in resource.status_metadata {
                copy(metadata_mut(&mut merged), new_meta, field);
            }
            merged
        }
        WrittenPart::Finalize => with_member_of(&mut new, "spec", old),
        WrittenPart::EphemeralContainers => {
            let mut merged = old.clone();
            let new_spec = new.get("spec").and_then(Value::as_object);
            copy(object_mut(&mut merged["spec"]), new_spec, "ephemeralContainers");
            merged
        }
        WrittenPart::Resize => {
            let mut merged = old.clone();
            for list in ["containers", "initContainers"] {
                if let Some(new) = new["spec"].get(list).filter(|new| !new.is_null()) {
                    merged["spec"][list] = resized(new, &old["spec"][list]);
                }
            }
            merged
        }
        WrittenPart::Scale => {
            let mut merged = old.clone();
            kind.set_replicas(&mut merged, new["spec"]["replicas"].as_i64().unwrap_or(0))?;
            merged
        }
    })
}

/// A copy of `old` with this member, which is moved out of `new`.
fn with_member_of(new: &mut Value, field: &str, old: &Value) -> Value {
    let others = old.as_object().into_iter().flatten().filter(|(name, _)| *name != field);
    let others = others.map(|(name, value)| (name.clone(), value.clone()));
    Value::Object(others.chain(object_mut(new).remove_entry(field)).collect())
}

/// The old containers with their new resources. Other containers than the old ones are returned as
/// they are, for validation to reject.
fn resized(new: &Value, old: &Value) -> Value {
    let containers = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let (new_containers, mut merged) = (containers(new), containers(old));
    let name = |container: &Value| container["name"].clone();
    if !new_containers.iter().map(name).eq(merged.iter().map(name)) {
        return new.clone();
    }
    for (merged, new) in merged.iter_mut().zip(&new_containers) {
        for field in ["resources", "resizePolicy"] {
            copy(object_mut(merged), new.as_object(), field);
        }
    }
    Value::Array(merged)
}

/// Increments the generation.
pub(crate) fn increment_generation(value: &mut Value) {
    let generation = value["metadata"]["generation"].as_i64().unwrap_or(0);
    value["metadata"]["generation"] = json!(generation.saturating_add(1));
}

/// Copies a member; removes it if `from` does not have it.
pub(crate) fn copy(to: &mut Map<String, Value>, from: Option<&Map<String, Value>>, field: &str) {
    match from.and_then(|f| f.get(field)) {
        Some(value) => {
            to.insert(field.to_owned(), value.clone());
        }
        None => {
            to.remove(field);
        }
    }
}

/// Checks that name, namespace, uid and resourceVersion of an update are those of the current
/// object, or absent.
pub(crate) fn check_identity(new: &Value, current: &Object) -> Result<(), Status> {
    let (resource, name) = (current.resource, current.meta.name.as_str());
    let given = meta_text(new, "name");
    if !given.is_empty() && given != name {
        let message =
            format!("the name of the object ({given}) does not match the name on the URL ({name})");
        return Err(Status::bad_request(message));
    }
    check_namespace(new, current.meta.namespace.as_deref())?;
    let given = meta_text(new, "uid");
    if !given.is_empty() && given != current.meta.uid {
        let why = format!(
            "Precondition failed: UID in precondition: {given}, UID in object meta: {}",
            current.meta.uid
        );
        return Err(Status::conflict(resource, name, &why));
    }
    match meta_text(new, "resourceVersion") {
        "" | "0" => Ok(()),
        version => match version.parse::<u64>() {
            Ok(version) if version == current.meta.resource_version => Ok(()),
            Ok(_) => Err(Status::stale(resource, name)),
            Err(_) => {
                let message = format!("metadata.resourceVersion: Invalid value: {version:?}");
                Err(Status::bad_request(message))
            }
        },
    }
}
