//! Tests for what happens to the pods of a node that does not respond, and when it returns.

use std::collections::BTreeSet;

use pontoon_cache::{Key, Liveness};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_RESTART, ANNOTATION_WAIT_FOR_NODE, NAMESPACE_SYSTEM,
    TAINT_DRAINED, TAINT_OUT_OF_SERVICE,
};
use pontoon_model::pod_state::{PodConditionType, PodExt};
use pontoon_model::resource;
use pontoon_model::settings::ANNOTATION_PREFIX;
use serde_json::{Value, json};

use super::services::{create_service, ready_endpoints};
use super::{SEEDS, deploy, deployment_key, image_patch, swarm};
use crate::rebalancing::movable_pods;
use crate::simulator::SimulatedWorld;

/// Changes a setting of the cluster.
pub(super) fn set(world: &mut SimulatedWorld, name: &str, value: &str) {
    let key = Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM);
    if !world.api.objects.contains_key(&key) {
        world.create(resource::NAMESPACES, None, json!({"metadata": {"name": NAMESPACE_SYSTEM}}));
    }
    let annotations = json!({format!("{ANNOTATION_PREFIX}{name}"): value});
    world.patch(&key, json!({"metadata": {"annotations": annotations}}));
    world.settle(0);
}

fn pod_names(world: &SimulatedWorld) -> BTreeSet<String> {
    world.api.pods().map(|(key, _)| key.name.clone()).collect()
}

/// The node of the only pod.
fn only_node(world: &SimulatedWorld) -> String {
    let pods = world.pods();
    let [pod] = &pods[..] else { panic!("not one pod: {:?}", pod_names(world)) };
    pod.node_name().unwrap().to_owned()
}

fn node_key(name: &str) -> Key {
    Key::new(resource::NODES, None, name)
}

/// A cluster with a Docker service whose only task has this volume.
fn with_task(seed: u64, volume: &Value) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, 3);
    let mut service = swarm::service(1, &json!({}));
    service["spec"]["template"]["metadata"]["annotations"] = json!({
        ANNOTATION_RESTART: r#"{"condition": "any"}"#,
        ANNOTATION_CONTAINER: json!({"volumes": {"mount-0": volume}}).to_string(),
    });
    world.create(resource::DEPLOYMENTS, Some("default"), service);
    world.settle(30);
    world
}

#[test]
fn bare_pods_and_pods_of_jobs_outlast_the_grace_period_only_with_their_node() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
        let labels = json!({"job": "work"});
        let template = json!({"metadata": {"labels": labels}, "spec": spec});
        let job = json!({"selector": {"matchLabels": labels}, "template": template});
        let named = |name: &str, spec: &Value| json!({"metadata": {"name": name}, "spec": spec});
        world.create(resource::PODS, Some("default"), named("bare", &spec));
        world.create(resource::JOBS, Some("default"), named("work", &job));
        world.settle(10);
        world.add_node("b");
        let before = pod_names(&world);
        assert_eq!(before.len(), 2);
        world.stop_node("a");
        world.settle(295);
        world.start_node("a");
        world.settle(600);
        assert_eq!((pod_names(&world), world.count_ready()), (before.clone(), 2));

        world.stop_node("a");
        world.settle(60);
        assert_eq!(pod_names(&world), before);
        set(&mut world, "failover-grace-period", "1m");
        world.settle(60);
        assert_eq!(only_node(&world), "b", "the Job has started again");
    }
}

#[test]
fn a_task_waits_for_the_node_with_its_volume() {
    for seed in 0..SEEDS {
        let mut world = with_task(seed, &json!({"name": "data"}));
        let (node, before) = (only_node(&world), pod_names(&world));
        world.stop_node(&node);
        world.end_lease(&node);
        world.settle(3_600);
        assert_eq!(pod_names(&world), before);
        let message = world.pods()[0].condition(PodConditionType::Ready).unwrap().message.clone();
        let expected = format!("waiting for node {node}, which has the volume data;");
        assert!(message.unwrap().starts_with(&expected));
        if seed % 2 == 1 {
            world.patch(&deployment_key("web"), image_patch("two"));
            world.settle(60);
            assert_eq!(pod_names(&world), before, "an update waits, too");
        }

        let taints = |key: &str| json!({"spec": {"unschedulable": true, "taints": [{"key": key, "effect": "NoExecute"}]}});
        let label = json!({"metadata": {"annotations": {ANNOTATION_WAIT_FOR_NODE: "false"}}});
        if seed % 3 == 0 {
            world.patch(&node_key(&node), taints(TAINT_OUT_OF_SERVICE));
            world.settle(60);
            assert_eq!(world.count_ready(), 0, "seed {seed}");
        }
        if seed / 2 % 2 == 1 {
            world.patch(&node_key(&node), taints(TAINT_DRAINED));
            world.settle(60);
            assert_eq!(world.count_ready(), 0, "seed {seed}");
        }
        world.patch(&deployment_key("web"), label);
        world.settle(60);
        assert_ne!(only_node(&world), node, "seed {seed}");
    }
}

