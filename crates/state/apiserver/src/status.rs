//! Replaces the status of an object without decoding the rest. Most writes are reports of nodes
//! about their pods, whose specification and metadata are far longer than the status.

use pontoon_model::managed_fields::after_update;
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use pontoon_model::{quantity, validate};
use serde_json::Value;

use crate::clock;
use crate::error::{object_error, type_error};
use crate::merge::check_identity;
use crate::options::{WriteOptions, WrittenPart};
use crate::ownership::writer;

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
    use pontoon_model::resource::{NODES, PODS};
    use serde_json::json;

    use super::*;
    use crate::Operation;
    use crate::next_version::{NewVersion, next_version};
    use crate::object_ref::ObjectRef;
    use crate::objects::Objects;
    use crate::ownership::{Ownership, StoredVersion};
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
        let ObjectWrite::Put(value, managed_fields, _) = write else { panic!("it is not deleted") };
        let (edited_value, edited_fields) = edited.value_and_managed_fields().unwrap();
        assert_eq!(edited_value, value);
        assert_eq!(edited_fields.is_some(), managed_fields.is_some());
        if let (Some(edited), Some(decoded)) = (&edited_fields, &managed_fields) {
            assert!(differ_only_in_times(edited, decoded), "{edited}\n{decoded}");
        }
        edited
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
