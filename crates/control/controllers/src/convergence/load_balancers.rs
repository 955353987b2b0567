//! Tests for the addresses of load balancers, and for the nodes that hold them.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Key, Liveness};
use pontoon_model::load_balancer::{
    ANNOTATION_NODE_ADDRESSES, CLASS, Grant, INGRESS_SERVICE, LABEL_EXCLUDED, condition,
    status_addresses,
};
use pontoon_model::names::{
    ANNOTATION_ANY_PORT, ANNOTATION_SERVES_TRAFFIC, LABEL_INGRESS, VERSION_TOO_OLD,
};
use pontoon_model::resource;
use serde_json::{Value, json};

use super::{SEEDS, deploy};
use crate::plan::Propagation;
use crate::simulator::{SimulatedWorld, namespace};

pub(super) fn node_key(name: &str) -> Key {
    Key::new(resource::NODES, None, name)
}

fn service_key(name: &str) -> Key {
    let namespace = if name == INGRESS_SERVICE { "kube-system" } else { "default" };
    Key::new(resource::SERVICES, Some(namespace), name)
}

/// The nodes a, b and c at 192.0.2.1 to 192.0.2.3.
pub(super) fn cluster(seed: u64) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, 3);
    world.create(resource::NAMESPACES, None, namespace("kube-system"));
    for (number, name) in (1..).zip(["a", "b", "c"]) {
        let annotations = json!({ANNOTATION_SERVES_TRAFFIC: "true"});
        world.patch(&node_key(name), json!({"metadata": {"annotations": annotations}}));
        let address = json!({"type": "InternalIP", "address": format!("192.0.2.{number}")});
        world.report(&node_key(name), json!({"addresses": [address]}));
    }
    world.settle(1);
    world
}

pub(super) fn set(world: &mut SimulatedWorld, setting: &str, value: &str) {
    let annotations = json!({format!("settings.pontoon.io/{setting}"): value});
    let system = Key::new(resource::NAMESPACES, None, "kube-system");
    world.patch(&system, json!({"metadata": {"annotations": annotations}}));
    world.settle(1);
}

/// Creates a load balancer with port 80 that is younger than all others. `more` is a merge patch.
fn create(world: &mut SimulatedWorld, name: &str, more: Value) {
    let mut service = json!({"metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}]}});
    for (part, fields) in more.as_object().unwrap() {
        service[part].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    }
    world.create(resource::SERVICES, Some("default"), service);
    world.settle(1);
}

fn delete(world: &mut SimulatedWorld, name: &str) {
    world.delete(&service_key(name), Propagation::Background);
    world.settle(1);
}

fn read(world: &SimulatedWorld, name: &str) -> Service {
    serde_json::from_value(world.api.objects[&service_key(name)].clone()).unwrap()
}

/// The Service's addresses, or else the reason and message of its condition.
fn state(world: &SimulatedWorld, name: &str) -> String {
    let service = read(world, name);
    let addresses: Vec<_> = status_addresses(&service).map(|ip| ip.to_string()).collect();
    match condition(&service).filter(|_| addresses.is_empty()) {
        Some(condition) => format!("{}: {}", condition.reason, condition.message),
        None => addresses.join(" "),
    }
}

#[track_caller]
fn assert_pending(world: &SimulatedWorld, name: &str, why: &str) {
    let state = state(world, name);
    assert!(state.contains(why), "{state}");
}

fn holders(world: &SimulatedWorld, name: &str) -> String {
    Grant::of(&read(world, name)).unwrap().holders().concat()
}

#[test]
fn the_nodes_that_can_serve_a_load_balancer_are_its_addresses() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        create(&mut world, "web", json!({}));
        assert_eq!(state(&world, "web"), "192.0.2.1 192.0.2.2 192.0.2.3");
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"},
            {"type": "ExternalIP", "address": "203.0.113.1"}]);
        world.report(&node_key("a"), json!({ "addresses": addresses }));
        world.patch(&node_key("b"), json!({"metadata": {"labels": {LABEL_EXCLUDED: ""}}}));
        world.stop_node("c");
        world.settle(1);
        assert_eq!(state(&world, "web"), "203.0.113.1");
        let without_daemon =
            json!({"metadata": {"annotations": {ANNOTATION_SERVES_TRAFFIC: null}}});
        world.start_node("c");
        world.patch(&node_key("c"), without_daemon);
        world.settle(1);
        assert_eq!(state(&world, "web"), "203.0.113.1");
        set(&mut world, "load-balancer", "false");
        assert_eq!(state(&world, "web"), "");
    }
}

