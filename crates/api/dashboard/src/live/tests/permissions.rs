//! A user gets nothing of objects that they may not list.

use pontoon_metrics::usage::Subject;
use serde_json::{Value, json};

use super::objects::{
    bound_claim, cart, certificate, created, endpoints, ingress, lost_node, object, pod,
    replica_set, service, unready, unschedulable, using_claim, warning, with_tls, without_image,
    workload,
};
use super::{Cluster, everything, show, tab};
use crate::endpoint::{Action, Permissions};
use crate::live::history;

const LISTS: [&str; 12] = [
    "problems", "changes", "moves", "apps", "pods", "nodes", "zones", "volumes", "hosts",
    "services", "networks", "configs",
];

fn cluster() -> Cluster {
    let probed = using_claim(unready("cart-a"));
    let deployment = workload("Deployment", "cart", 0, 1);
    let others = [
        warning(&probed, "Unhealthy", "Readiness probe failed: only-in-event"),
        created(replica_set(&deployment, 0, "only-in-revision"), 20_000),
        lost_node("only-in-node", 5),
        service("s", "cart"),
        endpoints("s"),
        with_tls(ingress("i", "cart.example", "s")),
        created(ingress("bank/rival", "cart.example", "s"), 5),
        certificate(3),
        object("Secret", "only-in-secret", json!({"data": {"password": "bmV2ZXI="}})),
        created(without_image("bank/only-in-bank"), 200),
        unschedulable("big", ""),
    ];
    Cluster::of(cart(0, 1, [probed]).into_iter().chain(others).chain(bound_claim("only-in-volume")))
}

/// All lists and the sums, and the number of rows that a search finds.
fn all(cluster: &Cluster, permissions: &dyn Permissions, word: &str) -> (String, u64) {
    let queries = Value::from_iter(LISTS.map(|list| (list, json!({"list": list}))));
    let found =
        cluster.result(json!({"list": "search", "filter": word}), permissions)["total"].as_u64();
    (cluster.line(&mut tab(queries), permissions).to_string(), found.unwrap())
}

