//! The statuses of Gateway API, and what nodes get of its objects.

mod world;

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::ingress::is_secret_used;
use world::World;

fn http(name: &str, hostname: &str, from: &str) -> Value {
    let allowed = json!({"namespaces": {"from": from, "selector": {"matchLabels": {"team": "a"}}}});
    json!({"name": name, "port": 80, "protocol": "HTTP", "hostname": hostname, "allowedRoutes": allowed})
}

fn gateway(listeners: Value) -> Value {
    json!({"spec": {"gatewayClassName": "pontoon", "listeners": listeners}})
}

/// A route on the Gateway `infra/g` to the Service `shop/web`.
fn route(hostnames: Value) -> Value {
    let rules = json!([{"backendRefs": [{"namespace": "shop", "name": "web", "port": 80}]}]);
    let parents = json!([{"namespace": "infra", "name": "g"}]);
    json!({"spec": {"parentRefs": parents, "hostnames": hostnames, "rules": rules}})
}

fn grant(kind: &str, namespace: &str, to: Value) -> Value {
    let from = json!({"group": "gateway.networking.k8s.io", "kind": kind, "namespace": namespace});
    json!({"spec": {"from": [from], "to": [to]}})
}

fn ingress(host: &str) -> Value {
    json!({"spec": {"rules": [{"host": host}]}})
}

/// The reasons of the conditions that say something is wrong.
fn faults(status: &Value) -> String {
    let conditions = status["conditions"].as_array().unwrap().iter();
    let faults =
        conditions.filter(|one| one["reason"] != one["type"] && one["reason"] != "NoConflicts");
    Vec::from_iter(faults.map(|one| one["reason"].as_str().unwrap())).join(" ")
}

fn route_faults(world: &World, name: &str) -> String {
    faults(&world.status(&format!("httproutes/{name}"))["parents"][0])
}

#[test]
fn the_built_in_class_comes_back_and_other_classes_are_left_alone() {
    let mut world = World::new();
    world.delete("gatewayclasses/pontoon");
    let status = world.status("gatewayclasses/pontoon");
    assert_eq!(faults(&status), "");
    assert!(
        status["supportedFeatures"].as_array().unwrap().is_sorted_by_key(|it| it["name"].as_str())
    );
    let mut foreign = gateway(json!([http("http", "", "All")]));
    foreign["spec"]["gatewayClassName"] = json!("other");
    world.put("gatewayclasses/other", json!({"spec": {"controllerName": "example.com/other"}}));
    world.put("gateways/infra/g", foreign);
    world.put("httproutes/shop/r", route(json!([])));
    for name in ["gatewayclasses/other", "gateways/infra/g", "httproutes/shop/r"] {
        assert_eq!(world.status(name), Value::Null);
    }
    assert!(world.node.is_empty());
    world.put("gatewayclasses/other", json!({"spec": {"controllerName": "pontoon.io/gateway"}}));
    assert_eq!((world.node.len(), &*faults(&world.status("gateways/infra/g"))), (2, ""));
    world.delete("gatewayclasses/other");
    assert_eq!(
        (world.node.len(), &*faults(&world.status("gateways/infra/g"))),
        (0, "Pending Pending")
    );
}

#[test]
fn a_route_says_why_it_is_not_attached_and_keeps_the_parents_of_others() {
    let mut world = World::new();
    let foreign = json!({"controllerName": "example.com/other", "parentRef": {"name": "x"}});
    world.put("httproutes/shop/r", route(json!(["a.test"])));
    for (listener, expected) in [
        (http("http", "", "Same"), "NotAllowedByListeners"),
        (http("http", "", "Selector"), "NotAllowedByListeners"),
        (http("http", "*.a.test", "All"), "NoMatchingListenerHostname"),
        (http("http", "*.test", "All"), ""),
    ] {
        world.put("gateways/infra/g", gateway(json!([listener])));
        assert_eq!(route_faults(&world, "shop/r"), expected);
        let attached = world.status("gateways/infra/g")["listeners"][0]["attachedRoutes"].clone();
        assert_eq!(attached, usize::from(expected.is_empty()));
    }
    world.put("gateways/infra/g", gateway(json!([http("http", "", "Selector")])));
    world.put("namespaces/shop", json!({"metadata": {"labels": {"team": "a"}}}));
    assert_eq!(route_faults(&world, "shop/r"), "");
    assert_eq!(world.status("gateways/infra/g")["conditions"][0]["observedGeneration"], 5);
    world.put("httproutes/shop/r", json!({"status": {"parents": [foreign]}}));
    assert_eq!(world.status("httproutes/shop/r")["parents"].as_array().unwrap().len(), 2);
    world.delete("gateways/infra/g");
    assert_eq!(world.status("httproutes/shop/r"), json!({"parents": [foreign]}));
}

