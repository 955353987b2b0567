//! Test cases for the ports of a Service: readiness, policies, headless Services, several ports.

use k8s_openapi::api::discovery::v1::EndpointSlice;
use pontoon_discovery::services::{ObjectMap, UnreachableNode};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

/// The namespace and name of the Service in these tests.
fn key() -> ObjectKey {
    ("default".to_owned(), "web".to_owned())
}

fn service(spec: &Value) -> Arc<Service> {
    Arc::new(serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap())
}

/// An EndpointSlice of the Service with the ports `http` and `dns`.
fn slice(endpoints: &Value) -> Arc<EndpointSlice> {
    let body = json!({
        "metadata": {"namespace": "default", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"},
                  {"name": "dns", "port": 5353, "protocol": "UDP"}],
        "endpoints": endpoints,
    });
    Arc::new(serde_json::from_value(body).unwrap())
}

/// The spec of the Service with the port `http` only.
fn http_spec() -> Value {
    json!({"clusterIP": "10.96.0.10", "ports": [{"name": "http", "port": 80, "nodePort": 30080}]})
}

/// The ports of the Service `default/web` on node `n1`.
fn compute(spec: &Value, slices: &[Arc<EndpointSlice>]) -> ServicePorts {
    let services: ObjectMap<_> = [(key(), service(spec))].into_iter().collect();
    let name = |at: usize| ("default".to_owned(), at.to_string());
    let slices = slices.iter().enumerate().map(|(at, slice)| (name(at), Arc::clone(slice)));
    let mut index = ServiceIndex::default();
    let changed = index.update(&services, &slices.collect());
    let mut ports = ServicePorts::new("n1", IpFamily::V4);
    ports.update(&index, &changed);
    ports
}

/// The backends of all ports.
fn backends(ports: &ServicePorts) -> Vec<String> {
    ports.by_key.values().flat_map(|port| &port.backends).map(ToString::to_string).collect()
}

#[test]
fn only_ready_endpoints_are_backends() {
    let slice = slice(&json!([
        {"addresses": ["10.244.1.2"], "conditions": {"ready": true}},
        {"addresses": ["10.244.1.3"], "conditions": {"ready": false}},
        {"addresses": ["10.244.1.4"], "conditions": {"ready": false, "terminating": true}},
        {"addresses": ["10.244.0.5"]},
    ]));
    // A duplicate address is one backend.
    let ports = compute(&http_spec(), &[slice.clone(), slice]);
    assert_eq!(backends(&ports), ["10.244.0.5:8080", "10.244.1.2:8080"]);
}

#[test]
fn terminating_endpoints_that_serve_are_the_last_resort() {
    // An endpoint on this node or another, with its conditions `ready`, `serving`, `terminating`.
    let check = |endpoints: &[(&str, [bool; 3])], all: &[u8], local: &[u8]| {
        let endpoint =
            |(at, (node, [ready, serving, terminating])): (usize, &(&str, [bool; 3]))| {
                json!({"addresses": [format!("10.244.1.{at}")], "nodeName": node,
                "conditions": {"ready": ready, "serving": serving, "terminating": terminating}})
            };
        let slices: Vec<_> =
            endpoints.iter().enumerate().map(|one| slice(&json!([endpoint(one)]))).collect();
        let ports = compute(&http_spec(), &slices);
        let port = ports.by_key.values().next().unwrap();
        for (found, expected) in [(&port.backends, all), (&port.local_backends, local)] {
            let found: Vec<u8> =
                found.iter().map(|backend| last_bits(backend.ip()).octets()[3]).collect();
            assert_eq!(found, expected, "{endpoints:?}");
        }
    };
    let (ready, unready) = ([true, true, false], [false, false, false]);
    let (draining, stopped) = ([false, true, true], [false, false, true]);
    check(&[("n1", draining), ("n1", stopped), ("n1", unready), ("n2", draining)], &[0, 3], &[0]);
    check(&[("n1", draining), ("n2", ready)], &[1], &[0]);
    check(&[("n1", draining), ("n1", ready)], &[1], &[1]);
    check(&[("n1", stopped)], &[], &[]);
    let published = [true, false, true];
    check(&[("n1", published), ("n1", ready)], &[0, 1], &[0, 1]);
}

