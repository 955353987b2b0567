//! Custom kinds and their objects.

use std::sync::LazyLock;

use pontoon_model::object::Object;
use pontoon_model::resource::{CustomNames, CustomResources, ResourceRegistry};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use super::objects::{ago, condition, object, with};
use super::{Client, Cluster, everything, show, tab};
use crate::endpoint::Action;
use crate::live::kinds::FOUND_MAX;

const WIDGET: &str = "Widget.example.com";

static REGISTRY: LazyLock<ResourceRegistry> = LazyLock::new(|| {
    let kinds = [("Widget", "widgets"), ("Gadget", "gadgets")].map(|(kind, plural)| {
        let names = CustomNames::new("example.com", kind, plural, &["v1"]);
        CustomResources::default().intern(&names).unwrap()
    });
    ResourceRegistry::with_custom(&kinds)
});

fn definition(kind: &str, columns: Value) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let names = json!({"plural": plural, "kind": kind, "shortNames": ["wd"]});
    let served = json!({"name": "v1", "served": true, "storage": false,
        "subresources": {"status": {}}, "additionalPrinterColumns": columns});
    let versions = json!([{"name": "v1beta1", "served": true, "storage": true}, served]);
    let rest = json!({
        "spec": {"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
    });
    object("CustomResourceDefinition", &format!("{plural}.example.com"), rest)
}

fn column(name: &str, kind: &str, path: &str) -> Value {
    json!({"name": name, "type": kind, "jsonPath": path})
}

fn widgets() -> Value {
    json!({"list": "custom", "of": {"kind": "Kind", "name": WIDGET}})
}

impl Cluster {
    /// Writes a custom object, or with null deletes it. The name has its namespace.
    fn put_custom(&mut self, kind: &str, name: &str, rest: Value) {
        let resource = REGISTRY.stored_of_kind("example.com/v1", kind).unwrap();
        self.view.change(|cache| cache.set_registry(REGISTRY.clone()).pop());
        let (namespace, name) = name.split_once('/').unwrap();
        let uid = format!("{kind}-{namespace}-{name}");
        let meta = json!({"name": name, "namespace": namespace, "uid": uid, "generation": 2});
        let head = json!({"apiVersion": "example.com/v1beta1", "kind": kind, "metadata": meta});
        self.revision += 1;
        let object = Some(rest).filter(|rest| !rest.is_null());
        let object =
            object.map(|rest| Object::from_value(resource, with(head, rest), self.revision));
        let object = object.map(Result::unwrap);
        self.view.change(|cache| cache.apply(resource, Some(namespace), name, object).unwrap());
        self.settle();
    }
}

#[test]
fn conditions_give_the_state_and_the_cause() {
    let is = |kind: &str, status: &str| condition(kind, status, "Why", "It is so.", 5);
    let seen = |at: i64| with(is("Ready", "True"), json!({"observedGeneration": at}));
    let all = |conditions: &[Value]| json!({"conditions": conditions});
    let edge = json!({"parentRef": {"name": "edge"}});
    let at_edge = |conditions: &[Value]| json!({"parents": [with(all(conditions), edge.clone())]});
    let mut cluster = Cluster::of([definition("Widget", json!([]))]);
    for (status, expected) in [
        (all(&[is("Issuing", "False"), seen(2)]), "fine | Ready"),
        (
            all(&[seen(1)]),
            "pending | Outdated | The operator for this resource has not applied \
             the latest change yet",
        ),
        (all(&[is("Ready", "False")]), "failing | Not ready | Why: it is so"),
        (all(&[is("Available", "Unknown")]), "pending | Not available | Why: it is so"),
        (all(&[is("Synced", "False"), is("Ready", "True"), is("Failed", "False")]), "fine | Ready"),
        (all(&[is("Ready", "False"), is("Denied", "True")]), "failing | Denied | Why: it is so"),
        (all(&[is("Ready", "True"), is("Degraded", "True")]), "warning | Degraded | Why: it is so"),
        (all(&[json!({"type": "SyncError"})]), "failing | SyncError | SyncError"),
        (
            at_edge(&[is("Accepted", "True"), is("ResolvedRefs", "False")]),
            "failing | Unresolved references | Why at edge: it is so",
        ),
        (
            json!({"phase": "Up", "conditions": 7}),
            "unknown | Up | The status has no readiness condition",
        ),
        (json!({"state": "invalid", "reason": "No such host"}), "failing | invalid | No such host"),
        (json!({}), "unknown | No status | No operator has reported a status yet"),
    ] {
        cluster.put_custom("Widget", "shop/w", json!({"status": status}));
        assert_eq!(cluster.show(widgets(), &["state", "status", "cause"]), [expected]);
    }
    let meta = json!({"deletionTimestamp": ago(9), "finalizers": ["example.com/keep"]});
    cluster.put_custom("Widget", "shop/w", json!({"metadata": meta}));
    assert!(cluster.show(widgets(), &["cause"])[0].ends_with("(finalizers): example.com/keep"));
}