#[test]
fn the_summary_of_hosts_has_a_route_without_a_valid_backend_and_says_why() {
    let mut world = World::new();
    world.put("gateways/infra/g", gateway(json!([http("http", "", "All")])));
    world.put("httproutes/infra/r", route(json!(["a.test"])));
    let status = world.status("httproutes/infra/r");
    let why = status["parents"][0]["conditions"][1]["message"].as_str().unwrap();
    let [host] = &crate::ingress::hosts(&world.cache)[..] else { panic!("there is one host") };
    assert_eq!((&*host.host, &*host.routes[0].backend), ("a.test", "-"));
    assert_eq!(host.problems, [format!("{}: {why}", host.routes[0].ingress)]);
}

#[test]
fn references_into_other_namespaces_need_a_grant() {
    let mut world = World::new();
    let tls = json!({"certificateRefs": [{"namespace": "shop", "name": "key"}]});
    let https = json!({"name": "https", "port": 443, "protocol": "HTTPS", "tls": tls});
    world.put("gateways/infra/g", gateway(json!([https])));
    world.put("httproutes/infra/r", route(json!([])));
    let state = |world: &World| {
        let listener = faults(&world.status("gateways/infra/g")["listeners"][0]);
        let has_backend = world.node.values().any(|served| !served.backends.is_empty());
        let has_secret = is_secret_used(&world.cache, &world.key("secrets/shop/key"));
        format!("{listener}, {}, {has_secret}, {has_backend}", route_faults(world, "infra/r"))
    };
    let refused = "Invalid RefNotPermitted, RefNotPermitted, false, false";
    for (name, wrong) in [
        ("infra/a", grant("Gateway", "infra", json!({"kind": "Secret"}))),
        ("shop/a", grant("Gateway", "other", json!({"kind": "Secret"}))),
        ("shop/b", grant("Gateway", "infra", json!({"kind": "Secret", "name": "other"}))),
        ("shop/c", grant("Gateway", "infra", json!({"kind": "Service"}))),
        ("shop/d", grant("GRPCRoute", "infra", json!({"kind": "Service"}))),
    ] {
        world.put(&format!("referencegrants/{name}"), wrong);
        assert_eq!(state(&world), refused, "{name}");
    }
    world.put("referencegrants/shop/a", grant("Gateway", "infra", json!({"kind": "Secret"})));
    world.put("referencegrants/shop/d", grant("HTTPRoute", "infra", json!({"kind": "Service"})));
    assert_eq!(state(&world), "Invalid InvalidCertificateRef, , true, true");
    world.put("services/shop/web", json!({"spec": {"type": "ExternalName"}}));
    assert_eq!(route_faults(&world, "infra/r"), "InvalidKind");
    ["a", "d"].iter().for_each(|name| world.delete(&format!("referencegrants/shop/{name}")));
    assert_eq!(state(&world), refused);
}

#[test]
fn listeners_and_fields_that_are_not_served_are_refused() {
    let mut world = World::new();
    for (protocol, port, expected) in [
        ("TCP", 81, "UnsupportedProtocol Invalid"),
        ("HTTP", 443, "PortUnavailable Invalid"),
        ("HTTP", 22, "PortUnavailable Invalid"),
        ("HTTP", 30_000, "PortUnavailable Invalid"),
    ] {
        let listener = json!({"name": "other", "port": port, "protocol": protocol});
        world.put("gateways/infra/g", gateway(json!([listener, http("http", "", "All")])));
        let status = world.status("gateways/infra/g");
        assert_eq!(
            [faults(&status), faults(&status["listeners"][0])],
            ["ListenersNotValid", expected]
        );
        assert_eq!(world.node.values().next().unwrap().points.len(), 1);
    }
    for (field, value, expected) in [
        ("tls", json!({"frontend": {}}), "UnsupportedValue"),
        ("allowedListeners", json!({"namespaces": {"from": "All"}}), "UnsupportedValue"),
        ("infrastructure", json!({"parametersRef": {}}), "InvalidParameters"),
        ("addresses", json!([{"type": "Hostname", "value": "a"}]), "UnsupportedAddress"),
    ] {
        let mut refused = gateway(json!([http("http", "", "All")]));
        refused["spec"][field] = value;
        world.put("gateways/infra/g", refused);
        assert_eq!(faults(&world.status("gateways/infra/g")), format!("{expected} Invalid"));
        assert!(world.node.is_empty());
    }
}

