//! Tests what the EndpointSlice of a Service says while its only task is replaced.

use std::time::Duration;

use pontoon_cache::{Cache, Key};
use pontoon_model::names::{
    ANNOTATION_AWAITS_SUCCESSOR, ANNOTATION_DRAINING, LABEL_DOCKER_SERVICE,
};
use pontoon_model::resource;
use serde_json::{Value, json};

use super::{add_object, ago, now};
use crate::endpoint_slices::reconcile;
use crate::plan::PlanAction;

fn metadata(uid: &str, controller: Option<&str>) -> Value {
    let owners = controller.map(|kind| {
        json!({"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": kind,
            "controller": true})
    });
    json!({"name": "web", "namespace": "default", "uid": uid,
        "labels": {LABEL_DOCKER_SERVICE: "web"}, "ownerReferences": owners.as_slice()})
}

fn task(ready: &str) -> Value {
    json!({"metadata": metadata("Pod", Some("ReplicaSet")),
        "spec": {"containers": [], "nodeName": "n"},
        "status": {"phase": "Running", "podIP": "10.244.0.2",
            "conditions": [{"type": "Ready", "status": ready}]}})
}

fn deleted(mut pod: Value) -> Value {
    pod["metadata"]["deletionTimestamp"] = json!(ago(-10));
    pod
}

/// The slice that is written `seconds` from now.
fn planned_slice(replicas: u32, pod: Option<Value>, slice: Option<&Value>, seconds: u64) -> Value {
    let mut cache = Cache::default();
    let service = json!({"metadata": metadata("Service", None),
        "spec": {"selector": {LABEL_DOCKER_SERVICE: "web"}, "ports": [{"port": 80}]}});
    let deployment = json!({"metadata": metadata("Deployment", None),
        "spec": {"replicas": replicas, "selector": {}, "template": {}}});
    let replica_set = json!({"metadata": metadata("ReplicaSet", Some("Deployment"))});
    let node = json!({"metadata": {"name": "n", "uid": "Node"}});
    for (resource, object) in [
        (resource::NODES, Some(node)),
        (resource::SERVICES, Some(service)),
        (resource::DEPLOYMENTS, Some(deployment)),
        (resource::REPLICA_SETS, Some(replica_set)),
        (resource::PODS, pod),
        (resource::ENDPOINT_SLICES, slice.cloned()),
    ] {
        if let Some(object) = object {
            add_object(&mut cache, resource, object);
        }
    }

    let key = Key::new(resource::SERVICES, Some("default"), "web");
    let mut plan = reconcile(now() + Duration::from_secs(seconds), &key, &cache);
    let (PlanAction::Create { mut body, .. } | PlanAction::Update { mut body, .. }) =
        plan.actions.remove(0)
    else {
        panic!("no slice is written");
    };
    assert_eq!(plan.requeue_after.is_some(), awaits_successor(&body));
    body["metadata"]["uid"] = json!("EndpointSlice");
    body
}

fn awaits_successor(slice: &Value) -> bool {
    slice["metadata"]["annotations"][ANNOTATION_AWAITS_SUCCESSOR].is_string()
}

#[test]
fn a_successor_is_awaited_until_it_is_ready_late_or_unwanted() {
    let draining = planned_slice(1, Some(deleted(task("True"))), None, 0);
    assert_eq!(draining["metadata"]["annotations"][ANNOTATION_DRAINING], "10.244.0.2");
    assert_eq!(draining["endpoints"][0]["conditions"]["serving"], false);
    assert!(awaits_successor(&draining));

    let empty = planned_slice(1, None, Some(&draining), 1);
    assert!(awaits_successor(&empty));

    for (replicas, ready, seconds, expected) in [
        (1, "False", 69, true),
        (1, "False", 70, false),
        (1, "True", 2, false),
        (0, "False", 2, false),
    ] {
        let slice = planned_slice(replicas, Some(task(ready)), Some(&empty), seconds);
        assert_eq!(awaits_successor(&slice), expected, "{replicas} {ready} {seconds}");
    }
}

#[test]
fn no_successor_is_awaited_for_a_service_that_is_stopped_or_down() {
    for (replicas, ready) in [(0, "True"), (1, "False")] {
        assert!(!awaits_successor(&planned_slice(replicas, Some(deleted(task(ready))), None, 0)));
    }
}
