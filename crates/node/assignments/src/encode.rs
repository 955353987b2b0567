//! The JSON of objects in the assignment streams. What all nodes receive is encoded once, and not
//! for each stream.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::CachedObject;
use pontoon_codec::Codec;
use pontoon_model::names::ANNOTATION_LAST_APPLIED;
use pontoon_model::node_paths::current_offer;
use pontoon_model::traefik::ANNOTATION_ROUTER;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::{AssignedKind, AssignmentEvent, other_node};

/// Encodes an event once for many streams.
pub(crate) fn encoded(event: &AssignmentEvent) -> AssignmentEvent {
    AssignmentEvent::Encoded(serde_json::to_string(event).expect("plain data becomes JSON").into())
}

/// Appends the JSON of an event. That of a pod is copied from the store: it is valid, since the
/// watch cache has decoded it.
pub fn put_json(event: &AssignmentEvent, out: &mut Vec<u8>) {
    match event {
        AssignmentEvent::PutPod(pod) => {
            out.extend_from_slice(br#"{"put":{"kind":"pod","object":"#);
            let start = out.len();
            pod.object.put_json_without_managed_fields(out);
            replace_line_breaks(&mut out[start..]);
            out.extend_from_slice(b"}}");
        }
        // Base64 needs no escapes, and looking for them takes longer than sending it.
        AssignmentEvent::Compressed(base64) => {
            out.extend_from_slice(br#"{"compressed":""#);
            out.extend_from_slice(base64.as_bytes());
            out.extend_from_slice(br#""}"#);
        }
        AssignmentEvent::Encoded(json) => out.extend_from_slice(json.as_bytes()),
        _ => serde_json::to_writer(out, event).expect("plain data becomes JSON"),
    }
}

/// An event is one line, but an etcd client may have stored an object in several.
fn replace_line_breaks(json: &mut [u8]) {
    if json.contains(&b'\n') {
        json.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
    }
}

/// The event with an object as the node `receiver` gets it. Logs an invalid one.
pub(crate) fn put_event(
    kind: AssignedKind,
    entry: &Arc<CachedObject>,
    receiver: &str,
) -> Option<AssignmentEvent> {
    if kind == AssignedKind::Pod {
        return Some(AssignmentEvent::PutPod(Arc::clone(entry)));
    }
    let object = assigned_json(kind, entry, receiver);
    if object.is_none() {
        let name = &entry.meta().name;
        tracing::error!(name, "an object in the store is not valid JSON and is not sent to nodes");
    }
    Some(AssignmentEvent::Put { kind, object: object? })
}

/// The object as the node `receiver` gets it; `None` if it is not valid JSON.
fn assigned_json(
    kind: AssignedKind,
    entry: &CachedObject,
    receiver: &str,
) -> Option<Arc<RawValue>> {
    match kind {
        AssignedKind::Service => entry.shared_json(whole),
        AssignedKind::Slice => slice_json(entry),
        AssignedKind::Ingress => entry.shared_json(ingress_json),
        AssignedKind::Node if entry.meta().name != receiver => {
            entry.shared_json(|entry| match entry.get::<Node>() {
                Some(node) => other_node_json(node),
                None => whole(entry),
            })
        }
        _ => whole(entry),
    }
}

/// An EndpointSlice as all nodes get it.
pub(crate) fn slice_json(entry: &CachedObject) -> Option<Arc<RawValue>> {
    entry.shared_json(whole)
}

/// The JSON of [`other_node`], without the fields that its type requires but that have no content.
/// They would be half of it, and each node gets all others.
fn other_node_json(node: &Node) -> Option<Arc<RawValue>> {
    let mut other = other_node(node);
    if current_offer(node).is_none() {
        other.metadata.annotations = None;
    }

    let mut json = other.to_json_value();
    if let Some(Value::Object(info)) = json.pointer_mut("/status/nodeInfo") {
        info.retain(|_, text| text != "");
    }
    raw(json.to_string().as_bytes())
}

/// An Ingress without what nodes do not read, which would be most of it.
fn ingress_json(entry: &CachedObject) -> Option<Arc<RawValue>> {
    entry.get::<Ingress>().map(|ingress| trimmed_ingress_json(Ingress::clone(ingress)))
}

pub(crate) fn trimmed_ingress_json(mut ingress: Ingress) -> Arc<RawValue> {
    ingress.status = None;
    let meta = &mut ingress.metadata;
    (meta.labels, meta.managed_fields) = (None, None);
    // The routes of a Traefik router replace those of its owner.
    if !meta.annotations.as_ref().is_some_and(|all| all.contains_key(ANNOTATION_ROUTER)) {
        meta.owner_references = None;
    }
    meta.annotations.as_mut().map(|all| all.remove(ANNOTATION_LAST_APPLIED));
    ingress.to_json_text().into()
}

fn whole(entry: &CachedObject) -> Option<Arc<RawValue>> {
    raw(&entry.object.json_without_managed_fields())
}

fn raw(json: &[u8]) -> Option<Arc<RawValue>> {
    let mut json = json.to_vec();
    replace_line_breaks(&mut json);
    RawValue::from_string(String::from_utf8(json).ok()?).ok().map(Arc::from)
}

#[cfg(test)]
mod tests {
    use pontoon_cache::Key;
    use pontoon_model::object::Object;
    use pontoon_model::resource;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_that_is_stored_in_several_lines_is_sent_in_one() {
        for resource in [resource::PODS, resource::CONFIG_MAPS] {
            let stored = format!("{}\"name\":\n\"a\"}}\n}}", resource.head);
            let object = Object::from_stored(resource, stored.into(), 1).unwrap();
            let entry = Arc::new(CachedObject::read(&Key::of(&object), object).unwrap());
            let (kind, mut line) = (AssignedKind::of(resource).unwrap(), Vec::new());
            put_json(&put_event(kind, &entry, "this").unwrap(), &mut line);
            assert!(!line.contains(&b'\n'), "{resource}");
            let sent: Value = serde_json::from_slice(&line).unwrap();
            assert_eq!(sent["put"]["object"]["metadata"]["name"], "a");
        }
    }

    #[test]
    fn other_nodes_get_a_current_offer_and_no_report() {
        let sent = |own_labels: &str| {
            let annotations = json!({
                "pontoon.io/own-labels": own_labels,
                "pontoon.io/path-offer": "offer",
                "pontoon.io/path-report": "report",
            });
            let node = serde_json::from_value(json!({"metadata": {"annotations": annotations}}));
            let sent = other_node_json(&node.unwrap()).unwrap();
            serde_json::from_str::<Value>(sent.get()).unwrap()["metadata"]["annotations"].take()
        };

        assert_eq!(sent("zone,+paths"), json!({"pontoon.io/path-offer": "offer"}));
        assert_eq!(sent("zone"), Value::Null, "an older manager has left the offer behind");
    }

    #[test]
    fn other_nodes_are_sent_without_what_only_they_need() {
        let addresses = json!([{ "type": "InternalIP", "address": "192.0.2.1" }]);
        let spec = json!({ "podCIDR": "10.244.1.0/24" });
        let sent = |conditions: &Value| -> Value {
            let node = json!({
                "metadata": { "name": "other", "uid": "u", "labels": { "disk": "fast" } },
                "spec": spec,
                "status": { "addresses": addresses, "conditions": conditions,
                            "nodeInfo": { "bootID": "b", "machineID": "m" },
                            "images": [{ "names": ["web:1"] }] },
            });
            let object = Object::from_value(resource::NODES, node, 1).unwrap();
            let key = Key::new(resource::NODES, None, "other");
            let entry = CachedObject::read(&key, object).unwrap();
            let sent = assigned_json(AssignedKind::Node, &entry, "this");
            serde_json::from_str(sent.unwrap().get()).unwrap()
        };
        let ready = sent(&json!([{ "type": "Ready", "status": "True" }]));
        assert_eq!(ready["metadata"], json!({ "name": "other", "uid": "u" }));
        assert_eq!(ready["spec"], spec);
        let status = json!({ "addresses": addresses, "nodeInfo": { "bootID": "b" } });
        assert_eq!(ready["status"], status);
        let received = serde_json::from_str::<Node>(&ready.to_string()).unwrap();
        assert_eq!(received.status.unwrap().node_info.unwrap().boot_id, "b");
        let lost = json!([{ "type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown" }]);
        assert_eq!(sent(&lost)["status"]["conditions"], lost);
        let in_grace_period = json!([
            { "type": "Ready", "status": "True" },
            { "type": "pontoon.io/NodeResponding", "status": "Unknown", "reason": "NodeStatusUnknown" },
        ]);
        assert_eq!(sent(&in_grace_period)["status"]["conditions"], lost);
    }
}
