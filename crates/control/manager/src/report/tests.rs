//! Tests: which pods a node may change, and which objects its events may refer to.

use pontoon_cache::ClusterSettings;
use pontoon_cluster::testing;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_store::StoreConfig;
use serde_json::{Value, json};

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

#[tokio::test]
async fn a_node_replaces_only_the_report_of_its_own_seat() {
    let dir = tempfile::tempdir().unwrap();
    let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
    objects.bootstrap().await.unwrap();
    let mut pair = PostgresPair::default();
    pair.metadata.namespace = Some("default".to_owned());
    pair.metadata.name = Some("db".to_owned());
    pair.spec.home.node = "a".to_owned();
    pair.spec.peer.node = "b".to_owned();
    let uid = objects.create_as(&pair).await.unwrap().metadata.uid.unwrap();
    let recorder = Arc::new(Recorder::new(objects.clone()));
    let view = View::new(ClusterSettings::default());
    let handler = ReportHandler::new(objects.clone(), view, recorder, &[]);

    let first = ServerReport { prepared_run: Some(u64::MAX), ..ServerReport::default() };
    let second = ServerReport { lag_bytes: Some(1), ..ServerReport::default() };
    let uid = uid.as_str();
    for (node, uid, report) in
        [("a", uid, &first), ("a", uid, &second), ("b", "other", &first), ("c", uid, &first)]
    {
        let report = WireReport::Standby {
            namespace: "default".to_owned(),
            name: "db".to_owned(),
            uid: uid.to_owned(),
            report: Box::new(report.clone()),
        };
        handler.apply(Reporter { name: node, role: NodeRole::Worker }, vec![report]).await.unwrap();
    }

    let pair = objects.get_as::<PostgresPair>(Some("default"), "db").await.unwrap();
    assert_eq!(pair.status.reports, BTreeMap::from([("a".to_owned(), second)]));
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
