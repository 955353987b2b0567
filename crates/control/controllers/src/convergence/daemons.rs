//! Tests for DaemonSets. `SimulatedWorld::with_nodes(seed, 3)` is a simulated cluster with the
//! nodes `a`, `b` and `c`, and `settle(30)` runs it for 30 seconds.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Key;
use pontoon_model::pod_state::PodExt;
use pontoon_model::{names, resource};
use serde_json::{Value, json};

use super::{SEEDS, image_patch};
use crate::simulator::SimulatedWorld;

fn daemon_set(strategy: Value) -> Value {
    json!({
        "metadata": {"name": "log"},
        "spec": {
            "selector": {"matchLabels": {"app": "log"}},
            "updateStrategy": strategy,
            "template": {"metadata": {"labels": {"app": "log"}},
                         "spec": {"containers": [{"name": "c", "image": "one"}]}},
        },
    })
}

fn daemon_set_key() -> Key {
    Key::new(resource::DAEMON_SETS, Some("default"), "log")
}

/// The update strategy of a DaemonSet without `updateStrategy`.
const DEFAULT_STRATEGY: Value = Value::Null;

/// A cluster in which the DaemonSet has started on all nodes.
fn start(seed: u64, nodes: usize, strategy: Value) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, nodes);
    world.create(resource::DAEMON_SETS, Some("default"), daemon_set(strategy));
    world.settle(30);
    world
}

/// The image of the pod on each node.
fn images(world: &SimulatedWorld) -> BTreeMap<String, String> {
    let pods = world.pods();
    let node_and_image = |p: &Pod| {
        let image = p.spec.as_ref().unwrap().containers[0].image.clone().unwrap();
        (p.node_name().unwrap_or_default().to_owned(), image)
    };
    pods.iter().map(node_and_image).collect()
}

#[test]
fn new_nodes_get_a_daemon_pod() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 3, DEFAULT_STRATEGY);
        assert_eq!(world.ready_by_node().into_values().collect::<Vec<_>>(), [1, 1, 1]);
        world.add_node("z");
        world.settle(30);
        assert_eq!(world.ready_by_node()["z"], 1);
        assert_eq!(world.api.created["pods"], 4);
        let status = &world.api.objects[&daemon_set_key()]["status"];
        assert_eq!(
            (&status["desiredNumberScheduled"], &status["numberReady"]),
            (&json!(4), &json!(4))
        );
        let z = Key::new(resource::NODES, None, "z");
        world.delete(&z, crate::Propagation::Background);
        world.settle(30);
        assert_eq!(world.pods().len(), 3, "the pod of the deleted node is deleted");
    }
}

#[test]
fn daemon_pods_stay_on_cordoned_and_lost_nodes_but_follow_the_node_selector() {
    let mut world = start(5, 3, DEFAULT_STRATEGY);
    let node = |name: &str| Key::new(resource::NODES, None, name);
    // `a` is cordoned, and `b` is lost.
    world.patch(&node("a"), json!({"spec": {"unschedulable": true}}));
    world.stop_node("b");
    world.settle(600);
    assert_eq!(world.pods().len(), 3);
    world.start_node("b");
    // No node has the label that the pods require now.
    world.patch(
        &daemon_set_key(),
        json!({"spec": {"template": {"spec": {"nodeSelector": {"disk": "ssd"}}}}}),
    );
    world.settle(60);
    assert_eq!(world.pods().len(), 0);
    world.patch(&node("c"), json!({"metadata": {"labels": {"disk": "ssd"}}}));
    world.settle(60);
    assert_eq!(world.ready_by_node().keys().collect::<Vec<_>>(), ["c"]);
}

#[test]
fn a_daemon_update_respects_max_unavailable() {
    for seed in 0..SEEDS {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 2}});
        let mut world = start(seed, 5, strategy);
        world.invariant = Some(Box::new(|w| assert!(w.ready_by_node().len() >= 3)));
        world.patch(&daemon_set_key(), image_patch("two"));
        world.settle(60);
        assert!(images(&world).values().all(|i| i == "two"));
        assert_eq!(world.ready_by_node().len(), 5);
    }
}

#[test]
fn a_daemon_update_with_surge_keeps_every_node_available() {
    for seed in 0..SEEDS {
        let rolling = json!({"maxSurge": 1, "maxUnavailable": 0});
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
        let mut world = start(seed, 4, strategy);
        world.invariant = Some(Box::new(|w| assert_eq!(w.ready_by_node().len(), 4)));
        world.patch(&daemon_set_key(), image_patch("two"));
        world.settle(60);
        assert!(images(&world).values().all(|i| i == "two"));
        assert_eq!(world.pods().len(), 4);
    }
}

#[test]
fn tainted_nodes_do_not_block_a_daemon_update() {
    for rolling in [json!({"maxUnavailable": 1}), json!({"maxSurge": 1, "maxUnavailable": 0})] {
        let mut world = SimulatedWorld::with_nodes(1, 4);
        let node = |name: &str| Key::new(resource::NODES, None, name);
        let taint = json!({"spec": {"taints": [{"key": "dedicated", "effect": "NoSchedule"}]}});
        // `a` never gets a pod.
        world.patch(&node("a"), taint.clone());
        world.settle(10);
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling});
        world.create(resource::DAEMON_SETS, Some("default"), daemon_set(strategy));
        world.settle(30);
        // `b` has a pod, but gets no new one.
        world.patch(&node("b"), taint);
        world.settle(10);
        world.patch(&daemon_set_key(), image_patch("two"));
        world.settle(60);
        let image_by_node = images(&world);
        assert!(!image_by_node.contains_key("a") && !image_by_node.contains_key("b"));
        assert_eq!((image_by_node["c"].as_str(), image_by_node["d"].as_str()), ("two", "two"));
    }
}

