//! Tests for what Kubernetes clients see of a node that does not respond, and when.

use pontoon_cache::{Key, Liveness};
use pontoon_model::conditions;
use pontoon_model::names::{
    LABEL_DOCKER_SERVICE, LABEL_HOSTNAME, TAINT_OUT_OF_SERVICE, TAINT_UNREACHABLE,
};
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource;
use serde_json::{Value, json};

use super::failover::set;
use super::services::{create_service, ready_endpoints};
use super::{SEEDS, deploy, deployment};
use crate::plan::Propagation;
use crate::rebalancing::movable_pods;
use crate::simulator::SimulatedWorld;

fn node_a() -> Key {
    Key::new(resource::NODES, None, "a")
}

fn database() -> Key {
    Key::new(resource::PODS, Some("default"), "db")
}

/// A cluster whose node `a` has the bare pod `db`.
fn with_database(seed: u64, labels: &Value, tolerations: &Value) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, 2);
    let containers = json!([{"name": "c", "image": "i"}]);
    let spec = json!({"nodeName": "a", "containers": containers, "tolerations": tolerations});
    let pod = json!({"metadata": {"name": "db", "labels": labels}, "spec": spec});
    world.create(resource::PODS, Some("default"), pod);
    world.settle(120);
    world
}

fn with_plain_database(seed: u64) -> SimulatedWorld {
    with_database(seed, &json!({}), &json!([]))
}

fn toleration(seconds: i64) -> Value {
    json!([{"key": TAINT_UNREACHABLE, "operator": "Exists", "tolerationSeconds": seconds}])
}

/// Whether Kubernetes clients see the object as ready.
fn looks_ready(world: &SimulatedWorld, key: &Key) -> bool {
    conditions::is_true(conditions::of_json(&world.api.objects[key]), "Ready")
}

/// Whether they see `a` as ready, as untainted, and `db` as ready.
fn appearance(world: &SimulatedWorld) -> [bool; 3] {
    let is_untainted = world.api.objects[&node_a()]["spec"]["taints"][0].is_null();
    [looks_ready(world, &node_a()), is_untainted, looks_ready(world, &database())]
}

#[test]
fn clients_see_an_outage_after_the_grace_period_under_any_leader() {
    let states = [Liveness::Lost, Liveness::DaemonDown];
    for (seed, liveness) in (0..SEEDS).flat_map(|seed| states.map(|state| (seed, state))) {
        let mut world = with_plain_database(seed);
        world.set_liveness("a", liveness);
        world.settle(30);
        assert!(world.cache.node("a").unwrap().is_recorded_down());
        assert_eq!(world.count_ready(), 0);
        world.change_leader();
        world.settle(19);
        assert_eq!(appearance(&world), [true; 3]);
        world.settle(1);
        assert_eq!(appearance(&world), [false; 3]);

        world.start_node("a");
        world.settle(0);
        assert_eq!((appearance(&world), world.count_ready()), ([true; 3], 1));
        assert!(world.cache.node("a").unwrap().is_ready());
    }
}

#[test]
fn traffic_and_stateless_pods_leave_at_once() {
    for seed in 0..SEEDS {
        let mut world = with_database(seed, &json!({"app": "web"}), &json!([]));
        create_service(&mut world);
        deploy(&mut world, "web", 4);
        assert_eq!(ready_endpoints(&world).len(), 5);
        world.stop_node("a");
        world.settle(3);
        assert_eq!(world.ready_by_node().into_iter().collect::<Vec<_>>(), [("b".into(), 4)]);
        assert_eq!((world.pods().len(), ready_endpoints(&world).len()), (5, 4));
        assert_eq!(appearance(&world), [true; 3]);
    }
}

#[test]
fn a_short_outage_only_delays_rebalancing() {
    for seed in 0..SEEDS {
        let mut world = with_plain_database(seed);
        let statuses = |world: &SimulatedWorld| {
            [node_a(), database()].map(|key| world.api.objects[&key]["status"].clone())
        };
        let (before, events) = (statuses(&world), world.api.events.len());
        world.stop_node("a");
        world.settle(45);
        world.start_node("a");
        world.settle(58);
        assert_eq!((statuses(&world), world.api.events.len()), (before, events));
        assert!(movable_pods(world.now, &world.cache).is_none());
        world.settle(4);
        assert!(movable_pods(world.now, &world.cache).is_some());
    }
}

#[test]
fn the_failover_delay_covers_all_pods() {
    for (delay, node_seconds) in [(20, 50), (90, 90)] {
        let mut world = with_plain_database(0);
        set(&mut world, "failover-delay", &format!("{delay}s"));
        let mut web = deployment("web", 1, "one");
        web["spec"]["template"]["spec"]["nodeSelector"] = json!({LABEL_HOSTNAME: "a"});
        world.create(resource::DEPLOYMENTS, Some("default"), web);
        world.settle(30);
        let web = world.api.pods().map(|(key, _)| key.clone()).find(|key| *key != database());
        let web = web.unwrap();

        world.stop_node("a");
        world.settle(delay - 1);
        assert!(looks_ready(&world, &web));
        world.settle(1);
        assert!(!looks_ready(&world, &web));
        assert_eq!(appearance(&world), [delay < node_seconds; 3]);
        world.settle(node_seconds - delay);
        assert_eq!(appearance(&world), [false; 3]);
    }
}

#[test]
fn a_toleration_does_not_evict_within_the_grace_period() {
    for (tolerated, evicted_after) in [(5, 50), (80, 80)] {
        let mut world = with_database(0, &json!({}), &toleration(tolerated));
        world.stop_node("a");
        world.settle(evicted_after - 1);
        assert_eq!(world.pods().len(), 1);
        world.settle(1);
        assert_eq!(world.pods().len(), 0);
    }
}

#[test]
fn a_stateless_pod_needs_a_grace_period_only_if_it_tolerates_all_of_it() {
    for (tolerations, has_grace_period) in
        [(json!([]), false), (toleration(10), false), (toleration(300), true)]
    {
        let mut world = SimulatedWorld::with_nodes(0, 1);
        let mut web = deployment("web", 1, "one");
        web["spec"]["template"]["spec"]["tolerations"] = tolerations;
        world.create(resource::DEPLOYMENTS, Some("default"), web);
        world.settle(30);
        world.stop_node("a");
        world.settle(0);
        assert_eq!(looks_ready(&world, &node_a()), has_grace_period);
    }
}

#[test]
fn docker_tasks_get_no_grace_period() {
    let mut world = with_database(0, &json!({LABEL_DOCKER_SERVICE: "db"}), &json!([]));
    world.stop_node("a");
    world.settle(0);
    assert_eq!(appearance(&world), [false; 3]);
    assert!(world.cache.node("a").unwrap().verdict().is_none());
}

#[test]
fn the_grace_period_ends_with_its_reason() {
    let endings: [fn(&mut SimulatedWorld); 3] = [
        |world| world.delete(&database(), Propagation::Background),
        |world| set(world, "node-monitor-grace-period", "5s"),
        |world| {
            let taint = json!({"key": TAINT_OUT_OF_SERVICE, "effect": "NoExecute"});
            world.patch(&node_a(), json!({"spec": {"taints": [taint]}}));
        },
    ];
    for end in endings {
        let mut world = with_plain_database(0);
        world.stop_node("a");
        world.settle(10);
        end(&mut world);
        world.settle(0);
        assert!(!looks_ready(&world, &node_a()));
    }
}