#[test]
fn a_load_balancer_takes_no_port_from_live_sites_unless_it_insists() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        create(&mut world, "older", json!({"spec": {"ports": [{"port": 443}]}}));
        let site = json!({"metadata": {"name": "site"}, "spec": {"rules": [{"host": "a.test"}]}});
        world.create(resource::INGRESSES, Some("default"), site);
        world.settle(1);
        create(&mut world, "web", json!({}));
        create(&mut world, "quic", json!({"spec": {"ports": [{"port": 443, "protocol": "UDP"}]}}));
        assert_pending(&world, "web", "80/TCP of the nodes serves the sites");
        for name in ["older", "quic"] {
            assert!(state(&world, name).starts_with("192.0.2.1"), "{name}");
        }

        let both = json!([{"name": "https", "port": 443}, {"name": "http", "port": 80}]);
        world.patch(&service_key("older"), json!({"spec": {"ports": both}}));
        world.settle(1);
        let granted = condition(&read(&world, "older")).unwrap().message.clone();
        assert!(granted.ends_with(" 443/TCP"), "it keeps its port: {granted}");
        world.delete(&service_key("older"), Propagation::Background);

        if seed % 2 == 0 {
            let annotations = json!({ANNOTATION_ANY_PORT: "true"});
            world.patch(&service_key("web"), json!({"metadata": {"annotations": annotations}}));
        } else {
            let site = Key::new(resource::INGRESSES, Some("default"), "site");
            world.delete(&site, Propagation::Background);
        }
        world.settle(1);
        assert!(state(&world, "web").starts_with("192.0.2.1"));
    }
}

#[test]
fn the_older_service_has_a_port_of_the_nodes() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        world.cache.settings.own_ports.insert("6443/TCP".to_owned(), "the API");
        let published = json!({"metadata": {"annotations": {ANNOTATION_ANY_PORT: "true"}},
            "spec": {"type": "NodePort", "ports": [{"port": 8080, "nodePort": 80}]}});
        create(&mut world, "z", published.clone());
        create(&mut world, "y", json!({}));
        create(&mut world, "x", json!({}));
        assert_pending(&world, "y", "80/TCP of the nodes is in use by the Service default/z");
        delete(&mut world, "z");
        create(&mut world, "z", published);
        assert!(state(&world, "y").starts_with("192.0.2.1"));
        assert_pending(&world, "x", "80/TCP of the nodes is in use by the Service default/y");
        for (port, expected) in [
            (json!({"port": 80, "protocol": "UDP"}), "192.0.2.1"),
            (json!({"port": 22}), "22/TCP of the nodes is kept for their SSH servers"),
            (json!({"port": 6443}), "used by the cluster itself, for the API"),
            (json!({"port": 30080, "nodePort": 30081}), "in the range of node ports"),
            (json!({"port": 30080, "nodePort": 30080}), "192.0.2.1"),
        ] {
            create(&mut world, "w", json!({"spec": {"ports": [port]}}));
            assert!(state(&world, "w").contains(expected), "{}", state(&world, "w"));
            delete(&mut world, "w");
        }
        let ssh = json!({"metadata": {"annotations": {ANNOTATION_ANY_PORT: "true"}},
            "spec": {"ports": [{"port": 22}]}});
        create(&mut world, "git", ssh);
        assert!(state(&world, "git").starts_with("192.0.2.1"));
    }
}

#[test]
fn addresses_of_the_pool_are_stable_and_distinct() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        set(&mut world, "load-balancer-pool", "10.96.0.7,192.0.2.3-192.0.2.6");
        create(&mut world, "first", json!({}));
        create(&mut world, "asks", json!({"spec": {"loadBalancerIP": "192.0.2.6"}}));
        create(&mut world, "third", json!({}));
        create(&mut world, "late", json!({}));
        let states = ["first", "asks", "third"].map(|name| state(&world, name));
        assert_eq!(states, ["192.0.2.4", "192.0.2.6", "192.0.2.5"]);
        let holders = ["first", "asks", "third"].map(|name| holders(&world, name)[..1].to_owned());
        assert_eq!(BTreeSet::from(holders).len(), 3, "each node holds one");
        assert_pending(&world, "late", "PoolExhausted");
        for (address, why) in [
            ("192.0.2.4", "is in use by the Service default/first"),
            ("192.0.2.3", "is an address of the node c"),
            ("10.96.0.7", "is one of pods or Services"),
            ("192.0.2.9", "is not in the setting load-balancer-pool"),
            ("::1", "is not an IPv4 address"),
        ] {
            create(&mut world, "wrong", json!({"spec": {"loadBalancerIP": address}}));
            assert_pending(&world, "wrong", why);
            delete(&mut world, "wrong");
        }
        let events = world.api.events.iter().filter(|(reason, _)| reason == "PoolExhausted");
        assert!(events.count() <= 1, "{:?}", world.api.events);
        delete(&mut world, "first");
        assert_eq!(["third", "late"].map(|name| state(&world, name)), ["192.0.2.5", "192.0.2.4"]);
        let on_nodes = json!({"metadata": {"annotations": {ANNOTATION_NODE_ADDRESSES: "true"}}});
        create(&mut world, "nodes", on_nodes);
        assert_eq!(state(&world, "nodes"), "192.0.2.1 192.0.2.2 192.0.2.3");
    }
}

