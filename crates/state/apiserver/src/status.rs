//! Replaces the status of an object without decoding the rest. Most writes are reports of nodes
//! about their pods, and of controllers about workloads. The specification and metadata of both
//! are far longer than the status.

use pontoon_model::managed_fields::after_update;
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use pontoon_model::{patch, quantity, validate};
use serde_json::Value;

use crate::admission::chain::Chain;
use crate::clock;
use crate::error::{object_error, patch_error, type_error};
use crate::merge::check_identity;
use crate::options::{FieldValidation, WriteOptions, WrittenPart};
use crate::ownership::writer;

/// The object after a merge patch of its status; see [`replace_status`]. Also `None` if the whole
/// object is needed to check the patch.
pub(crate) fn with_patched_status(
    chain: &Chain<'_>,
    current: &Object,
    patch: &Value,
) -> Result<Option<Object>, Status> {
    // Strict validation accepts the unknown fields that the stored object has.
    if chain.options.field_validation == FieldValidation::Strict || !has_only_status(patch) {
        return Ok(None);
    }
    let status = current.edit().and_then(|edit| edit.get(&["status"]));
    let mut body = only_status(status.map_err(|e| object_error(&e))?);
    patch::merge(&mut body, patch).map_err(|e| patch_error(&e))?;
    chain.decode(&mut body, None)?;
    // Only the whole object decides whether the types are wrong, and what the error says.
    if validate::types(current.resource, &body).is_err() {
        return Ok(None);
    }
    check_identity(&body, current)?;
    replace_status(current, body["status"].take(), chain.options)
}

/// Whether a merge patch has nothing but a status and preconditions.
fn has_only_status(patch: &Value) -> bool {
    let is_precondition = |(name, value): (&String, &Value)| {
        matches!(name.as_str(), "resourceVersion" | "uid") && value.is_string()
    };
    let is_allowed = |(name, value): (&String, &Value)| match (name.as_str(), value) {
        ("status", Value::Object(_)) => true,
        ("metadata", Value::Object(members)) => members.iter().all(is_precondition),
        _ => false,
    };
    patch.get("status").is_some() && patch.as_object().is_some_and(|all| all.iter().all(is_allowed))
}

/// The object with the status in `body`, which has no `managedFields`; see [`replace_status`].
pub(crate) fn with_status(
    current: &Object,
    body: &Value,
    options: &WriteOptions,
) -> Result<Option<Object>, Status> {
    check_identity(body, current)?;
    validate::types(current.resource, body).map_err(|e| type_error(&e))?;
    match &body["status"] {
        status @ Value::Object(_) => replace_status(current, status.clone(), options),
        _ => Ok(None),
    }
}

/// The object with this status, whose types are valid: the same as that of a
/// [`WrittenPart::Status`] in `next_version`. `None` if more than the status may change: a
/// terminating object may be removed, and one that has ended gives back its addresses and its share
/// of the quotas.
pub(crate) fn replace_status(
    current: &Object,
    status: Value,
    options: &WriteOptions,
) -> Result<Option<Object>, Status> {
    if current.meta.is_terminating() {
        return Ok(None);
    }
    let resource = current.resource;
    let mut edit = current.edit().map_err(|e| object_error(&e))?;
    let old_status = edit.get(&["status"]).map_err(|e| object_error(&e))?;
    let (old, mut new) = (only_status(old_status), only_status(Some(status)));
    if [&old, &new].into_iter().any(|object| resource.strategy.has_ended(object)) {
        return Ok(None);
    }
    resource.strategy.prepare_for_status_update(&mut new, &old);
    quantity::canonicalize(resource, &mut new, Some(&old));
    if let Some(before) = edit.managed_fields() {
        let now = clock::now();
        let writer = writer(options.manager(), WrittenPart::Status, &now);
        let Some(after) = after_update(resource, writer, &before, &old, &new) else {
            return Ok(None);
        };
        edit.replace_managed_fields(&after);
    }
    edit.set(&["status"], &new["status"]);
    Ok(Some(edit.finish()))
}

/// An object that has only this status.
pub(crate) fn only_status(status: Option<Value>) -> Value {
    Value::Object(status.map(|status| ("status".to_owned(), status)).into_iter().collect())
}

#[cfg(test)]
mod tests {
    use pontoon_model::managed_fields::differ_only_in_times;
    use pontoon_model::resource::{DEPLOYMENTS, NODES, PODS, REPLICA_SETS};
    use serde_json::json;

    use super::*;
    use crate::Operation;
    use crate::next_version::{NewVersion, next_version};
    use crate::object_ref::ObjectRef;
    use crate::objects::Objects;
    use crate::options::Patch;
    use crate::ownership::{Ownership, StoredVersion};
    use crate::patch::patched_version;
    use crate::tests::fixture;
    use crate::writer::ObjectWrite;

    /// Writes a status with and without decoding the object, and checks that the results are the
    /// same.
    async fn replace_status(objects: &Objects, current: &Object, status: Value) -> Object {
        let (body, options) = (json!({ "status": status }), WriteOptions::by("node"));
        let edited = with_status(current, &body, &options).unwrap().unwrap();
        let old = StoredVersion::decode(current).unwrap();
        let new = NewVersion { old, value: body, ownership: Ownership::changed_by(&options, None) };
        let (target, sub) = (ObjectRef::of(current), WrittenPart::Status);
        let chain = objects.chain(target, Operation::Update, sub, &options).unwrap();
        let write = next_version(objects.allocator(), &chain, current, new).await.unwrap();
        assert_same(&edited, write);
        edited
    }