#[test]
fn on_delete_replaces_only_deleted_pods() {
    let mut world = start(1, 2, json!({"type": "OnDelete"}));
    world.patch(&daemon_set_key(), image_patch("two"));
    world.settle(60);
    assert!(images(&world).values().all(|i| i == "one"));
    let pod = world.api.pods().next().unwrap().0.clone();
    world.delete(&pod, crate::Propagation::Background);
    world.settle(60);
    assert_eq!(images(&world).values().filter(|i| *i == "two").count(), 1);
}

/// The image of each ControllerRevision, by revision number.
fn revisions(world: &SimulatedWorld) -> BTreeMap<i64, String> {
    let objects = world.api.objects.iter();
    let all = objects.filter(|(key, _)| key.is(resource::CONTROLLER_REVISIONS));
    let image_of = |revision: &Value| {
        let template = &revision["data"]["spec"]["template"];
        // `kubectl rollout undo` applies the data as a strategic merge patch, which must not merge
        // the two templates.
        assert_eq!(template["$patch"], "replace");
        let annotations = &revision["metadata"]["annotations"];
        assert!(annotations["deprecated.daemonset.template.generation"].is_string());
        template["spec"]["containers"][0]["image"].as_str().unwrap().to_owned()
    };
    all.map(|(_, revision)| (revision["revision"].as_i64().unwrap(), image_of(revision))).collect()
}

/// The revisions with these numbers and images, for comparison with [`revisions`].
fn expected_revisions<const N: usize>(expected: [(i64, &str); N]) -> BTreeMap<i64, String> {
    expected.into_iter().map(|(number, image)| (number, image.to_owned())).collect()
}

#[test]
fn daemon_revisions_are_numbered_limited_and_garbage_collected() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 2, DEFAULT_STRATEGY);
        world.patch(&daemon_set_key(), json!({"spec": {"revisionHistoryLimit": 2}}));
        for image in ["two", "three"] {
            world.patch(&daemon_set_key(), image_patch(image));
            world.settle(60);
        }
        assert_eq!(revisions(&world), expected_revisions([(1, "one"), (2, "two"), (3, "three")]));
        // A rollback renumbers the old revision and creates none.
        world.patch(&daemon_set_key(), image_patch("one"));
        world.settle(60);
        assert_eq!(revisions(&world), expected_revisions([(2, "two"), (3, "three"), (4, "one")]));
        assert!(images(&world).values().all(|i| i == "one"));
        // A fourth revision exceeds the limit of two old ones.
        world.patch(&daemon_set_key(), image_patch("four"));
        world.settle(60);
        assert_eq!(revisions(&world), expected_revisions([(3, "three"), (4, "one"), (5, "four")]));
        world.delete(&daemon_set_key(), crate::Propagation::Background);
        world.settle(60);
        assert_eq!(revisions(&world), expected_revisions([]));
    }
}

#[test]
fn a_revision_name_collision_is_resolved() {
    // The name contains the hash of the template, which is the same in each cluster. A first
    // cluster shows it, and in a second one the name is taken.
    let first_world = start(1, 1, DEFAULT_STRATEGY);
    let revision_key =
        first_world.api.objects.keys().find(|k| k.is(resource::CONTROLLER_REVISIONS)).cloned();
    let name = revision_key.unwrap().name;
    let mut world = SimulatedWorld::with_nodes(1, 1);
    let users_revision = json!({"metadata": {"name": name}, "data": {}, "revision": 1});
    world.create(resource::CONTROLLER_REVISIONS, Some("default"), users_revision);
    world.create(resource::DAEMON_SETS, Some("default"), daemon_set(DEFAULT_STRATEGY));
    world.settle(30);
    assert_eq!(world.ready_by_node().len(), 1);
    let all = world.api.objects.keys().filter(|k| k.is(resource::CONTROLLER_REVISIONS));
    assert_eq!(all.count(), 2);
    assert_eq!(world.api.objects[&daemon_set_key()]["status"]["collisionCount"], 1);
}

#[test]
fn a_revision_with_pods_is_kept() {
    // With this strategy the pod of the image `one` stays.
    let mut world = start(1, 1, json!({"type": "OnDelete"}));
    world.patch(&daemon_set_key(), json!({"spec": {"revisionHistoryLimit": 0}}));
    for image in ["two", "three"] {
        world.patch(&daemon_set_key(), image_patch(image));
        world.settle(60);
    }
    assert_eq!(revisions(&world), expected_revisions([(1, "one"), (3, "three")]));
}

#[test]
fn a_drained_node_has_no_daemon_pod_until_it_is_schedulable_again() {
    let mut world = start(1, 2, DEFAULT_STRATEGY);
    let node = Key::new(resource::NODES, None, "a");
    let nodes = |world: &SimulatedWorld| world.ready_by_node().into_keys().collect::<Vec<_>>();
    let taint = json!([{"key": names::TAINT_DRAINED, "effect": "NoExecute"}]);
    world.patch(&node, json!({"spec": {"unschedulable": true, "taints": taint}}));
    world.settle(30);
    assert_eq!(nodes(&world), ["b"]);
    // As with `kubectl uncordon`.
    world.patch(&node, json!({"spec": {"unschedulable": null}}));
    world.settle(30);
    assert_eq!(nodes(&world), ["a", "b"]);
    assert_eq!(world.api.objects[&node]["spec"]["taints"], json!([]));
}