/// What `create` needs for a Service with these annotations and this port.
fn annotated(annotations: &Value, port: u16) -> Value {
    json!({"metadata": {"annotations": annotations}, "spec": {"ports": [{"port": port}]}})
}

fn annotate(world: &mut SimulatedWorld, name: &str, annotations: &Value) {
    world.patch(&service_key(name), json!({"metadata": {"annotations": annotations}}));
    world.settle(1);
}

/// The message of the condition about ignored annotations.
fn ignored(world: &SimulatedWorld, name: &str) -> String {
    let conditions = read(world, name).status.unwrap().conditions.unwrap();
    let found = conditions.into_iter().find(|one| one.type_ == "pontoon.io/AnnotationsIgnored");
    found.map(|one| one.message).unwrap_or_default()
}

/// Annotates a Service, and defers the annotations before the controller sees them.
fn annotate_deferred(world: &mut SimulatedWorld, name: &str, annotations: &Value) {
    let decided = condition(&read(world, name)).unwrap().clone();
    world.patch(&service_key(name), json!({"metadata": {"annotations": annotations}}));
    let deferral =
        crate::load_balancer::deferral(decided.last_transition_time.0, &read(world, name));
    world.report(&service_key(name), json!({"conditions": [decided, deferral.unwrap()]}));
    world.deliver_all();
    world.settle(1);
}

#[test]
fn unsupported_annotations_are_reported_until_they_are_removed() {
    let mut world = cluster(0);
    set(&mut world, "load-balancer-pool", "192.0.2.10");
    create(&mut world, "web", annotated(&json!({"metallb.io/address-pool": "lan"}), 80));
    assert_eq!(state(&world, "web"), "192.0.2.10");
    assert!(ignored(&world, "web").starts_with("metallb.io/address-pool is ignored"));
    annotate(&mut world, "web", &json!({"metallb.io/address-pool": null}));
    assert_eq!(ignored(&world, "web"), "");
}

#[test]
fn annotations_request_an_address() {
    let mut world = cluster(0);
    create(&mut world, "web", annotated(&json!({"metallb.io/loadBalancerIPs": "192.0.2.15"}), 80));
    assert_eq!(state(&world, "web"), "192.0.2.1 192.0.2.2 192.0.2.3");
    assert!(ignored(&world, "web").contains("the cluster has no pool"));
    delete(&mut world, "web");

    set(&mut world, "load-balancer-pool", "192.0.2.10-192.0.2.19");
    for name in [
        "metallb.io/loadBalancerIPs",
        "metallb.universe.tf/loadBalancerIPs",
        "kube-vip.io/loadbalancerIPs",
        "lbipam.cilium.io/ips",
        "io.cilium/lb-ipam-ips",
    ] {
        create(&mut world, "web", annotated(&json!({name: "192.0.2.15"}), 80));
        assert_eq!([state(&world, "web"), ignored(&world, "web")], ["192.0.2.15", ""]);
        annotate(&mut world, "web", &json!({name: "2001:db8::1, 192.0.2.16"}));
        assert_eq!(state(&world, "web"), "192.0.2.16");
        assert!(ignored(&world, "web").contains("2001:db8::1"));
        annotate(&mut world, "web", &json!({name: "192.0.2.99"}));
        assert_pending(&world, "web", &format!("192.0.2.99 in {name} is not in the setting"));
        delete(&mut world, "web");
    }
}