    /// The same for a merge patch.
    async fn patch_status(objects: &Objects, current: &Object, status: Value) -> Object {
        let version = current.meta.resource_version.to_string();
        let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
        let options = WriteOptions::by("controller");
        let (target, sub) = (ObjectRef::of(current), WrittenPart::Status);
        let chain = objects.chain(target, Operation::Update, sub, &options).unwrap();
        let edited = with_patched_status(&chain, current, &patch).unwrap().unwrap();
        let new = patched_version(&chain, current, &Patch::Merge(patch)).unwrap();
        let write = next_version(objects.allocator(), &chain, current, new).await.unwrap();
        assert_same(&edited, write);
        edited
    }

    fn assert_same(edited: &Object, write: ObjectWrite) {
        let ObjectWrite::Put(value, managed_fields, _) = write else { panic!("it is not deleted") };
        let (edited_value, edited_fields) = edited.value_and_managed_fields().unwrap();
        assert_eq!(edited_value, value);
        assert_eq!(edited_fields.is_some(), managed_fields.is_some());
        if let (Some(edited), Some(decoded)) = (&edited_fields, &managed_fields) {
            assert!(differ_only_in_times(edited, decoded), "{edited}\n{decoded}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_status_is_patched_as_if_the_object_were_decoded() {
        let fixture = fixture().await;
        let labels = json!({"app": "a"});
        let pod = json!({"containers": [{"name": "c", "image": "i"}]});
        let template = json!({"metadata": {"labels": labels}, "spec": pod});
        let spec = json!({"selector": {"matchLabels": labels}, "template": template});
        let condition = json!({
            "type": "Available", "status": "True", "reason": null,
            "lastTransitionTime": "2026-01-01T01:00:00.5+01:00",
        });
        for resource in [DEPLOYMENTS, REPLICA_SETS] {
            for options in [WriteOptions::default(), WriteOptions::by("client")] {
                let body = json!({"metadata": {"generateName": "a"}, "spec": spec});
                let created = fixture.create(resource, Some("default"), body, &options).await;
                let first = json!({"replicas": 2, "readyReplicas": 2, "conditions": [condition]});
                let first = patch_status(&fixture, &created.unwrap(), first).await;
                let second = patch_status(&fixture, &first, json!({"readyReplicas": null})).await;
                assert_ne!(second, first);
                let third = patch_status(&fixture, &second, json!({"replicas": 2})).await;
                assert_eq!(third, second, "nothing changes");
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_patch_of_the_status_is_checked() {
        let fixture = fixture().await;
        let (sub, options) = (WrittenPart::Status, WriteOptions::default());
        fixture.create(NODES, None, json!({"metadata": {"name": "n"}}), &options).await.unwrap();
        let running = json!({"phase": "Running"});
        for (patch, code) in [
            (json!({"metadata": {"resourceVersion": "999999"}, "status": running}), Some(409)),
            (json!({"metadata": {"uid": "other"}, "status": running}), Some(409)),
            (json!({"metadata": {"name": "other"}, "status": running}), Some(400)),
            (json!({"status": {"phase": 1}}), Some(400)),
            (json!({"status": running}), None),
        ] {
            let patch = Patch::Merge(patch);
            let result = fixture.patch(NODES, None, "n", &patch, sub, &options).await;
            assert_eq!(result.err().map(|status| status.code), code);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_status_is_replaced_as_if_the_object_were_decoded() {
        let fixture = fixture().await;
        let condition = |kind: &str| json!({"type": kind, "status": "True"});
        for options in [WriteOptions::default(), WriteOptions::by("client")] {
            let spec = json!({"containers": [{"name": "c", "image": "i"}]});
            let pod = json!({"metadata": {"generateName": "p"}, "spec": spec});
            let pod = fixture.create(PODS, Some("default"), pod, &options).await.unwrap();
            // The second report does not know yet that the pod is to be evicted.
            let conditions = json!([condition("Ready"), condition("DisruptionTarget")]);
            let running = json!({"phase": "Running", "conditions": conditions});
            let pod = replace_status(&fixture, &pod, running).await;
            let again = json!({"phase": "Running", "conditions": [condition("Ready")]});
            let pod = replace_status(&fixture, &pod, again.clone()).await;
            assert!(String::from_utf8_lossy(&pod.stored()).contains("DisruptionTarget"));
            assert_eq!(replace_status(&fixture, &pod, again).await, pod, "nothing changes");
            let node = json!({"metadata": {"generateName": "n"}});
            let node = fixture.create(NODES, None, node, &options).await.unwrap();
            replace_status(&fixture, &node, json!({"capacity": {"memory": "2048Ki"}})).await;
        }
    }

    #[test]
    fn the_end_of_an_object_changes_more_than_its_status() {
        let with_phase = |metadata: Value, phase: &str| {
            let pod = json!({"metadata": metadata, "spec": {}, "status": {"phase": "Running"}});
            let pod = Object::from_value(PODS, pod, 1).unwrap();
            with_status(&pod, &json!({"status": {"phase": phase}}), &WriteOptions::default())
        };
        assert!(with_phase(json!({"name": "a"}), "Running").unwrap().is_some());
        assert!(with_phase(json!({"name": "a"}), "Failed").unwrap().is_none());
        let terminating = json!({"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert!(with_phase(terminating, "Running").unwrap().is_none());
    }
}
