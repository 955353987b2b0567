//! Bad paths between nodes, and the sites behind them.

use pontoon_cache::Key;
use pontoon_index::host_errors::{Counters, Errors};
use pontoon_model::names::{ANNOTATION_OWN_LABELS, ANNOTATION_PATH_REPORT};
use pontoon_model::node_paths::CURRENT_MARK;
use pontoon_model::resource::INGRESSES;
use serde_json::{Value, json};

use super::Cluster;
use super::objects::{endpoints, ingress, lost_node, node, service, with};

/// The node `b`, which gets no packets of `a`.
fn reporter(own_labels: &str) -> Value {
    let path = json!({
        "fault": "cut", "port": 4789, "isEncrypted": false, "hearsPeer": false,
        "firewall": "admits",
    });
    let report = json!({"paths": {"a": path}}).to_string();
    let annotations = json!({ANNOTATION_OWN_LABELS: own_labels, ANNOTATION_PATH_REPORT: report});
    with(node("b"), json!({"metadata": {"annotations": annotations}}))
}

fn problems_after(cluster: &mut Cluster, object: Value) -> Vec<String> {
    cluster.put(object);
    cluster.settle();
    cluster.show(json!({"list": "problems", "sort": "name"}), &["name", "verdict"])
}

#[test]
fn a_report_counts_while_it_is_current_and_both_nodes_are_ready() {
    let cluster = &mut Cluster::of([node("a"), node("b")]);
    assert_eq!(problems_after(cluster, reporter(CURRENT_MARK)), ["b | Pods cut off"]);
    assert_eq!(problems_after(cluster, lost_node("a", 5)), ["a | Not responding"]);
    assert_eq!(problems_after(cluster, node("a")), ["b | Pods cut off"]);
    assert!(problems_after(cluster, reporter("")).is_empty(), "an older manager has written it");
}

#[test]
fn the_errors_of_a_site_behind_a_cut_do_not_blame_its_app() {
    let pod_on = |node: &str| {
        let pod = json!({"name": "cart", "uid": "cart"});
        let mut endpoints = endpoints("cart");
        endpoints["subsets"][0]["addresses"][0] =
            json!({"ip": "10.244.0.2", "nodeName": node, "targetRef": pod});
        endpoints
    };
    let fail_until = |cluster: &mut Cluster, seconds: i64| {
        let site = (Key::new(INGRESSES, Some("shop"), "site"), "cart.example".to_owned());
        let errors = Errors { percent: 100, since: 0, last: cluster.now + seconds };
        cluster
            .index
            .note_counters(&Counters { errors: [(site, errors)].into(), is_complete: true });
    };

    let site = [ingress("site", "cart.example", "cart"), service("cart", "cart")];
    let nodes = [reporter(CURRENT_MARK), node("a"), node("c")];
    let cluster = &mut Cluster::of(site.into_iter().chain(nodes));
    fail_until(cluster, 0);
    assert_eq!(problems_after(cluster, pod_on("c")), ["b | Pods cut off", "site | Server errors"]);
    assert_eq!(problems_after(cluster, pod_on("b")), ["b | Pods cut off", "site | Pods cut off"]);
    assert!(problems_after(cluster, node("b")).is_empty(), "the errors end with the cut");

    fail_until(cluster, 30);
    assert_eq!(problems_after(cluster, node("a")), ["site | Server errors"]);
}
