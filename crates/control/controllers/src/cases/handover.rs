//! Tests what the EndpointSlice of a Service says while its tasks are replaced, or not ready.

use std::time::Duration;

use pontoon_cache::{Cache, Key};
use pontoon_model::names::{
    ANNOTATION_AWAITS_SUCCESSOR, ANNOTATION_CONTAINER, ANNOTATION_DRAINING, LABEL_DOCKER_SERVICE,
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
fn planned_slice(
    replicas: u32,
    pods: impl IntoIterator<Item = Value>,
    slice: Option<&Value>,
    seconds: u64,
) -> Value {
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
        (resource::ENDPOINT_SLICES, slice.cloned()),
    ] {
        if let Some(object) = object {
            add_object(&mut cache, resource, object);
        }
    }
    for pod in pods {
        add_object(&mut cache, resource::PODS, pod);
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

/// A Compose replica whose container runs, but isn't ready.
fn unhealthy_replica() -> Value {
    let mut pod = task("False");
    pod["metadata"]["name"] = json!("unhealthy");
    pod["metadata"]["uid"] = json!("unhealthy");
    pod["metadata"]["annotations"] = json!({ANNOTATION_CONTAINER: r#"{"compose": {}}"#});
    pod["status"]["podIP"] = json!("10.244.0.3");
    pod["status"]["conditions"][0]["reason"] = json!("ContainersNotReady");
    pod["status"]["containerStatuses"] = json!([{"name": "web", "image": "i", "imageID": "i",
        "ready": false, "restartCount": 0, "state": {"running": {}}}]);
    pod
}

/// The addresses that get new connections.
fn targets(slice: &Value) -> Vec<&str> {
    let endpoints = slice["endpoints"].as_array().unwrap().iter();
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true);
    ready.map(|endpoint| endpoint["addresses"][0].as_str().unwrap()).collect()
}

#[test]
fn a_running_compose_replica_gets_connections_while_no_other_is_ready() {
    let alone = planned_slice(1, [unhealthy_replica()], None, 0);
    assert_eq!(targets(&alone), ["10.244.0.3"]);
    assert_eq!(alone["endpoints"][0]["conditions"]["serving"], false);

    let with_ready = planned_slice(2, [unhealthy_replica(), task("True")], Some(&alone), 0);
    assert_eq!(targets(&with_ready), ["10.244.0.2"]);
}

#[test]
fn other_unready_pods_get_no_connections() {
    for (field, value) in [
        ("/metadata/annotations", json!({ANNOTATION_CONTAINER: "{}"})),
        ("/status/conditions/0/reason", json!("NodeShutdown")),
        ("/status/containerStatuses/0/state", json!({"waiting": {}})),
    ] {
        let mut pod = unhealthy_replica();
        *pod.pointer_mut(field).unwrap() = value;
        assert!(targets(&planned_slice(1, [pod], None, 0)).is_empty(), "{field}");
    }
    assert!(targets(&planned_slice(1, [deleted(unhealthy_replica())], None, 0)).is_empty());
}

#[test]
fn connections_are_held_for_a_successor_until_it_is_late() {
    let draining = planned_slice(1, [deleted(task("True"))], None, 0);
    let starting = planned_slice(1, [unhealthy_replica()], Some(&draining), 69);
    assert!(awaits_successor(&starting) && targets(&starting).is_empty());

    let late = planned_slice(1, [unhealthy_replica()], Some(&starting), 70);
    assert_eq!(targets(&late), ["10.244.0.3"]);
}