#[test]
fn pods_on_unreachable_nodes_are_skipped_unless_they_are_the_last() {
    let spec = json!({"clusterIP": "10.96.0.10",
        "ports": [{"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]});
    let services = ObjectMap::unit(key(), service(&spec));
    // The backends once the overlay to `n2` is cut, where the Service has the pod 10.244.2.2.
    let after_cut = |(address, node): (&str, &str), has_direct_route: bool| {
        let endpoints = json!([{"addresses": ["10.244.2.2"], "nodeName": "n2"},
            {"addresses": [address], "nodeName": node}]);
        let (slices, mut index) =
            (ObjectMap::unit(key(), slice(&endpoints)), ServiceIndex::default());
        index.update(&services, &slices);

        let pods = "10.244.2.0/24".parse().unwrap();
        let node = UnreachableNode { pods, has_direct_route, is_encrypted: false };
        index.set_unreachable([("n2".to_owned(), node)].into());
        let changed = index.update(&services, &slices);
        let mut ports = ServicePorts::new("n1", IpFamily::V4);
        ports.update(&index, &changed);
        backends(&ports)
    };

    let (near, far, host) = (("10.244.1.2", "n1"), ("10.244.2.3", "n2"), ("192.0.2.2", "n2"));
    assert_eq!(after_cut(near, false), ["10.244.1.2:5353", "10.244.1.2:8080"]);
    assert_eq!(after_cut(near, true), ["10.244.1.2:5353", "10.244.2.2:5353", "10.244.1.2:8080"]);
    assert_eq!(after_cut(host, false), ["192.0.2.2:5353", "192.0.2.2:8080"]);
    assert_eq!(after_cut(far, false).len(), 4);
}

#[test]
fn services_of_other_proxies_are_left_alone() {
    for label in ["service.kubernetes.io/service-proxy-name", "service.kubernetes.io/headless"] {
        let service = json!({"metadata": {"labels": {label: ""}}, "spec": http_spec()});
        let service = Arc::new(serde_json::from_value(service).unwrap());
        let (mut index, mut ports) =
            (ServiceIndex::default(), ServicePorts::new("n1", IpFamily::V4));
        let changed = index.update(&[(key(), service)].into_iter().collect(), &ObjectMap::new());
        ports.update(&index, &changed);
        assert!(ports.by_key.is_empty(), "{label}");
    }
}

#[test]
fn local_backends_are_on_this_node() {
    let mut spec = http_spec();
    spec["externalTrafficPolicy"] = json!("Local");
    let slice = slice(&json!([
        {"addresses": ["10.244.1.2"], "nodeName": "n1"},
        {"addresses": ["10.244.2.2"], "nodeName": "n2"},
    ]));
    let ports = compute(&spec, &[slice]);
    let port = ports.by_key.values().next().unwrap();
    assert!(port.external_local && !port.internal_local);
    assert_eq!(port.local_backends, ["10.244.1.2:8080".parse().unwrap()]);
    assert_eq!(port.backends.len(), 2);
    assert_eq!(port.node_port, Some(30080));
    assert!(ports.is_node_port(&(TransportProtocol::Tcp, 30080)));
}

#[test]
fn a_port_without_a_name_is_named_by_its_number() {
    let spec = json!({"clusterIP": "10.96.0.10", "ports": [
        {"name": "dns", "port": 53, "protocol": "UDP"}, {"port": 80},
        {"name": "s", "port": 81, "protocol": "SCTP"}]});
    let ports = compute(&spec, &[slice(&json!([{"addresses": ["10.244.1.2"]}]))]);
    let names: Vec<_> = ports.by_key.keys().map(ToString::to_string).collect();
    assert_eq!(names, ["default/web/80", "default/web/dns"], "SCTP is not served");
    assert_eq!(backends(&ports), ["10.244.1.2:5353"]);
}

#[test]
fn a_service_without_endpoints_has_a_port_without_backends() {
    for slices in [vec![slice(&json!([]))], vec![]] {
        let ports = compute(&http_spec(), &slices);
        assert_eq!((ports.by_key.len(), backends(&ports).len()), (1, 0));
    }
}

#[test]
fn headless_external_and_unallocated_services_have_no_port() {
    for spec in [
        json!({"clusterIP": "None", "ports": [{"port": 80}]}),
        json!({"type": "ExternalName", "externalName": "example.org", "ports": [{"port": 80}]}),
        json!({"ports": [{"port": 80}]}),
        json!({"clusterIP": "10.96.0.10", "ports": [{"port": 70000}]}),
    ] {
        assert!(compute(&spec, &[]).by_key.is_empty(), "{spec}");
    }
}

#[test]
fn session_affinity_is_three_hours_by_default_and_a_day_at_most() {
    let affinity = |config: Value| {
        let mut spec = http_spec();
        spec["sessionAffinity"] = json!("ClientIP");
        spec["sessionAffinityConfig"] = json!({"clientIP": config});
        compute(&spec, &[]).by_key.values().next().unwrap().affinity.unwrap().as_secs()
    };
    assert_eq!(affinity(json!({})), 10_800);
    assert_eq!(affinity(json!({"timeoutSeconds": 5})), 5);
    assert_eq!(affinity(json!({"timeoutSeconds": 100_000})), 86_400);
}

#[test]
fn client_addresses_are_kept_while_a_service_with_a_node_port_asks_for_it() {
    let annotations = json!({"pontoon.io/preserve-client-address": "true"});
    let (mut index, mut ports) = (ServiceIndex::default(), ServicePorts::new("n1", IpFamily::V4));
    let mut without_node_port = http_spec();
    without_node_port["ports"][0]["nodePort"] = Value::Null;
    for (spec, is_kept) in [(without_node_port, false), (http_spec(), true)] {
        let service = json!({"metadata": {"annotations": annotations}, "spec": spec});
        let service = Arc::new(serde_json::from_value(service).unwrap());
        let changed = index.update(&[(key(), service)].into_iter().collect(), &ObjectMap::new());
        ports.update(&index, &changed);
        assert_eq!(ports.by_key.values().next().unwrap().keep_client_address, is_kept);
        assert_eq!(ports.keeps_client_addresses(), is_kept);
    }
    let deleted = index.update(&ObjectMap::new(), &ObjectMap::new());
    ports.update(&index, &deleted);
    assert!(!ports.keeps_client_addresses());
}

/// A spec with up to two ports, each with or without a node port. Two Services may have the same
/// node port for a moment.
fn any_spec() -> impl Strategy<Value = Value> {
    let name = prop::sample::select(vec!["http", "dns"]);
    let ports = prop::collection::btree_map(name, prop::option::of(30_000..30_003_i32), 0..3);
    ports.prop_map(|ports| {
        let port = |(name, node_port)| json!({"name": name, "port": 80, "nodePort": node_port});
        let ports: Vec<_> = ports.into_iter().map(port).collect();
        json!({"clusterIP": "10.96.0.1", "ports": ports})
    })
}

proptest! {
    /// Each change sets or deletes one of two Services, and sets the number of endpoints of `web`.
    #[test]
    fn incremental_updates_equal_a_full_computation(
        changes in prop::collection::vec(
            (prop::sample::select(vec!["web", "web2"]), prop::option::of(any_spec()), 0..3_u8), 1..20),
    ) {
        let (mut services, mut slices) = (ObjectMap::new(), ObjectMap::new());
        let (mut index, mut ports) = (ServiceIndex::default(), ServicePorts::new("n1", IpFamily::V4));
        for (name, spec, endpoint_count) in changes {
            let key = ("default".to_owned(), name.to_owned());
            match spec {
                Some(spec) => drop(services.insert(key, service(&spec))),
                None => drop(services.remove(&key)),
            }
            let endpoint = |last| json!({"addresses": [format!("10.244.1.{last}")]});
            let endpoints: Vec<_> = (0..endpoint_count).map(endpoint).collect();
            slices.insert(("default".to_owned(), "s".to_owned()), slice(&json!(endpoints)));
            let node_ports_before = ports.node_ports.clone();
            let changed = index.update(&services, &slices);
            let node_ports_changed = ports.update(&index, &changed);
            prop_assert!(node_ports_changed || node_ports_before == ports.node_ports);
        }
        let (mut new_index, mut expected) = (ServiceIndex::default(), ServicePorts::new("n1", IpFamily::V4));
        let all_services = new_index.update(&services, &slices);
        expected.update(&new_index, &all_services);
        prop_assert_eq!(ports.by_key, expected.by_key);
        prop_assert_eq!(ports.node_ports, expected.node_ports);
    }
}
