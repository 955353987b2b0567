//! The states of nodes, their sums, and the pods that leave them.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_metrics::usage::Usage;
use serde_json::{Value, json};

use super::objects::{
    cart, condition, created, lost_node, node, owned, pod, with, with_conditions,
};
use super::{Cluster, everything, tab};
use crate::live::Managers;
use crate::live::samples::Samples;
use crate::live::window::Scene;

fn cordoned(name: &str) -> Value {
    with(node(name), json!({"spec": {"unschedulable": true}}))
}

#[test]
fn a_cordoned_node_is_drained_once_its_pods_have_moved() {
    let objects = cart(1, 1, [pod("cart-a")]);
    let mut cluster = Cluster::of(objects.iter().cloned().chain([cordoned("a"), node("b")]));
    let nodes = json!({"list": "nodes", "sort": "name"});
    let fields = ["status", "availability"];
    assert_eq!(
        cluster.show(nodes.clone(), &fields),
        ["Ready,Cordoned | Cordoned", "Ready | Active"]
    );

    cluster.delete(&objects[2]);
    let replacement = with(created(pod("cart-b"), 0), json!({"spec": {"nodeName": "b"}}));
    cluster.put(owned(replacement, &objects[1]));
    cluster.settle();
    assert_eq!(cluster.show(nodes, &fields)[0], "Ready,Drained | Drained");
    let moves = cluster.show(json!({"list": "moves"}), &["name", "status"]);
    assert_eq!(moves, ["cart-b | moved from a to b"]);

    let taints = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]);
    cluster.put(with(cordoned("a"), json!({"spec": {"taints": taints}})));
    cluster.settle();
    assert_eq!(cluster.show(json!({"list": "problems"}), &["status"]), ["Ready,OutOfService"]);
}

#[test]
fn a_recorded_move_is_in_the_timelines_of_its_app_and_both_nodes() {
    let mut cluster = Cluster::of([]);
    let entry = json!({"kind": "Deployment", "name": "cart", "what": "moved", "nodes": ["a", "b"]});
    cluster.record(30, entry);
    for (of, expected) in [
        (json!({"kind": "Deployment", "namespace": "shop", "name": "cart"}), 1),
        (json!({"kind": "Node", "name": "a"}), 1),
        (json!({"kind": "Node", "name": "b"}), 1),
        (json!({"kind": "Node", "name": "c"}), 0),
    ] {
        let result = cluster.result(json!({"list": "changes", "of": of}), &everything);
        assert_eq!(result["total"], expected, "{of}");
    }
}

#[test]
fn a_joining_node_is_no_problem_in_its_first_minute() {
    let new_node = |name, reason| {
        with_conditions(
            created(node(name), 10),
            json!([condition("Ready", "False", reason, "", 9)]),
        )
    };
    let mut cluster =
        Cluster::of([new_node("a", "NetworkNotReady"), new_node("b", "KernelTooOld")]);
    let problems = json!({"list": "problems", "sort": "name"});
    assert_eq!(cluster.show(problems.clone(), &["name"]), ["b"]);
    cluster.now += 60;
    cluster.settle();
    assert_eq!(cluster.show(problems, &["name"]), ["a", "b"]);
}

#[test]
fn a_full_cluster_is_full_without_its_dead_nodes() {
    let cluster = Cluster::of([node("a"), node("b"), lost_node("c", 10)]);
    let usage = Usage { at_ms: 0, window_ms: 0, cpu_nanocores: 4_040_000_000, memory_bytes: 0 };
    let nodes = BTreeMap::from(["a", "b", "c"].map(|name| (name.to_owned(), usage)));
    let samples = Samples { nodes: Arc::new(nodes), ..Samples::default() };

    let mut tab = tab(json!({"q": {"list": "nodes", "sort": "name"}}));
    let tables = &cluster.index.tables;
    let access = tab.access(&everything, tables);
    let managers = Managers::default();
    let scene = Scene { tables, access: &access, samples: &samples, managers: &managers };
    let line = json!(tab.update(scene, cluster.now));
    assert_eq!(line["cluster"]["cpu"], json!({"capacity": 8.0, "requested": 0.0, "used": 8.0}));
    let used = super::show(&line["results"]["q"], &["name", "cpu/used"]);
    assert_eq!(used, ["a | 4.0", "b | 4.0", "c"]);
}