#[test]
fn the_loser_of_a_host_is_told_and_gets_it_when_the_owner_goes() {
    let mut world = World::new();
    let problems = |world: &World| {
        let annotations = &world.get("ingresses/other/i")["metadata"]["annotations"];
        annotations["pontoon.io/ingress-problems"].as_str().unwrap_or_default().to_owned()
    };
    world.put("gateways/infra/g", gateway(json!([http("http", "", "All")])));
    world.put("httproutes/shop/r", route(json!(["a.test"])));
    world.put("ingresses/other/i", ingress("a.test"));
    assert!(problems(&world).contains("namespace shop, whose oldest HTTPRoute"));
    world.delete("httproutes/shop/r");
    assert_eq!(problems(&world), "");
    world.put("httproutes/shop/r", route(json!(["a.test"])));
    world.put("httproutes/shop/s", route(json!(["a.test", "b.test"])));
    for name in ["shop/r", "shop/s"] {
        assert_eq!(route_faults(&world, name), "HostnameConflict");
    }
    assert_eq!(world.status("gateways/infra/g")["listeners"][0]["attachedRoutes"], 1);
    world.delete("ingresses/other/i");
    world.put("httproutes/other/r", route(json!(["a.test"])));
    assert_eq!(route_faults(&world, "shop/r"), "");
    assert_eq!(route_faults(&world, "other/r"), "HostnameConflict RefNotPermitted");
    // A listener for this very host shares it among all whom it allows.
    world.put("gateways/infra/g", gateway(json!([http("http", "a.test", "All")])));
    assert_eq!(route_faults(&world, "other/r"), "RefNotPermitted");
}

#[test]
fn the_addresses_are_those_of_nodes_with_the_port_or_one_of_the_pool() {
    let mut world = World::new();
    let addresses = |world: &World| world.status("gateways/infra/g")["addresses"].clone();
    let only = |address: &str| json!([{"type": "IPAddress", "value": address}]);
    let listener = json!({"name": "http", "port": 8080, "protocol": "HTTP"});
    world.put("gateways/infra/g", gateway(json!([listener])));
    for (taken, expected) in [(8080, Value::Null), (18_080, only("192.0.2.1"))] {
        let message = format!("{taken}/tcp is in use by a program");
        let condition = json!({"type": "GatewayPortsInUse", "status": "True", "message": message});
        world.put("nodes/a", json!({"status": {"conditions": [condition]}}));
        assert_eq!(addresses(&world), expected);
    }
    let pool = json!({"settings.pontoon.io/load-balancer-pool": "192.0.2.50-192.0.2.51"});
    world.put("namespaces/kube-system", json!({"metadata": {"annotations": pool}}));
    assert_eq!(addresses(&world), only("192.0.2.1"), "a live Gateway doesn't move");
    let on_nodes = "pontoon.io/node-addresses";
    assert_eq!(world.get("gateways/infra/g")["metadata"]["annotations"][on_nodes], "true");
    world.put("gateways/infra/g", json!({"metadata": {"annotations": {on_nodes: "false"}}}));
    assert_eq!(addresses(&world), only("192.0.2.50"));
    // Without its Service, it must not fall back to the nodes' addresses.
    world.put("gateways/infra/g", json!({"metadata": {"annotations": {on_nodes: null}}}));
    let uid = world.get("gateways/infra/g")["metadata"]["uid"].as_str().unwrap().to_owned();
    world.delete(&format!("services/kube-system/pontoon-gateway-{uid}"));
    assert_eq!(addresses(&world), only("192.0.2.50"));
    assert_eq!(world.node.values().next().unwrap().points[0].address, "192.0.2.50".parse().ok());
    let mut fixed = gateway(json!([listener]));
    fixed["spec"]["addresses"] = only("192.0.2.99");
    world.put("gateways/infra/g", fixed);
    assert_eq!(faults(&world.status("gateways/infra/g")), "AddressNotUsable");
    assert!(world.node.is_empty());
    world.delete("gateways/infra/g");
    assert_eq!(
        world.cache.entries(pontoon_model::resource::SERVICES, Some("kube-system")).count(),
        0
    );
}

/// An object to put, or else to delete.
fn step() -> impl Strategy<Value = (String, Option<Value>)> {
    let choices = (0..7, "(infra|shop|other)", "(|a\\.test|\\*\\.test)", "(All|Same|Selector)");
    (choices, prop::bool::weighted(0.8)).prop_map(|((kind, namespace, host, from), is_put)| {
        let hostnames = json!(Vec::from_iter(Some(&host).filter(|host| !host.is_empty())));
        let (name, object) = match kind {
            0 => ("gateways/infra/g".to_owned(), gateway(json!([http("http", &host, &from)]))),
            1 => (format!("gateways/{namespace}/h"), gateway(json!([http("http", &host, &from)]))),
            2 | 3 => (format!("httproutes/{namespace}/{kind}"), route(hostnames)),
            4 => (format!("ingresses/{namespace}/i"), ingress(&host)),
            5 => (
                "referencegrants/shop/g".to_owned(),
                grant("HTTPRoute", &namespace, json!({"kind": "Service"})),
            ),
            _ => {
                (format!("namespaces/{namespace}"), json!({"metadata": {"labels": {"team": "a"}}}))
            }
        };
        (name, is_put.then_some(object))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    /// The world checks it after each step.
    #[test]
    fn every_change_reaches_all_that_it_concerns(steps in prop::collection::vec(step(), 1..24)) {
        let mut world = World::new();
        for (name, object) in steps {
            match object {
                Some(object) => world.put(&name, object),
                None => world.delete(&name),
            }
        }
    }
}
