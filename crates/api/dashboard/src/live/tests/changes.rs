//! The lists `changes` and `moves`, and how queries select and sort.

use serde_json::json;

use super::objects::{
    cart, condition, created, endpoints, ingress, lost_node, namespace, node, owned, pod,
    replica_set, service, stranded, with, with_conditions, without_image, workload,
};
use super::{Cluster, everything};
use crate::endpoint::Action;

fn changes(cluster: &Cluster) -> Vec<String> {
    cluster.show(json!({"list": "changes"}), &["name", "status", "user"])
}

#[test]
fn changes_are_the_recorded_ones_of_the_present_namespace() {
    let deployment = workload("Deployment", "cart", 0, 1);
    let sets =
        [3, 4].map(|revision| replica_set(&deployment, revision, &format!("cart:{revision}")));
    let mut cluster = Cluster::of(sets.into_iter().chain([deployment]));
    assert!(changes(&cluster).is_empty());
    let undo = cluster.show(json!({"list": "apps"}), &["undo/replicaSet", "undo/images/0"]);
    assert_eq!(undo, ["cart-3 | cart:3"]);

    for (name, what) in [("cart", "restarted"), ("gone", "deleted")] {
        cluster
            .record(30, json!({"kind": "Deployment", "name": name, "what": what, "user": "kim"}));
    }
    cluster.record(50, json!({"kind": "Node", "namespace": "", "name": "a", "what": "was lost"}));
    assert_eq!(
        changes(&cluster),
        ["gone | deleted | kim", "cart | restarted | kim", "a | was lost"]
    );
    let only_nodes = |action: &Action<'_>| action.resource == "nodes";
    assert_eq!(cluster.result(json!({"list": "changes"}), &only_nodes)["total"], 1);

    // Another team gets the namespace's name.
    cluster.delete(&namespace("shop"));
    cluster.put(created(namespace("shop"), 10));
    cluster.settle();
    assert_eq!(changes(&cluster), ["a | was lost"]);
}

#[test]
fn the_pods_of_a_lost_node_are_followed() {
    let objects = cart(1, 1, [pod("cart-a")]);
    let mut cluster =
        Cluster::of(objects.iter().cloned().chain([node("a"), created(node("b"), 50)]));
    let replacement = with(created(pod("cart-b"), 9), json!({"spec": {"nodeName": "b"}}));
    cluster.put(owned(replacement, &objects[1]));
    cluster.settle();
    cluster.put(lost_node("a", 10));
    cluster.put(owned(stranded("cart-a", 10), &objects[1]));
    cluster.settle();
    cluster.delete(&objects[2]);
    cluster
        .put(with_conditions(lost_node("a", 10), json!([condition("Ready", "True", "", "", 2)])));
    cluster.settle();
    let of_a = json!({"list": "moves", "of": {"kind": "Node", "name": "a"}});
    let fields = ["name", "status", "from", "to"];
    let expected = ["cart-b | moved from a to b | a | b"];
    assert_eq!(cluster.show(of_a.clone(), &fields), expected);
    // A tab that is opened afterwards has only the times.
    cluster.index = cluster.fresh_index();
    assert_eq!(cluster.show(of_a, &fields), ["cart-b | started on b when a was lost | a | b"]);
}

#[test]
fn queries_filter_sort_and_relate() {
    let at = |name, ip: &str| with(pod(name), json!({"status": {"podIP": ip}}));
    let pods = [at("cart-a", "10.0.0.10"), at("cart-b", "10.0.0.9"), without_image("cart-c")];
    let others = [
        service("s", "cart"),
        endpoints("s"),
        ingress("i", "cart.example", "s"),
        pod("bank/solo"),
        node("a"),
    ];
    let cluster = Cluster::of(cart(2, 3, pods).into_iter().chain(others));
    let app = json!({"kind": "Deployment", "namespace": "shop", "name": "cart"});
    let cases = [
        (json!({"list": "pods"}), "cart-c solo cart-a cart-b"),
        (json!({"list": "pods", "offset": 1, "limit": 2}), "solo cart-a"),
        (json!({"list": "pods", "offset": 9}), ""),
        (json!({"list": "pods", "sort": "ip"}), "cart-b cart-a solo cart-c"),
        (json!({"list": "pods", "sort": "ip", "descending": true}), "cart-a cart-b solo cart-c"),
        (json!({"list": "pods", "namespace": "bank"}), "solo"),
        (json!({"list": "pods", "filter": "REGISTRY cart"}), "cart-c"),
        (json!({"list": "pods", "state": "fine", "of": app}), "cart-a cart-b"),
        (json!({"list": "hosts", "of": app}), "i"),
        (json!({"list": "services", "of": app}), "s"),
        (json!({"list": "apps", "filter": "cart.example"}), "cart"),
        (json!({"list": "nodes", "namespace": "bank"}), "a"),
        (json!({"list": "search", "filter": "cart"}), "cart cart-c cart-a cart-b solo i"),
        (json!({"list": "search", "filter": "task 10.0.0.9"}), "cart-b"),
    ];
    for (query, expected) in cases {
        assert_eq!(cluster.show(query.clone(), &["name"]).join(" "), expected, "{query}");
    }
    let failing = cluster.result(json!({"list": "pods", "state": "failing"}), &everything);
    assert_eq!(json!([failing["total"], failing["counts"]]), json!([1, {"failing": 1, "fine": 3}]));
    let zones = cluster.show(json!({"list": "zones"}), &["cells", "cpu/requested", "cpu/capacity"]);
    assert_eq!(zones, [". | 2.0 | 4.0"]);
}