#[test]
fn columns_follow_the_definition_and_sort_and_filter() {
    let columns = json!([
        column("Size", "integer", ".spec.size"),
        column("Age", "date", ".metadata.creationTimestamp"),
        column("Ends", "date", ".spec.ends"),
        column("Hosts", "string", ".spec.hosts"),
    ]);
    let mut cluster = Cluster::of([definition("Widget", columns)]);
    cluster.put_custom("Widget", "shop/a", json!({"spec": {"size": 10, "ends": ago(-60)}}));
    cluster.put_custom("Widget", "shop/b", json!({"spec": {"size": 9, "hosts": ["x.example"]}}));
    let kind = json!({"list": "kinds", "of": widgets()["of"]});
    assert_eq!(
        cluster.show(kind.clone(), &["version", "objects", "columns/1/name"]),
        ["v1 | 2 | Ends"]
    );
    let rows = |more: Value| cluster.show(with(widgets(), more), &["name", "cells"]);
    let (a, b) = (format!("a | [10,{:?},null]", ago(-60)), r#"b | [9,null,"[\"x.example\"]"]"#);
    assert_eq!(rows(json!({"sort": "cell0"})), [b, &a]);
    assert_eq!(rows(json!({"filter": "X.example"})), [b]);

    let changed = definition("Widget", json!([column("Name", "string", ".metadata.name")]));
    cluster.put(with(changed.clone(), json!({"metadata": {"generation": 2}})));
    cluster.settle();
    assert_eq!(cluster.show(widgets(), &["cells/0"]), ["a", "b"]);
    let webhook = json!({"strategy": "Webhook", "webhook": {"clientConfig": {"url": "https://c"}}});
    cluster.put(with(
        changed,
        json!({"metadata": {"generation": 3}, "spec": {"conversion": webhook}}),
    ));
    cluster.settle();
    assert_eq!(cluster.show(kind, &["version", "columns"]), ["v1beta1 | []"]);
}

#[test]
fn nothing_is_decoded_or_asked_until_it_is_shown() {
    let mut cluster = Cluster::of(["Widget", "Gadget"].map(|kind| definition(kind, json!([]))));
    for number in 0..2 * FOUND_MAX {
        cluster.put_custom("Widget", &format!("shop/w{number}"), json!({}));
    }
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "w7", "uid": "u"});
    cluster.put_custom("Gadget", "shop/g", json!({"metadata": {"ownerReferences": [owner]}}));
    let built_in = |action: &Action<'_>| {
        assert_ne!(action.group, "example.com");
        true
    };
    cluster.result(json!({"list": "problems"}), &built_in);
    let decoded = || cluster.index.tables.kinds.decoded();
    assert_eq!(
        cluster.show(json!({"list": "kinds"}), &["title", "objects"]),
        ["Gadget | 1", "Widget | 200"]
    );
    assert_eq!(decoded(), 0);
    let one = json!({"list": "custom", "of": {"kind": WIDGET, "namespace": "shop", "name": "w7"}});
    assert_eq!(cluster.show(one, &["name", "owner/name"]), ["w7", "g | w7"]);
    assert_eq!(decoded(), 2);
    let search = |words: &str| cluster.show(json!({"list": "search", "filter": words}), &["name"]);
    assert_eq!(
        (search("widgets"), search("widget w199")),
        (vec![WIDGET.into()], vec!["w199".into()])
    );
    assert_eq!((search("shop/w").len(), decoded()), (FOUND_MAX, FOUND_MAX + 2));
}

