//! Tests of scheduling rounds on a real store, with limits of four pods.

use k8s_openapi::api::core::v1::Event;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::waiting::unschedulable_condition;
use super::*;
use crate::leader::hanging_webhook::HangingWebhook;

/// A scheduler whose view gets only what the test adds, and the scheduler's own writes.
struct SchedulingFixture {
    scheduling: Scheduling,
    _dir: TempDir,
}

impl SchedulingFixture {
    async fn new() -> Self {
        let (leader, dir) = crate::leader::testing::leader().await;
        Self { scheduling: Scheduling::new(leader), _dir: dir }
    }

    /// Adds or replaces a node with room for this number of pods.
    fn set_node(&self, name: &str, pods: usize, spec: Value, revision: u64) {
        let resources = json!({"cpu": "1", "memory": "1Gi", "pods": pods.to_string()});
        let ready = json!({"type": "Ready", "status": "True"});
        let status = json!({"allocatable": resources, "conditions": [ready]});
        let node = json!({"metadata": {"name": name, "uid": name}, "spec": spec, "status": status});
        let node = Object::from_value(resource::NODES, node, revision).unwrap();
        self.scheduling.leader.view.apply_written(node);
    }

    /// Creates the pods `p0` and so on, the last one with this priority.
    async fn add_pods(&self, count: usize, priority: i32) {
        let Leader { objects, view, .. } = &*self.scheduling.leader;
        let options = WriteOptions::default();
        let class = json!({"metadata": {"name": "last"}, "value": priority});
        objects.create(resource::PRIORITY_CLASSES, None, class, &options).await.unwrap();
        for number in 0..count {
            let class = (number == count - 1).then_some("last");
            let spec =
                json!({"containers": [{"name": "c", "image": "i"}], "priorityClassName": class});
            let pod = json!({"metadata": {"name": format!("p{number}")}, "spec": spec});
            let pod = objects.create(resource::PODS, Some("default"), pod, &options).await;
            view.apply_written(pod.unwrap());
        }
    }

    /// Makes the scheduler's writes pass this webhook. Returns the leader without it.
    fn add_webhook(&mut self, webhook: Arc<HangingWebhook>) -> Arc<Leader> {
        let plain = Arc::clone(&self.scheduling.leader);
        let objects = plain.objects.with_plugin(webhook);
        self.scheduling.leader = Arc::new(Leader { objects, ..Leader::clone(&plain) });
        plain
    }

    /// Runs a round that retries the unschedulable pods. Their backoffs end after this time.
    async fn retry(&mut self, backoff: Duration) {
        let now = Instant::now();
        self.scheduling.backoffs.values_mut().for_each(|(_, until)| *until = now + backoff);
        self.scheduling.retry_at = self.scheduling.retry_at.map(|_| now);
        self.scheduling.schedule_round().await;
    }

    /// The stored pods in order: their node, `!` with a reason why they have none, or `-`.
    async fn outcomes(&self) -> String {
        let objects = &self.scheduling.leader.objects;
        let pods: Vec<Pod> = objects.list_as(None, &Default::default()).await.unwrap();
        let outcome = |pod: &Pod| {
            let node = pod.spec.as_ref().unwrap().node_name.clone();
            node.unwrap_or(unschedulable_condition(pod).map_or("-", |_| "!").to_owned())
        };
        pods.iter().map(outcome).collect()
    }
}

#[tokio::test]
async fn the_most_important_pod_of_a_round_goes_first_and_reasons_follow_in_later_rounds() {
    let mut fixture = SchedulingFixture::new().await;
    fixture.set_node("a", 1, json!({}), 1);
    fixture.add_pods(10, 100).await;
    fixture.scheduling.rebuild();
    for (round, expected) in ["!!!!-----a", "!!!!!!!!-a", "!!!!!!!!!a"].into_iter().enumerate() {
        fixture.scheduling.schedule_round().await;
        assert_eq!(fixture.outcomes().await, expected);
        // Another full node changes the reason of all pods, and they are due for a retry.
        let name = format!("full-{round}");
        fixture.set_node(&name, 0, json!({}), 1);
        let node = fixture.scheduling.leader.view.read().node(&name).cloned().unwrap();
        fixture.scheduling.snapshot.upsert_node(&node);
        fixture.scheduling.retry_at = Some(Instant::now());
    }
}

