//! The annotations in which Pontoon keeps its own records about objects that users write.
//!
//! They are stored in the object, so they are atomic with its writes, and backups and nodes
//! have them. The Kubernetes API neither shows them nor lets a client change them, because tools
//! such as OpenTofu treat every annotation that they didn't write as drift.

// OpenTofu treats unknown annotations as drift, but these records must change in the same
// transaction as their object, so the API hides them. A separate field would need a migration, and
// the `kubernetes.io` prefix is reserved. Hiding isn't access control, so admission also enforces
// the records that matter for security. Webhooks, admission policies and the downward API see the
// stored form, and tools that back up through the API lose the records.

use serde_json::Value;

use crate::object::Object;
use crate::volumes::VolumeState;
use crate::{names, stack};

/// Add every annotation that Pontoon writes on a user's object, unless it's a documented output.
pub const ANNOTATIONS: &[&str] = &[
    // Ingresses, Gateways, routes and the built-in IngressClass.
    names::ANNOTATION_ADDED_HOSTS,
    names::ANNOTATION_INGRESS_PROBLEMS,
    names::ANNOTATION_INGRESS_PROBLEM_KINDS,
    names::ANNOTATION_UNSERVED_INGRESSES,
    // Workloads and pods.
    names::ANNOTATION_CONFIG_HASH,
    names::ANNOTATION_UPDATE_STATUS,
    names::ANNOTATION_RUNTIME_HANDLER,
    names::ANNOTATION_REQUIRED_VOLUMES,
    // ResourceQuotas and token Secrets.
    names::ANNOTATION_QUOTA_COUNTED,
    names::ANNOTATION_TOKEN_KEY,
    // PersistentVolumes and claims.
    names::ANNOTATION_ARCHIVE_STATUS,
    names::ANNOTATION_BACKUP_STATUS,
    names::ANNOTATION_COPIES_STATUS,
    names::ANNOTATION_DAILY_SNAPSHOT_STATUS,
    names::ANNOTATION_DELETED_CLAIM,
    names::ANNOTATION_RESTORE_STATUS,
    names::ANNOTATION_RESTORED_AT,
    names::ANNOTATION_VOLUME_OPERATIONS,
    VolumeState::SIZE,
    VolumeState::UNLIMITED,
    VolumeState::PROBLEM,
    VolumeState::REMOVED,
    // Namespaces.
    names::ANNOTATION_ENCRYPTION_OBSTACLE,
    // Stacks.
    stack::ANNOTATION_AUTHOR,
    stack::ANNOTATION_CHANGED_BY,
    stack::ANNOTATION_FIRST_COMMIT,
    stack::ANNOTATION_LIMITED_WRITER,
    stack::ANNOTATION_VARIABLES_SET_BY,
    names::ANNOTATION_PINS,
    names::ANNOTATION_RECORDED_VOLUMES,
    names::ANNOTATION_SNAPSHOT_OPT_OUTS,
];

/// Removes the bookkeeping from an object, and returns the names that it had. `annotations` is
/// removed too if there was nothing else in it.
pub fn remove(object: &mut Value) -> Vec<&'static str> {
    let Some(Value::Object(metadata)) = object.get_mut("metadata") else { return Vec::new() };
    let Some(Value::Object(annotations)) = metadata.get_mut("annotations") else {
        return Vec::new();
    };
    let mut removed = Vec::new();
    for name in ANNOTATIONS {
        if annotations.remove(*name).is_some() {
            removed.push(*name);
        }
    }
    if !removed.is_empty() && annotations.is_empty() {
        metadata.remove("annotations");
    }
    removed
}

/// Gives the next version of an object exactly the bookkeeping of the stored version.
pub fn keep(new: &mut Value, old: &Value) {
    remove(new);
    let Some(stored) = old["metadata"]["annotations"].as_object() else { return };
    let Some(Value::Object(metadata)) = new.get_mut("metadata") else { return };
    for (name, value) in stored.iter().filter(|(name, _)| ANNOTATIONS.contains(&name.as_str())) {
        let annotations = metadata.entry("annotations").or_insert(Value::Null);
        // Validation rejects other types.
        if annotations.is_null() || annotations.is_object() {
            annotations[name] = value.clone();
        }
    }
}

/// The object without its bookkeeping. Most objects have none, and aren't decoded.
#[must_use]
pub fn hide(object: Object) -> Object {
    if !object.meta.annotations.keys().any(|name| ANNOTATIONS.contains(&name.as_str())) {
        return object;
    }
    let hidden = object.value_and_managed_fields().and_then(|(mut value, managed_fields)| {
        remove(&mut value);
        let revision = object.meta.resource_version;
        Object::with_managed_fields(object.resource, &value, managed_fields.as_deref(), revision)
    });
    // A damaged object is served as it's stored, like one without bookkeeping.
    hidden.unwrap_or(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::{ANNOTATION_ADDED_HOSTS, ANNOTATION_TOKEN_KEY};
    use crate::resource::INGRESSES;

    fn annotated(annotations: &Value) -> Value {
        let managed_fields = json!([{"manager": "m"}]);
        json!({"metadata": {"name": "a", "annotations": annotations, "managedFields": managed_fields}})
    }

    #[test]
    fn a_client_sees_only_the_other_annotations() {
        let object = |all: Value| Object::from_value(INGRESSES, annotated(&all), 7).unwrap();
        let mixed = object(json!({"own": "1", ANNOTATION_ADDED_HOSTS: "a=1"}));
        assert_eq!(hide(mixed), object(json!({"own": "1"})));
        assert_eq!(hide(object(json!({ANNOTATION_ADDED_HOSTS: "a=1"}))), object(Value::Null));
    }

    #[test]
    fn a_client_can_neither_add_nor_change_nor_remove_bookkeeping() {
        let old = annotated(&json!({ANNOTATION_ADDED_HOSTS: "a=1"}));
        let forged = json!({ANNOTATION_ADDED_HOSTS: "a=0", ANNOTATION_TOKEN_KEY: "k"});
        for sent in [Value::Null, json!({}), forged] {
            let mut new = annotated(&sent);
            keep(&mut new, &old);
            assert_eq!(new, old, "{sent}");
        }
        let mut invalid = annotated(&json!("text"));
        keep(&mut invalid, &old);
        assert_eq!(invalid, annotated(&json!("text")));
    }
}
