//! Tests: which pods a node may change, which objects its events may refer to, and how its labels
//! are updated.

use pontoon_cache::ClusterSettings;
use pontoon_cluster::testing;
use pontoon_store::StoreConfig;

use super::*;

#[tokio::test]
async fn reports_about_pods_of_other_nodes_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
    objects.bootstrap().await.unwrap();
    let pod = json!({"metadata": {"name": "p"},
        "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let in_default = Some("default");
    objects.create(resource::PODS, in_default, pod, &WriteOptions::default()).await.unwrap();
    let bound = objects.bind("default", "p", None, "here").await.unwrap();
    let recorder = Arc::new(Recorder::new(objects.clone()));
    let view = View::new(ClusterSettings::default());
    let handler = ReportHandler::new(objects.clone(), view, recorder, &[]);
    let id = || ("default".to_owned(), "p".to_owned(), bound.meta.uid.clone());
    for (node, phase) in [("other", "Pending"), ("here", "Running")] {
        let reporter = Reporter { name: node, role: NodeRole::Worker };
        let (namespace, name, uid) = id();
        let status = PodStatus { phase: Some("Running".to_owned()), ..PodStatus::default() };
        let report = WireReport::PodStatus { namespace, name, uid, status: Box::new(status) };
        handler.apply(reporter, vec![report]).await.unwrap();
        let pod = objects.get(resource::PODS, in_default, "p").await.unwrap();
        assert_eq!(pod.field("status.phase"), phase, "{node}");
    }
    for (received, is_refused) in
        [(bound.meta.resource_version, true), (objects.store().revision(), false)]
    {
        let (namespace, name, uid) = id();
        let delayed = [WireReport::PodStatus { namespace, name, uid, status: Box::default() }];
        assert_eq!(handler.check_delayed("here", &delayed, received).is_err(), is_refused);
    }
    for (node, remains) in [("other", true), ("here", false)] {
        let reporter = Reporter { name: node, role: NodeRole::Worker };
        let (namespace, name, uid) = id();
        let report = WireReport::PodGone { namespace, name, uid };
        handler.apply(reporter, vec![report]).await.unwrap();
        let found = objects.get(resource::PODS, in_default, "p").await;
        assert_eq!(found.is_ok(), remains, "{node}");
    }
}

/// What is left of this `involvedObject` of an event that the node `here` reports.
fn accepted_subject(regarding: Value) -> Option<Value> {
    let regarding = serde_json::from_value(regarding).unwrap();
    reported_subject("here", regarding).map(|subject| json!(subject))
}

#[test]
fn events_are_about_the_node_itself_pods_or_services() {
    let node = json!({ "kind": "Node", "name": "here", "namespace": "kube-system", "uid": "x" });
    let accepted = json!({ "apiVersion": "v1", "kind": "Node", "name": "here", "uid": "here" });
    assert_eq!(accepted_subject(node), Some(accepted));
    assert_eq!(accepted_subject(json!({ "kind": "Node", "name": "other" })), None);
    assert_eq!(accepted_subject(json!({ "kind": "Secret", "name": "s", "namespace": "n" })), None);
    assert_eq!(accepted_subject(json!({ "name": "here" })), None);
    let service = json!({ "kind": "Service", "name": "s", "namespace": "n", "uid": "u" });
    assert_eq!(accepted_subject(service).unwrap()["kind"], "Service");
    // The pod is accepted, but not the field path, which is too long.
    let path = "x".repeat(FIELD_PATH_BYTES_MAX + 1);
    let pod =
        json!({ "kind": "Pod", "name": "p", "namespace": "n", "uid": "u", "fieldPath": path });
    let accepted =
        json!({ "apiVersion": "v1", "kind": "Pod", "name": "p", "namespace": "n", "uid": "u" });
    assert_eq!(accepted_subject(pod), Some(accepted));
}

#[test]
fn labels_that_a_node_no_longer_reports_are_removed() {
    let existing = json!({"metadata": {"name": "here",
        "labels": {"disk": "ssd", "zone": "a", "node-role.kubernetes.io/worker": "", "team": "x"},
        "annotations": {ANNOTATION_OWN_LABELS: "disk,zone"}}});
    let existing = Object::from_value(resource::NODES, existing, 1).unwrap();
    let labels = |zone: &str| {
        let reported = BTreeMap::from([("zone".to_owned(), zone.to_owned())]);
        node_labels::node_object_labels(reported, NodeRole::Worker)
    };
    // The label `team` was set by an administrator, and is kept.
    let patch = label_patch(&existing, &labels("b"), NodeRole::Worker);
    assert_eq!(patch, json!({"disk": null, "zone": "b"}));
    assert!(changes_labels(&existing, &patch));
    let unchanged = json!({"zone": "a", "node-role.kubernetes.io/worker": ""});
    assert!(!changes_labels(&existing, &unchanged));
}

#[test]
fn a_role_label_keeps_its_value_while_the_node_has_the_role() {
    let [manager, worker] = [NodeRole::Manager, NodeRole::Worker].map(node_labels::role_label);
    let existing = json!({"metadata": {"name": "here", "labels": {manager: "true"}}});
    let existing = Object::from_value(resource::NODES, existing, 1).unwrap();
    let patch = |role: NodeRole| {
        label_patch(&existing, &node_labels::node_object_labels(BTreeMap::new(), role), role)
    };
    assert!(!changes_labels(&existing, &patch(NodeRole::Manager)));
    assert_eq!(patch(NodeRole::Worker), json!({manager: null, worker: ""}));
}

#[test]
fn a_report_is_written_unless_only_its_times_are_new() {
    let status = |heartbeat: &str, capacity: Value| {
        let condition = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat});
        json!({"conditions": [condition], "capacity": capacity, "allocatable": capacity})
    };
    let reported = status("2026-11-23T10:00:10Z", json!({"cpu": "2000m"}));
    let reported: NodeStatus = serde_json::from_value(reported).unwrap();
    let needs_no_write = |written: Value| {
        let node = json!({"metadata": {"name": "here"}, "status": written});
        needs_no_write(&serde_json::from_value(node).unwrap(), &reported)
    };
    let before = "2026-11-23T10:00:00Z";
    assert!(needs_no_write(status(before, json!({"cpu": "2"}))));
    assert!(!needs_no_write(status(before, json!({"cpu": "1"}))));
    assert!(!needs_no_write(status("2026-11-23T09:00:00Z", json!({"cpu": "2"}))));
    // An administrator has added a resource, which is not allocatable yet.
    let mut extended = status(before, json!({"cpu": "2", "example.com/license": "3"}));
    assert!(needs_no_write(extended.clone()));
    extended["allocatable"] = json!({"cpu": "2"});
    assert!(!needs_no_write(extended));
}

#[test]
fn transition_times_are_those_of_the_node_object() {
    let status = |ready: &str, time: &str| json!({"conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": time}]});
    let (start, outage) = ("2020-01-01T00:00:00Z", "2021-01-01T00:00:00Z");
    let reported: NodeStatus = serde_json::from_value(status("True", start)).unwrap();
    let written = |ready: &str| {
        let node = json!({"metadata": {}, "status": status(ready, outage)});
        let node: Node = serde_json::from_value(node).unwrap();
        let conditions = with_transition_times(&reported, Some(&node)).conditions.unwrap();
        conditions[0].last_transition_time.clone().unwrap().0
    };
    assert_eq!(written("True"), outage.parse().unwrap());
    assert!(written("Unknown") > outage.parse().unwrap());
}
