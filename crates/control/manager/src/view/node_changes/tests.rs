//! Tests of which nodes get a change, and when.

use futures::FutureExt;
use pontoon_cache::ClusterSettings;
use pontoon_model::object::Object;
use serde_json::{Value, json};

use super::*;
use crate::view::shared_changes::{BUFFERED, LONG_PAUSE_FACTOR, PAUSE_MAX};

/// A watch cache whose changes are sent to nodes.
struct NodeChangesFixture {
    cache: Cache,
    senders: NodeSenders,
    revision: u64,
}

impl NodeChangesFixture {
    fn put(&mut self, resource: &'static Resource, name: &str, mut body: Value) {
        self.revision += 1;
        body["metadata"] = json!({"name": name, "namespace": "n", "uid": name});
        let object = Object::from_value(resource, body, self.revision).unwrap();
        let change = self.cache.apply(resource, Some("n"), name, Some(object)).unwrap();
        self.senders.send(&Arc::new(change.unwrap()), &self.cache);
    }

    fn bind(&mut self, pod: &str, node: &str) {
        self.put(resource::PODS, pod, json!({"spec": {"containers": [], "nodeName": node}}));
    }
}

fn fixture() -> NodeChangesFixture {
    let cache = Cache::new(ClusterSettings::default());
    NodeChangesFixture { cache, senders: NodeSenders::default(), revision: 0 }
}

/// The changes that are ready now.
async fn ready(changes: &mut NodeChanges) -> Vec<NodeChange> {
    // Lets a timer that is due send its batch.
    tokio::task::yield_now().await;
    let next = || tokio::task::unconstrained(changes.next()).now_or_never();
    std::iter::from_fn(next).map(Result::unwrap).collect()
}

/// The names of the changed objects that the node's stream would send now.
async fn in_order(changes: &mut NodeChanges) -> Vec<String> {
    let mut names = Vec::new();
    for change in ready(changes).await {
        match change {
            NodeChange::Single(change) => names.push(change.key.name.clone()),
            NodeChange::Batch(batch) => {
                let of_others = batch.latest().filter(|change| !is_of_node(change, &changes.node));
                names.extend(of_others.map(|change| change.key.name.clone()));
            }
        }
    }
    names
}

async fn received(changes: &mut NodeChanges) -> Vec<String> {
    let mut names = in_order(changes).await;
    names.sort();
    names
}

/// Enough streams for a pause.
fn many_streams(fixture: &NodeChangesFixture) -> Vec<NodeChanges> {
    (0..100).map(|number| fixture.senders.subscribe(&number.to_string())).collect()
}