#[tokio::test]
async fn the_lacking_resource_is_recorded_beside_the_message_while_it_is_the_obstacle() {
    let mut fixture = SchedulingFixture::new().await;
    let leader = Arc::clone(&fixture.scheduling.leader);
    let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}});
    for name in ["first", "second"] {
        let pod = json!({"metadata": {"name": name}, "spec": {"containers": [container]}});
        let options = WriteOptions::default();
        let pod = leader.objects.create(resource::PODS, Some("default"), pod, &options).await;
        leader.view.apply_written(pod.unwrap());
    }

    // Runs a round after a change of a node. Returns the second pod, and the reason for no room.
    let mut revision = 0;
    let mut round = async |node: &str, is_cordoned: bool| {
        revision += 1;
        fixture.set_node(node, 10, json!({"unschedulable": is_cordoned}), revision);
        fixture.scheduling.rebuild();
        fixture.scheduling.schedule_round().await;
        let pods: Vec<Pod> = leader.objects.list_as(None, &Default::default()).await.unwrap();
        let version = pods[1].metadata.resource_version.clone().unwrap();
        let stored = json!(pods[1]);
        let stored = Object::from_value(resource::PODS, stored, version.parse().unwrap());
        leader.view.apply_written(stored.unwrap());
        (pontoon_scheduler::NoRoom::of(&pods[1]).reason(), pods[1].clone())
    };

    let (reason, pod) = round("a", false).await;
    assert_eq!(reason, Some("InsufficientCPU"));
    assert_eq!(round("a", false).await.1, pod, "the same reason is not written again");
    let conditions = |pod: &Pod| {
        Vec::from_iter(pod.conditions().iter().map(|c| format!("{}={}", c.type_, c.status)))
    };
    assert_eq!(conditions(&pod), ["PodScheduled=False", "pontoon.io/NoRoom=True"]);
    assert_eq!(conditions(&round("a", true).await.1), ["PodScheduled=False"]);
    assert_eq!(round("a", false).await.0, Some("InsufficientCPU"));

    // A leader of an earlier release writes only the message.
    let deleted = json!({"type": "pontoon.io/NoRoom", "$patch": "delete"});
    let patch = Patch::Strategic(json!({"status": {"conditions": [deleted]}}));
    let (part, options) = (WrittenPart::Status, WriteOptions::default());
    let older =
        leader.objects.patch(resource::PODS, Some("default"), "second", &patch, part, &options);
    leader.view.apply_written(older.await.unwrap());
    assert_eq!(round("a", false).await.0, Some("InsufficientCPU"));

    assert_eq!(conditions(&round("b", false).await.1), ["PodScheduled=True"]);
}

#[tokio::test]
async fn a_node_that_is_cordoned_during_a_round_gets_no_pods() {
    let mut fixture = SchedulingFixture::new().await;
    for node in ["a", "b"] {
        fixture.set_node(node, 10, json!({}), 1);
    }
    fixture.add_pods(4, 0).await;
    fixture.scheduling.rebuild();
    let mut changes = UnreadChanges::new(fixture.scheduling.leader.view.subscribe());
    fixture.set_node("a", 10, json!({"unschedulable": true}), 2);
    fixture.scheduling.schedule_round().await;
    assert_eq!(fixture.outcomes().await.replace('-', ""), "bb");
    fixture.scheduling.apply_changes(changes.take().unwrap()).await;
    fixture.retry(Duration::ZERO).await;
    assert_eq!(fixture.outcomes().await, "bbbb");
}

#[tokio::test]
async fn a_binding_that_a_webhook_holds_up_keeps_its_place_and_delays_no_other() {
    let mut fixture = SchedulingFixture::new().await;
    fixture.set_node("a", 2, json!({}), 1);
    fixture.add_pods(3, 0).await;
    let webhook = Arc::new(HangingWebhook::for_names("p0"));
    let plain = fixture.add_webhook(webhook.clone());
    // The second time, all pods are applied again to an empty snapshot.
    for _ in 0..2 {
        fixture.scheduling.rebuild();
        fixture.scheduling.schedule_round().await;
        assert_eq!(fixture.outcomes().await, "-a!");
    }
    let key = ("default".to_owned(), "p0".to_owned());
    fixture.scheduling.rebuild();
    assert_eq!(fixture.scheduling.snapshot.node_of(&key.0, &key.1), Some("a"));
    assert!(!fixture.scheduling.pending.contains_key(&key));
    fixture.scheduling.schedule_round().await;
    webhook.end();
    let failed = fixture.scheduling.held.next_end().await;
    fixture.scheduling.settle(failed);
    assert_eq!(fixture.scheduling.snapshot.node_of(&key.0, &key.1), None);
    fixture.scheduling.leader = plain;
    fixture.retry(Duration::ZERO).await;
    assert_eq!(fixture.outcomes().await, "aa!");
}