#[test]
fn the_next_task_of_a_slot_starts_on_the_node_with_its_volume() {
    for seed in 0..SEEDS {
        let mut world = with_task(seed, &json!({"name": "data"}));
        let (node, before) = (only_node(&world), pod_names(&world));
        world.stop_node(&node);
        world.settle(10);
        match seed % 2 {
            0 => world.patch(&deployment_key("web"), image_patch("two")),
            _ => world.delete(&Key::of_pod(&world.pods()[0]), crate::Propagation::Background),
        }
        world.settle(600);
        assert_eq!(world.count_ready(), 0, "seed {seed}");
        world.start_node(&node);
        world.settle(120);
        assert_eq!((only_node(&world), world.count_ready()), (node.clone(), 1), "seed {seed}");
        assert_ne!(pod_names(&world), before);
        world.patch(&deployment_key("web"), image_patch("three"));
        world.settle(120);
        assert_eq!(only_node(&world), node, "seed {seed}");
    }
}

#[test]
fn a_task_waits_until_its_removed_node_has_joined_again() {
    for seed in 0..SEEDS {
        let mut world = with_task(seed, &json!({"name": "data"}));
        let (node, before) = (only_node(&world), pod_names(&world));
        world.stop_node(&node);
        world.delete(&node_key(&node), crate::Propagation::Background);
        world.settle(3_600);
        assert_eq!((pod_names(&world), world.count_ready()), (before.clone(), 0));
        world.add_node(&node);
        world.settle(30);
        assert_eq!((pod_names(&world), world.count_ready()), (before, 1));
    }
}

#[test]
fn tasks_whose_volumes_are_anonymous_or_remote_move() {
    let nfs = json!({"name": "data", "options": {"type": "nfs", "device": ":/data"}});
    for (seed, volume) in (0..SEEDS).zip([json!({}), nfs].iter().cycle()) {
        let mut world = with_task(seed, volume);
        let node = only_node(&world);
        world.stop_node(&node);
        world.settle(10);
        assert_ne!(only_node(&world), node);
    }
}

#[test]
fn a_node_that_returns_keeps_the_pods_that_were_not_replaced() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 2);
        deploy(&mut world, "web", 4);
        let before = pod_names(&world);
        world.patch(&node_key("b"), json!({"spec": {"unschedulable": true}}));
        world.settle(1);
        world.stop_node("a");
        world.settle(60);
        assert_eq!(world.pods().len(), 6, "two replacements wait for a node");
        world.start_node("a");
        world.settle(60);
        assert_eq!((pod_names(&world), world.count_ready()), (before, 4));
    }
}

#[test]
fn the_last_endpoint_stays_until_its_pod_has_certainly_stopped() {
    let states = [Liveness::Lost, Liveness::DaemonDown, Liveness::AgentSilent];
    for (seed, liveness) in (0..SEEDS).zip(states.into_iter().cycle()) {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        create_service(&mut world);
        deploy(&mut world, "web", 1);
        let before = ready_endpoints(&world);
        world.set_liveness("a", liveness);
        world.settle(120);
        assert_eq!((before.len(), ready_endpoints(&world)), (1, before));
        let taint = json!({"key": TAINT_OUT_OF_SERVICE, "effect": "NoExecute"});
        world.patch(&node_key("a"), json!({"spec": {"taints": [taint]}}));
        world.settle(1);
        assert_eq!(ready_endpoints(&world), BTreeSet::new());
    }
}

#[test]
fn rebalancing_waits_twice_as_long_after_each_outage() {
    let mut world = SimulatedWorld::with_nodes(0, 2);
    let waits = |world: &SimulatedWorld| movable_pods(world.now, &world.cache).is_none();
    for (calm_before, seconds) in [(0, 60), (0, 120), (0, 240), (6 * 3_600, 60)] {
        world.settle(calm_before);
        world.stop_node("b");
        world.settle(3);
        world.start_node("b");
        world.settle(seconds - 2);
        assert!(waits(&world), "{seconds}");
        world.settle(4);
        assert!(!waits(&world), "{seconds}");
    }
}