#[test]
fn nothing_shows_that_was_read_from_a_forbidden_resource() {
    let cluster = cluster();
    let cases = [
        ("events", "only-in-event"),
        ("pods", "only-in-event"),
        ("pods", "cart-a"),
        ("replicasets", "only-in-revision"),
        ("nodes", "only-in-node"),
        ("persistentvolumes", "only-in-volume"),
        ("secrets", "only-in-secret"),
        ("secrets", "certificate expires"),
        ("secrets", "self-signed"),
        ("ingresses", "cart.example"),
        ("services", "10.96.0.5"),
    ];
    for (forbidden, mark) in cases {
        assert!(all(&cluster, &everything, mark).0.contains(mark), "{mark}");
        let (lists, found) =
            all(&cluster, &|action: &Action<'_>| action.resource != forbidden, mark);
        assert!(!lists.contains(mark) && found == 0, "{forbidden}: {found} {lists}");
    }
    assert!(all(&cluster, &everything, "only-in-event").1 > 0);
    let (lists, found) = all(&cluster, &everything, "bmV2ZXI=");
    assert!(lists.contains("password") && !lists.contains("bmV2ZXI") && found == 0);
}

#[test]
fn permissions_are_by_namespace_and_checked_for_each_line() {
    let (cluster, in_shop) = (cluster(), |action: &Action<'_>| action.namespace == "shop");
    assert!(all(&cluster, &everything, "").0.contains("bank"));
    assert!(!all(&cluster, &in_shop, "").0.contains("bank"));
    let error = |query| cluster.result(query, &in_shop)["error"].take();
    assert_eq!(
        error(json!({"list": "pods", "namespace": "bank"})),
        "You may not list pods in the namespace bank"
    );
    let big = json!({"kind": "Pod", "namespace": "shop", "name": "big"});
    assert_eq!(error(json!({"list": "fit", "of": big})), "You may not list nodes");

    let mut open = tab(json!({"q": {"list": "pods", "sort": "name"}}));
    let line = cluster.line(&mut open, &everything);
    assert_eq!(show(&line["results"]["q"], &["name"]), ["big", "cart-a", "only-in-bank"]);
    let line = cluster.line(&mut open, &in_shop);
    assert_eq!(line["results"]["q"]["ids"].as_array().unwrap().len(), 2);
    let sums = &line["cluster"];
    assert_eq!(
        json!([sums["namespaces"], sums["pods"]["total"], sums["nodes"]]),
        json!([["shop"], 2, null])
    );
    assert_eq!(sums["stackNamespaces"], json!(["shop"]));
}

#[test]
fn a_forbidden_namespace_is_refused_whether_or_not_it_exists() {
    let cluster = cluster();
    let own = |action: &Action<'_>| action.namespace == "shop" || action.resource == "nodes";
    let lists = LISTS.into_iter().filter(|list| !["nodes", "zones"].contains(list));
    for list in lists.chain(["stacks", "search"]) {
        let queries = |namespace: &str| {
            let of = json!({"kind": "Pod", "namespace": namespace, "name": "only-in-bank"});
            [json!({"list": list, "namespace": namespace}), json!({"list": list, "of": of})]
        };
        for (existing, missing) in queries("bank").into_iter().zip(queries("nowhere")) {
            let refusal = cluster.result(existing, &own).to_string();
            assert!(refusal.contains("You may not list"), "{list}: {refusal}");
            let other = cluster.result(missing, &own).to_string();
            assert_eq!(refusal.replace("bank", "nowhere"), other);
        }
        for query in queries("shop") {
            assert_eq!(cluster.result(query, &own)["error"], Value::Null, "{list}");
        }
    }
}

#[test]
fn fit_shows_what_others_request_only_with_the_right_to_list_all_pods() {
    let cluster =
        Cluster::of([super::objects::node("a"), pod("bank/other"), unschedulable("p", "")]);
    let query = json!({"list": "fit", "of": {"kind": "Pod", "namespace": "shop", "name": "p"}});
    let own = |action: &Action<'_>| action.namespace == "shop" || action.resource == "nodes";
    let fields = ["cause", "fitsIf", "cpu/requested"];
    assert_eq!(show(&cluster.result(query.clone(), &own), &fields), ["Insufficient cpu | 0.0"]);
    assert!(cluster.show(query, &fields)[0].ends_with("3.5 CPU | 0.5"));
}

#[test]
fn a_history_needs_the_right_to_list_its_subject() {
    let cluster = cluster();
    let subject = |namespace: &'static str, query: &str| {
        let permissions =
            move |action: &Action<'_>| namespace.is_empty() || action.namespace == namespace;
        history::subject(&cluster.view.read(), &permissions, query).map_err(|status| status.code)
    };
    let (node, uid) = ("a".to_owned(), "Pod-shop-cart-a".to_owned());
    let cases = [
        ("", "", Ok(Subject::Cluster)),
        ("shop", "", Err(403)),
        ("", "node=only-in-node", Ok(Subject::Node("only-in-node".to_owned()))),
        ("shop", "node=only-in-node", Err(403)),
        ("shop", "namespace=shop&pod=cart-a", Ok(Subject::Pod { node, uid, container: None })),
        ("bank", "namespace=shop&pod=cart-a", Err(403)),
        ("bank", "namespace=shop&pod=none", Err(403)),
        ("shop", "namespace=shop&pod=none", Err(404)),
        ("shop", "namespace=shop&host=cart.example", Ok(Subject::Host("cart.example".to_owned()))),
        ("bank", "namespace=bank&host=cart.example", Err(404)),
        ("shop", "namespace=shop&host=*", Err(403)),
        ("", "namespace=&pod=cart-a", Err(400)),
        ("", "nod=a", Err(400)),
    ];
    for (namespace, query, expected) in cases {
        assert_eq!(subject(namespace, query), expected, "{namespace}: {query}");
    }
}
