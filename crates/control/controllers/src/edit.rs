//! Builds minimal patches that only apply to the `resourceVersion` that was read, and references to
//! objects.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::resource;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::plan::{PatchedPart, PlanAction};

/// The merge patch (RFC 7386) from `old` to `new`; `None` if they are equal.
pub(crate) fn difference(old: &Value, new: &Value) -> Option<Value> {
    let (Value::Object(before), Value::Object(after)) = (old, new) else {
        return (old != new).then(|| new.clone());
    };
    let mut patch = Map::new();
    for (field, value) in after {
        let old_value = before.get(field).unwrap_or(&Value::Null);
        if let Some(change) = difference(old_value, value) {
            patch.insert(field.clone(), change);
        }
    }
    for field in before.keys().filter(|f| !after.contains_key(*f)) {
        patch.insert(field.clone(), Value::Null);
    }
    (!patch.is_empty()).then_some(Value::Object(patch))
}

/// A patch that fails if the object has another `resourceVersion`.
pub(crate) fn conditional_patch(
    key: &Key,
    meta: &ObjectMeta,
    sub: PatchedPart,
    mut patch: Value,
) -> PlanAction {
    patch["metadata"]["resourceVersion"] = json!(meta.resource_version);
    PlanAction::Patch { key: key.clone(), sub, patch }
}

/// Checks that the object is still the one in the cache.
pub(crate) fn check_unchanged(cache: &Cache, key: &Key) -> PlanAction {
    let resource_version = cache.entry(key).map_or(0, |entry| entry.meta().resource_version);
    PlanAction::CheckUnchanged { key: key.clone(), resource_version }
}

/// A patch of the status; `None` if it does not change.
pub(crate) fn status_patch<T: Serialize>(
    key: &Key,
    meta: &ObjectMeta,
    old: Option<&T>,
    new: &T,
) -> Option<PlanAction> {
    let old = old.map_or(Value::Null, to_json);
    let mut new = to_json(new);
    if let Some(fields) = new.as_object_mut() {
        let optional = optional_counts(key);
        fields.retain(|name, value| *value != 0 || !optional.contains(&name.as_str()));
    }
    let change = difference(&old, &new)?;
    Some(conditional_patch(key, meta, PatchedPart::Status, json!({ "status": change })))
}

/// The counts in a workload's status that Kubernetes omits when they are 0. Scripts wait for them to
/// appear or disappear, as in Ansible's `until: status.readyReplicas is defined`.
fn optional_counts(key: &Key) -> &'static [&'static str] {
    if key.is(resource::DEPLOYMENTS) {
        &[
            "availableReplicas",
            "readyReplicas",
            "replicas",
            "unavailableReplicas",
            "updatedReplicas",
        ]
    } else if key.is(resource::STATEFUL_SETS) {
        &["currentReplicas", "readyReplicas", "updatedReplicas"]
    } else if key.is(resource::DAEMON_SETS) {
        &["numberAvailable", "numberUnavailable", "updatedNumberScheduled"]
    } else if key.is(resource::REPLICA_SETS) || key.is(resource::REPLICATION_CONTROLLERS) {
        &["availableReplicas", "fullyLabeledReplicas", "readyReplicas"]
    } else {
        &[]
    }
}

/// The merge patch that sets annotations; an empty object if they are set already.
pub(crate) fn annotation_patch(meta: &ObjectMeta, annotations: &BTreeMap<String, String>) -> Value {
    let current = |name: &str| meta.annotations.as_ref().and_then(|a| a.get(name));
    let changed: BTreeMap<_, _> =
        annotations.iter().filter(|(name, value)| current(name) != Some(value)).collect();
    if changed.is_empty() {
        return json!({});
    }
    json!({ "metadata": { "annotations": changed } })
}

/// A patch that replaces the owner references.
pub(crate) fn replace_owners(
    entry: &CachedObject,
    key: &Key,
    owners: &[OwnerReference],
) -> PlanAction {
    let revision = entry.meta().resource_version.to_string();
    let owners = to_json(&owners);
    let patch = json!({"metadata": {"resourceVersion": revision, "ownerReferences": owners}});
    PlanAction::Patch { key: key.clone(), sub: PatchedPart::Whole, patch }
}

/// A patch that removes a finalizer.
pub(crate) fn remove_finalizer(entry: &CachedObject, key: &Key, finalizer: &str) -> PlanAction {
    let meta = entry.meta();
    let other_finalizers: Vec<_> = meta.finalizers.iter().filter(|f| *f != finalizer).collect();
    let revision = meta.resource_version.to_string();
    let patch = json!({"metadata": {"resourceVersion": revision, "finalizers": other_finalizers}});
    PlanAction::Patch { key: key.clone(), sub: PatchedPart::Whole, patch }
}

/// An owner reference to the object with this key and uid, as the controller of the object that
/// gets the reference.
pub(crate) fn controller_reference(key: &Key, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: key.resource.api_version().to_string(),
        block_owner_deletion: Some(true),
        controller: Some(true),
        kind: key.resource.kind.to_owned(),
        name: key.name.clone(),
        uid: uid.to_owned(),
    }
}

/// The reference to an object in events.
pub fn object_reference(cache: &Cache, key: &Key) -> ObjectReference {
    let entry = cache.entry(key);
    ObjectReference {
        api_version: Some(key.resource.api_version().to_string()),
        kind: Some(key.resource.kind.to_owned()),
        name: Some(key.name.clone()),
        namespace: key.namespace.clone(),
        uid: entry.map(|e| e.meta().uid.clone()),
        resource_version: entry.map(|e| e.meta().resource_version.to_string()),
        field_path: None,
    }
}

/// Serializes a value. API types always can be.
pub(crate) fn to_json<T: Serialize>(value: &T) -> Value {
    serde_json::to_value(value).expect("API types have string keys and finite numbers")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_patch(old: Value, new: Value, expected: Value) {
        assert_eq!(difference(&old, &new), Some(expected), "{old} -> {new}");
    }

    #[test]
    fn optional_counts_of_zero_are_omitted() {
        let (key, meta) =
            (Key::new(resource::STATEFUL_SETS, Some("a"), "b"), ObjectMeta::default());
        let stored = json!({"replicas": 0});
        let counted = json!({"replicas": 0, "readyReplicas": 0});
        assert!(status_patch(&key, &meta, Some(&stored), &counted).is_none());
        assert!(status_patch(&key, &meta, Some(&counted), &counted).is_some());
    }

    #[test]
    fn differences_are_minimal() {
        assert_eq!(difference(&json!({"a": 1}), &json!({"a": 1})), None);
        check_patch(json!({"a": 1, "b": 2}), json!({"a": 1}), json!({"b": null}));
        check_patch(
            json!({"a": {"x": 1, "y": 2}}),
            json!({"a": {"x": 1, "y": 3}}),
            json!({"a": {"y": 3}}),
        );
        check_patch(json!({"l": [1]}), json!({"l": [1, 2]}), json!({"l": [1, 2]}));
        check_patch(json!(null), json!({"a": 1}), json!({"a": 1}));
    }
}
