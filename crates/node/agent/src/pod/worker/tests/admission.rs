//! Tests of the admission of pods. The node has one CPU.

use pontoon_model::names::{ANNOTATION_SLOT, ANNOTATION_STOP_FIRST, LABEL_DOCKER_SERVICE};

use super::*;

/// A pod that requests the node's whole CPU.
fn large(uid: &str) -> Pod {
    let container = json!({"name": "a", "image": "i", "resources": {"requests": {"cpu": "1"}}});
    let mut pod = pod(json!({"containers": [container]}));
    pod.metadata.uid = Some(uid.to_owned());
    pod
}

fn choosy() -> Pod {
    pod(json!({"nodeSelector": {"disk": "ssd"}, "containers": [{"name": "a", "image": "i"}]}))
}

fn label_node(fixture: &WorkerFixture, disk: &str) {
    fixture.assignments.send_modify(|all| {
        let node = Arc::make_mut(Arc::make_mut(all).node.as_mut().unwrap());
        node.metadata.labels = Some([("disk".to_owned(), disk.to_owned())].into());
    });
}

#[tokio::test(start_paused = true)]
async fn a_rejected_pod_stays_failed_and_can_be_deleted() {
    let mut fixture = WorkerFixture::new();
    let mut pod = choosy();
    let handle = fixture.start(&pod);
    let status = fixture.until_status(|status| status.phase.as_deref() == Some("Failed")).await;
    assert_eq!(status.reason.as_deref(), Some("NodeAffinity"));
    assert!(status.message.unwrap().starts_with("Pod was rejected: Predicate NodeAffinity failed"));
    assert_eq!(status.container_statuses, None);
    assert_eq!(fixture.events(), ["NodeAffinity"]);
    drop(handle);
    label_node(&fixture, "ssd");
    let handle = fixture.reboot("u-1", &pod);
    fixture.until_status(|status| status.phase.as_deref() == Some("Failed")).await;
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    assert_eq!(fixture.calls(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn labels_may_come_late_and_count_only_once() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&choosy());
    fixture.until_status(|status| status.phase.as_deref() == Some("Pending")).await;
    label_node(&fixture, "ssd");
    fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    label_node(&fixture, "hdd");
    drop(handle);
    let _handle = fixture.reboot("u-1", &choosy());
    fixture.until_started("a.1").await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_starts_when_its_predecessor_has_ended() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let old = fixture.start(&large("u-1"));
    fixture.until_started("a.0").await;
    old.update(PodUpdate::unassigned(&Arc::new(large("u-1"))));
    fixture.until_called("kill a.0 15").await;
    let _new = fixture.start(&large("u-2"));
    fixture.until_event("WaitingForAdmission").await;
    fixture.until_called("kill all a.0 9").await;
    // The fake runtime tells only the newest worker of exits.
    old.pod_events.send(PodEvent::Resync).unwrap();
    fixture.until_called("sandbox u-2").await;
    let calls = fixture.calls();
    let position = |call: &str| calls.iter().position(|made| made == call).unwrap();
    assert!(position("detach u-1") < position("sandbox u-2"), "{calls:?}");
}

/// A task in the first slot of a service that stops its old tasks first.
fn replica(uid: &str) -> Pod {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "db", "uid": "db",
                       "controller": true});
    let metadata = json!({
        "namespace": "d", "name": uid, "uid": uid, "ownerReferences": [owner],
        "labels": {LABEL_DOCKER_SERVICE: "db"},
        "annotations": {ANNOTATION_SLOT: "1", ANNOTATION_STOP_FIRST: "true"},
    });
    let spec = json!({"containers": [{"name": "a", "image": "i"}]});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_replica_waits_for_its_predecessor_across_a_restart_of_the_daemon() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let old = fixture.start(&replica("u-1"));
    fixture.until_started("a.0").await;
    let new = fixture.start(&replica("u-2"));
    fixture.until_event("WaitingForAdmission").await;

    drop((old, new));
    // The aborted workers leave the ledger.
    tokio::task::yield_now().await;
    let old = fixture.restart_daemon("u-1", &replica("u-1"));
    let _new = fixture.reboot("u-2", &replica("u-2"));
    old.update(PodUpdate::unassigned(&Arc::new(replica("u-1"))));
    fixture.until_called("kill all a.0 9").await;
    // The fake runtime tells only the newest worker of exits.
    old.pod_events.send(PodEvent::Resync).unwrap();

    fixture.until_called("sandbox u-2").await;
    let calls = fixture.calls();
    let position = |call: &str| calls.iter().position(|made| made == call).unwrap();
    assert!(position("remove u-1") < position("sandbox u-2"), "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn an_eviction_ends_the_grace_period_of_a_deleted_pod() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let mut hog = replica("u-1");
    let handle = fixture.start(&hog);
    fixture.until_started("a.0").await;
    hog.spec.as_mut().unwrap().termination_grace_period_seconds = Some(600);
    handle.update(PodUpdate::unassigned(&Arc::new(hog)));
    fixture.until_called("kill a.0 15").await;

    let evicted_at = fixture.now();
    let failure = PodFailure { reason: "Evicted".into(), message: "full".into() };
    let grace = Some(Duration::from_secs(1));
    handle.pod_events.send(PodEvent::Evicted { failure, grace }).unwrap();
    fixture.until_removed().await;
    assert_eq!(fixture.now().duration_since(evicted_at), SignedDuration::from_secs(1));
}