#[tokio::test(start_paused = true)]
async fn nodes_get_their_own_pods_and_shared_objects() {
    let mut fixture = fixture();
    let [mut a, mut b] = ["a", "b"].map(|node| fixture.senders.subscribe(node));
    fixture.bind("p1", "a");
    fixture.bind("p2", "b");
    fixture.bind("pending", "");
    fixture.put(resource::SERVICES, "s", json!({}));
    fixture.put(resource::DEPLOYMENTS, "d", json!({}));
    assert_eq!(received(&mut a).await, ["p1", "s"]);
    assert_eq!(received(&mut b).await, ["p2", "s"]);
    // Another pod with the name of a deleted one: both nodes must know.
    fixture.bind("p1", "b");
    for changes in [&mut a, &mut b] {
        assert_eq!(received(changes).await, ["p1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_go_only_to_their_node() {
    let mut fixture = fixture();
    let [mut a, mut b] = ["a", "b"].map(|node| fixture.senders.subscribe(node));
    let node = |range: &str, heartbeat: &str| {
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat});
        json!({"spec": {"podCIDR": range}, "status": {"conditions": [ready]}})
    };
    for (range, second, is_heartbeat) in
        [("10.0.1.0/24", 1, false), ("10.0.1.0/24", 2, true), ("10.0.2.0/24", 2, false)]
    {
        fixture.put(resource::NODES, "a", node(range, &format!("2026-01-01T00:00:0{second}Z")));
        assert_eq!(received(&mut a).await, ["a"], "once");
        assert_eq!(received(&mut b).await.is_empty(), is_heartbeat);
    }
    let lost = json!({"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"});
    let lost = json!({"spec": {"podCIDR": "10.0.2.0/24"}, "status": {"conditions": [lost]}});
    fixture.put(resource::NODES, "a", lost);
    assert_eq!(received(&mut b).await, ["a"], "all nodes must know that it is lost");
}

#[tokio::test(start_paused = true)]
async fn a_used_object_wakes_only_the_nodes_that_use_it() {
    let mut fixture = fixture();
    let [mut a, mut b] = ["a", "b"].map(|node| fixture.senders.subscribe(node));
    let mut interests = fixture.senders.interests.register("a");
    for resource in USED_RESOURCES {
        interests.insert(&Key::new(resource, Some("n"), "used"));
        fixture.put(resource, "used", json!({}));
        fixture.put(resource, "unused", json!({}));
        assert_eq!(received(&mut a).await, ["used"]);
        assert!(received(&mut b).await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn among_many_streams_a_new_pod_waits_for_the_services_before_it() {
    let mut fixture = fixture();
    let mut streams = many_streams(&fixture);
    fixture.put(resource::SERVICES, "first", json!({}));
    assert_eq!(in_order(&mut streams[0]).await, ["first"]);

    for _ in 0..3 {
        fixture.put(resource::ENDPOINT_SLICES, "slice", json!({"addressType": "IPv4"}));
    }
    fixture.bind("early", "0");
    assert_eq!(in_order(&mut streams[0]).await, ["early"]);
    fixture.put(resource::SERVICES, "second", json!({}));
    fixture.bind("early", "0");
    assert_eq!(in_order(&mut streams[0]).await, ["early"], "it isn't new");
    fixture.bind("late", "0");
    assert!(in_order(&mut streams[0]).await.is_empty());
    assert!(streams[0].is_holding_back());
    assert_eq!(in_order(&mut streams[1]).await, ["first"], "the pod wakes no other stream");

    // A later Service doesn't make it wait again.
    tokio::time::sleep(streams[0].pause()).await;
    tokio::task::yield_now().await;
    fixture.put(resource::SERVICES, "last", json!({}));
    assert_eq!(in_order(&mut streams[0]).await, ["slice", "second", "late"]);
    assert!(!streams[0].is_holding_back());
    tokio::time::sleep(PAUSE_MAX).await;
    assert_eq!(in_order(&mut streams[0]).await, ["last"]);
}

#[tokio::test(start_paused = true)]
async fn all_streams_share_a_batch_with_the_last_state_of_each_node_and_the_slices_in_order() {
    let mut fixture = fixture();
    let mut streams = many_streams(&fixture);
    fixture.put(resource::SERVICES, "first", json!({}));

    for (number, slice) in ["s1", "s2", "s1", "s1"].into_iter().enumerate() {
        let range = format!("10.0.{number}.0/24");
        fixture.put(resource::NODES, "b", json!({"spec": {"podCIDR": range}}));
        fixture.put(resource::ENDPOINT_SLICES, slice, json!({"addressType": "IPv4"}));
    }
    tokio::time::sleep(PAUSE_MAX).await;

    assert_eq!(in_order(&mut streams[0]).await, ["first", "s1", "s2", "b", "s1"]);
    let (first, second) = (ready(&mut streams[1]).await, ready(&mut streams[2]).await);
    let ([_, NodeChange::Batch(first)], [_, NodeChange::Batch(second)]) = (&first[..], &second[..])
    else {
        panic!("the Service and one batch");
    };
    assert!(Arc::ptr_eq(first, second));
    let names = Vec::from_iter(first.with_all_slices().map(|change| change.key.name.as_str()));
    assert_eq!(names, ["s1", "s2", "s1", "b", "s1"]);
}

#[tokio::test(start_paused = true)]
async fn nodes_wait_for_a_long_pause_or_another_change() {
    let mut fixture = fixture();
    let mut streams = many_streams(&fixture);
    let pause = streams[0].pause();
    let mut after = async |resource, name, pauses| {
        fixture.put(resource, name, json!({}));
        tokio::time::sleep(pause * pauses).await;
        in_order(&mut streams[0]).await
    };

    assert_eq!(after(resource::NODES, "a", 0).await, ["a"]);
    assert!(after(resource::NODES, "b", 2).await.is_empty());
    assert_eq!(after(resource::SERVICES, "s", 0).await, ["b", "s"]);
    assert_eq!(after(resource::NODES, "c", LONG_PAUSE_FACTOR).await, ["c"]);
}

#[test]
fn only_the_last_changed_keys_are_known() {
    let mut fixture = fixture();
    (0..=KEYS_KEPT).for_each(|n| fixture.put(resource::SERVICES, &n.to_string(), json!({})));
    let count = |since| fixture.senders.changed_since(since).1.map(|keys| keys.len());
    assert_eq!([None, Some(0), Some(1)].map(count), [None, None, Some(KEYS_KEPT)]);
}

#[tokio::test]
async fn a_node_that_is_too_slow_must_list_again() {
    let mut fixture = fixture();
    let mut slow = fixture.senders.subscribe("a");
    let count = OWN_BUFFERED + 1;
    (0..count).for_each(|number| fixture.bind(&number.to_string(), "a"));
    for _ in 0..OWN_BUFFERED {
        assert!(slow.next().await.is_ok());
    }
    assert!(slow.next().await.is_err());
    let mut again = fixture.senders.subscribe("a");
    fixture.bind("last", "a");
    assert_eq!(in_order(&mut again).await, ["last"]);
}

#[tokio::test(start_paused = true)]
async fn a_node_lags_by_the_changes_in_its_batches() {
    let mut fixture = fixture();
    let mut streams = many_streams(&fixture);
    for _ in 0..2 * BUFFERED {
        fixture.put(resource::ENDPOINT_SLICES, "busy", json!({"addressType": "IPv4"}));
    }
    assert!(streams[0].next().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_change_that_waited_for_streams_that_have_ended_is_dropped() {
    let mut fixture = fixture();
    let streams = many_streams(&fixture);
    (0..2).for_each(|_| fixture.put(resource::SERVICES, "s", json!({})));
    drop(streams);
    fixture.put(resource::SERVICES, "s", json!({}));

    let mut later = fixture.senders.subscribe("a");
    fixture.bind("pod", "a");
    tokio::time::sleep(PAUSE_MAX).await;
    assert_eq!(in_order(&mut later).await, ["pod"]);
}

#[tokio::test(start_paused = true)]
async fn nodes_hear_of_a_workload_only_if_traefik_becomes_ready() {
    let mut fixture = fixture();
    let mut changes = fixture.senders.subscribe("a");
    for image in ["nginx", "traefik"] {
        let pod = json!({"containers": [{"name": "proxy", "image": image}]});
        let spec = json!({"selector": {}, "template": {"spec": pod}});
        let body = json!({"spec": spec, "status": {"readyReplicas": 1}});
        fixture.put(resource::DEPLOYMENTS, image, body);
    }
    assert_eq!(received(&mut changes).await, ["traefik"]);
}