#[test]
fn a_shared_address_has_one_holder_and_stays_with_its_first_owner() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        set(&mut world, "load-balancer-pool", "192.0.2.10-192.0.2.19");
        let shared = json!({"metallb.io/allow-shared-ip": "dns",
            "metallb.io/loadBalancerIPs": "192.0.2.15"});
        create(&mut world, "older", json!({}));
        create(&mut world, "owner", annotated(&shared, 53));
        let before = holders(&world, "owner");
        annotate(&mut world, "older", &shared);
        create(&mut world, "any", annotated(&json!({"lbipam.cilium.io/sharing-key": "dns"}), 54));
        for name in ["older", "owner", "any"] {
            assert_eq!(state(&world, name), "192.0.2.15");
            assert_eq!(holders(&world, name), before);
        }

        annotate(&mut world, "older", &json!({"metallb.io/allow-shared-ip": "mine"}));
        assert_pending(&world, "older", "default/owner, which does not have the same sharing key");
        delete(&mut world, "owner");
        assert_eq!(state(&world, "any"), "192.0.2.15");
        assert_pending(&world, "older", "is in use by the Service default/any");
        delete(&mut world, "any");
        assert_eq!(state(&world, "older"), "192.0.2.15");
    }
}

#[test]
fn deferred_annotations_neither_move_nor_publish_a_service() {
    let mut world = cluster(0);
    let address = |text: &str| json!({"metallb.io/loadBalancerIPs": text});
    set(&mut world, "load-balancer-pool", "192.0.2.10-192.0.2.19");

    create(&mut world, "web", json!({}));
    annotate_deferred(&mut world, "web", &address("192.0.2.15"));
    assert_eq!(state(&world, "web"), "192.0.2.10");
    assert!(ignored(&world, "web").contains("before an upgrade"));
    annotate(&mut world, "web", &address("192.0.2.16"));
    assert_eq!([state(&world, "web"), ignored(&world, "web")], ["192.0.2.16", ""]);

    let key = json!({"metallb.io/allow-shared-ip": "dns"});
    for (name, protocol) in [("tcp", "TCP"), ("udp", "UDP")] {
        let ports = json!([{"port": 53, "protocol": protocol}]);
        create(&mut world, name, json!({"spec": {"loadBalancerIP": "192.0.2.12", "ports": ports}}));
        annotate_deferred(&mut world, name, &key);
    }
    assert_pending(&world, "udp", "is in use by the Service default/tcp");
    annotate(&mut world, "udp", &json!({"metallb.io/allow-shared-ip": null}));
    annotate(&mut world, "udp", &key);
    assert_eq!(["tcp", "udp"].map(|name| state(&world, name)), ["192.0.2.12", "192.0.2.12"]);
}

#[test]
fn services_of_other_controllers_are_left_alone() {
    let mut world = cluster(0);
    create(&mut world, "class", json!({"spec": {"loadBalancerClass": "example.com/lb"}}));
    assert_eq!(read(&world, "class").status, None);
    create(&mut world, "web", json!({}));
    // As an earlier version has stored it: the cluster tests have field managers.
    let status = json!({"conditions": null, "loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}});
    world.report(&service_key("web"), status);
    set(&mut world, "load-balancer-pool", "192.0.2.9-192.0.2.10");
    create(&mut world, "ours", json!({}));
    assert_eq!(["web", "ours"].map(|name| state(&world, name)), ["192.0.2.9", "192.0.2.10"]);
    assert_eq!(condition(&read(&world, "web")), None);
}

#[test]
fn metallb_gets_the_services_without_a_class_and_an_address() {
    let mut world = cluster(0);
    set(&mut world, "load-balancer-pool", "192.0.2.10-192.0.2.19");
    create(&mut world, "earlier", json!({}));
    let spec = json!({
        "group": "metallb.io",
        "scope": "Namespaced",
        "names": {"plural": "ipaddresspools", "kind": "IPAddressPool"},
        "versions": [{"name": "v1beta1", "served": true, "storage": true}],
    });
    let definition = json!({"metadata": {"name": "ipaddresspools.metallb.io"}, "spec": spec});
    world.create(resource::CUSTOM_RESOURCE_DEFINITIONS, None, definition);
    world.settle(1);

    create(&mut world, "later", json!({}));
    create(&mut world, "class", json!({"spec": {"loadBalancerClass": CLASS}}));
    assert_eq!(["earlier", "class"].map(|name| state(&world, name)), ["192.0.2.10", "192.0.2.11"]);
    assert_pending(&world, "later", "MetalLB is installed");

    // MetalLB removes an address that is not in its pools, even if it has none to give.
    world.report(&service_key("earlier"), json!({"loadBalancer": {"ingress": null}}));
    world.settle(1);
    assert_pending(&world, "earlier", "MetalLB is installed");

    set(&mut world, "defer-to-metallb", "false");
    assert_eq!(["earlier", "later"].map(|name| state(&world, name)), ["192.0.2.10", "192.0.2.12"]);
}

#[test]
fn an_address_moves_only_if_its_holder_cannot_keep_it() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        set(&mut world, "load-balancer-pool", "192.0.2.9");
        create(&mut world, "web", json!({}));
        assert_eq!(holders(&world, "web"), "abc");
        world.set_liveness("a", Liveness::DaemonDown);
        world.settle(9);
        assert_eq!(holders(&world, "web"), "abc", "its daemon restarts");
        world.settle(2);
        assert_eq!(holders(&world, "web"), "bc");
        world.start_node("a");
        world.settle(1);
        assert_eq!(holders(&world, "web"), "bca");
        world.stop_node("b");
        world.settle(0);
        assert_eq!(holders(&world, "web"), "ca");
        for (cordoned, expected) in [("c", "a"), ("a", "ac")] {
            world.patch(&node_key(cordoned), json!({"spec": {"unschedulable": true}}));
            world.settle(0);
            assert_eq!(holders(&world, "web"), expected);
        }
    }
}