#[tokio::test]
async fn a_denied_binding_is_reported_and_backs_off_whatever_its_code() {
    for (code, reason) in [(403, "Forbidden"), (404, "NotFound"), (409, "Conflict")] {
        let mut fixture = SchedulingFixture::new().await;
        fixture.set_node("a", 1, json!({}), 1);
        fixture.add_pods(1, 0).await;
        let denial = Status { code, reason: reason.to_owned(), ..Status::bad_request("not there") };
        let plain = fixture.add_webhook(Arc::new(HangingWebhook::denying("p0", denial)));
        fixture.scheduling.rebuild();
        for (backoff, failures) in [(0, 1), (3600, 1), (0, 2)] {
            fixture.retry(Duration::from_secs(backoff)).await;
            let backoffs = fixture.scheduling.backoffs.values();
            assert_eq!(Vec::from_iter(backoffs.map(|(one, _)| one.retries())), [failures]);
        }
        let reported = async {
            loop {
                let events = plain.objects.list_as::<Event>(None, &Default::default()).await;
                match events.unwrap().pop() {
                    Some(event) => return (event.reason.unwrap(), event.message.unwrap()),
                    None => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        let (reason, message) =
            tokio::time::timeout(Duration::from_secs(30), reported).await.unwrap();
        assert_eq!([reason, message], ["FailedScheduling", "Binding rejected: not there"]);
        fixture.scheduling.leader = plain;
        fixture.retry(Duration::ZERO).await;
        assert_eq!(fixture.outcomes().await, "a");
    }
}

#[tokio::test]
async fn a_pod_that_was_bound_or_deleted_meanwhile_is_not_retried() {
    let mut fixture = SchedulingFixture::new().await;
    fixture.set_node("a", 2, json!({}), 1);
    fixture.add_pods(2, 0).await;
    let objects = &fixture.scheduling.leader.objects;
    objects.bind("default", "p0", None, "b").await.unwrap();
    objects.delete(resource::PODS, Some("default"), "p1", &Default::default()).await.unwrap();
    fixture.scheduling.rebuild();
    fixture.scheduling.schedule_round().await;
    assert_eq!(fixture.outcomes().await, "b");
    assert!(fixture.scheduling.unschedulable.is_empty());
}

#[tokio::test]
async fn rounds_are_halved_after_a_panic_until_all_their_pods_were_tried() {
    let mut fixture = SchedulingFixture::new().await;
    fixture.set_node("a", 10, json!({}), 1);
    fixture.add_pods(5, 0).await;
    fixture.scheduling.rebuild();
    let pods = std::mem::take(&mut fixture.scheduling.pending).into_values().collect();
    fixture.scheduling.recover_from_panic(pods);
    for expected in ["aaa--", "aaaaa"] {
        fixture.scheduling.schedule_round().await;
        assert_eq!(fixture.outcomes().await, expected);
    }
    assert_eq!(fixture.scheduling.bisection, None);
}

#[tokio::test]
async fn a_pod_leaves_a_node_that_cannot_run_its_image_if_it_gets_a_replacement_elsewhere() {
    let mut fixture = SchedulingFixture::new().await;
    let leader = Arc::clone(&fixture.scheduling.leader);
    let create = async |resource, object| {
        let options = WriteOptions::default();
        let created = leader.objects.create(resource, Some("default"), object, &options).await;
        let created = created.unwrap();
        let uid = created.meta.uid.clone();
        leader.view.apply_written(created);
        uid
    };

    for (name, architecture, foreign) in [("a", "amd64", ""), ("b", "arm64", "old")] {
        let annotations = json!({pontoon_model::names::ANNOTATION_FOREIGN_IMAGES: foreign});
        let node = json!({
            "metadata": {"name": name, "uid": name, "annotations": annotations},
            "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "nodeInfo": {"architecture": architecture},
            },
        });
        leader.view.apply_written(Object::from_value(resource::NODES, node, 1).unwrap());
    }

    let spec = |node| json!({"containers": [{"name": "c", "image": "old"}], "nodeName": node});
    create(resource::PODS, json!({"metadata": {"name": "bare"}, "spec": spec(Some("b"))})).await;
    for (name, node) in [("free", None), ("pinned", Some("b"))] {
        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels}, "spec": spec(node)});
        let set = json!({"selector": {"matchLabels": labels}, "template": template});
        let uid =
            create(resource::REPLICA_SETS, json!({"metadata": {"name": name}, "spec": set})).await;
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name,
                           "uid": uid, "controller": true});
        let meta = json!({"name": name, "ownerReferences": [owner]});
        create(resource::PODS, json!({"metadata": meta, "spec": spec(Some("b"))})).await;
    }

    fixture.scheduling.rebuild();
    fixture.scheduling.rebalance().await;
    let pods: Vec<Pod> = leader.objects.list_as(None, &Default::default()).await.unwrap();
    let kept = pods.iter().filter(|pod| !pod.is_terminating());
    let kept: Vec<&str> = kept.filter_map(|pod| pod.metadata.name.as_deref()).collect();
    assert_eq!(kept, ["bare", "pinned"]);
}