#[test]
fn a_user_gets_only_the_kinds_and_namespaces_that_they_may_list() {
    let mut cluster = Cluster::of(["Widget", "Gadget"].map(|kind| definition(kind, json!([]))));
    let owner =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "own", "uid": "u"});
    cluster.put_custom("Gadget", "shop/hidden", json!({"metadata": {"ownerReferences": [owner]}}));
    cluster.put_custom("Widget", "bank/hidden", json!({}));
    let eve = |action: &Action<'_>| (action.namespace, action.resource) == ("shop", "widgets");
    assert_eq!(show(&cluster.result(widgets(), &eve), &["name"]), [""; 0]);
    cluster.put_custom("Widget", "shop/own", json!({}));
    let of = |kind: &str, namespace: &str, name: &str| json!({"list": "custom", "of": {"kind": kind, "namespace": namespace, "name": name}});
    let queries = json!({"kinds": {"list": "kinds"}, "all": widgets(), "own": of(WIDGET, "shop", "own"),
        "search": {"list": "search", "filter": "example.com"}, "bank": of(WIDGET, "bank", "hidden"),
        "gadgets": of("Kind", "", "Gadget.example.com")});
    let mut open = tab(queries);
    assert!(cluster.line(&mut open, &everything).to_string().contains("hidden"));
    let line = cluster.line(&mut open, &eve);
    assert!(!line.to_string().contains("hidden"), "{line}");
    let results = &line["results"];
    assert_eq!(show(&results["kinds"], &["title", "objects"]), ["Widget | 1"]);
    assert_eq!(["all", "own", "search"].map(|name| results[name]["total"].clone()), [1, 1, 2]);
    assert_eq!(
        results["bank"]["error"],
        "You may not list widgets.example.com in the namespace bank"
    );
    assert_eq!(results["gadgets"]["error"], "You may not list gadgets.example.com");
}

#[test]
fn an_open_tab_follows_kinds_and_objects_that_come_and_go() {
    let config = Config { rng_seed: RngSeed::Fixed(1), cases: 24, ..Config::default() };
    let step = (0..5, prop::sample::select(vec!["Widget", "Gadget"]), 0..3);
    proptest!(config, |(steps in prop::collection::vec(step, 1..16))| {
        let queries = json!({"kinds": {"list": "kinds"}, "all": widgets(),
            "search": {"list": "search", "filter": "w1"}});
        let (mut cluster, mut open) = (Cluster::of([]), tab(queries.clone()));
        let mut clients = ["kinds", "all", "search"].map(|name| (name, Client::default()));
        for (generation, (action, kind, number)) in steps.into_iter().enumerate() {
            let defined = definition(kind, json!([column("N", "integer", &format!(".n{number}"))]));
            match action {
                0 | 1 => cluster.put(with(defined, json!({"metadata": {"generation": generation}}))),
                2 => cluster.delete(&defined),
                3 => cluster.put_custom(kind, &format!("shop/w{number}"), json!({"n1": generation})),
                _ => cluster.put_custom(kind, &format!("shop/w{number}"), Value::Null),
            }
            cluster.settle();
            let line = cluster.line(&mut open, &everything);
            let fresh = cluster.fresh_index();
            let followed = std::mem::replace(&mut cluster.index, fresh);
            let expected = cluster.line(&mut tab(queries.clone()), &everything);
            cluster.index = followed;
            for (name, client) in &mut clients {
                let mut new = Client::default();
                client.apply(&line["results"][*name]);
                new.apply(&expected["results"][*name]);
                prop_assert_eq!(&*client, &new);
            }
        }
    });
}