#[test]
fn a_node_that_is_too_old_keeps_its_address_and_gets_no_other() {
    let mut world = cluster(0);
    set(&mut world, "load-balancer-pool", "192.0.2.9");
    create(&mut world, "web", json!({}));
    assert_eq!(holders(&world, "web"), "abc");

    let too_old = json!({"type": "Ready", "status": "False", "reason": VERSION_TOO_OLD});
    for name in ["a", "b"] {
        world.report(&node_key(name), json!({"conditions": [too_old]}));
    }
    world.settle(60);
    assert_eq!(holders(&world, "web"), "ac");

    world.stop_node("a");
    world.settle(1);
    assert_eq!(holders(&world, "web"), "c");

    world.stop_node("c");
    world.settle(1);
    let grant = Grant::of(&read(&world, "web"));
    assert!(grant.is_none_or(|grant| grant.holders().is_empty()));
}

#[test]
fn with_the_policy_local_only_nodes_with_a_pod_are_used() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        deploy(&mut world, "web", 1);
        create(&mut world, "web", json!({"spec": {"externalTrafficPolicy": "Local"}}));
        let node_of_pod = |world: &SimulatedWorld| world.ready_by_node().into_keys().collect();
        let first: String = node_of_pod(&world);
        assert_eq!(state(&world, "web"), format!("192.0.2.{}", " abc".find(&first).unwrap()));
        set(&mut world, "load-balancer-pool", "192.0.2.9");
        assert_eq!(holders(&world, "web"), first);
        world.stop_node(&first);
        world.settle(30);
        assert_eq!(holders(&world, "web"), node_of_pod(&world));
        assert_ne!(holders(&world, "web"), first);
    }
}

#[test]
fn the_address_of_ingresses_has_a_service_whose_holder_runs_a_proxy() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed);
        set(&mut world, "load-balancer-pool", "192.0.2.9-192.0.2.10");
        create(&mut world, "web", json!({}));
        world.patch(&node_key("a"), json!({"metadata": {"labels": {LABEL_INGRESS: "false"}}}));
        let conditions = json!([{"type": "Ready", "status": "True"},
            {"type": "IngressUnavailable", "status": "True", "message": "80/tcp is in use"}]);
        world.report(&node_key("b"), json!({ "conditions": conditions }));
        set(&mut world, "ingress-address", "192.0.2.9");
        let states = [INGRESS_SERVICE, "web"].map(|name| state(&world, name));
        assert_eq!(states, ["192.0.2.9", "192.0.2.10"]);
        assert_eq!(holders(&world, INGRESS_SERVICE), "c");
        let status = |world: &SimulatedWorld| {
            condition(&read(world, INGRESS_SERVICE)).unwrap().status.clone()
        };
        assert_eq!(status(&world), "True");
        world.report(&node_key("c"), json!({ "conditions": conditions }));
        world.settle(1);
        assert_eq!([status(&world), state(&world, INGRESS_SERVICE)], ["False", "192.0.2.9"]);
        assert!(world.api.events.iter().any(|(_, text)| text.contains("the ports 80 and 443")));
        set(&mut world, "ingress-address", "192.0.2.50");
        assert_eq!(state(&world, INGRESS_SERVICE), "192.0.2.50");
        set(&mut world, "ingress-address", "");
        assert!(!world.api.objects.contains_key(&service_key(INGRESS_SERVICE)));
    }
}
