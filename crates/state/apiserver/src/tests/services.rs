//! Tests for the allocation of cluster IPs, node ports and pod ranges.

use std::collections::BTreeSet;

use pontoon_model::resource::{NODES, SERVICES};
use pontoon_store::{Range, Read};
use serde_json::{Value, json};

use super::{ObjectsFixture, assert_refused, fixture, service};
use crate::allocation::ranges::{ClusterListener, ServiceRanges};
use crate::objects::Objects;
use crate::options::{DeleteOptions, Patch, WriteOptions, WrittenPart};

/// A service with one port, 80, and with these fields of `spec`.
pub(super) fn service_with(name: &str, spec: Value) -> Value {
    let mut body = service(name);
    json_patch::merge(&mut body, &json!({ "spec": spec }));
    body
}

/// A service with this node port.
fn service_at(name: &str, protocol: &str, node_port: u16) -> Value {
    let port = json!({"port": 53, "protocol": protocol, "nodePort": node_port});
    service_with(name, json!({"type": "NodePort", "ports": [port]}))
}

/// The allocated node ports, as in their keys.
async fn allocated_ports(fixture: &ObjectsFixture) -> Vec<String> {
    const PREFIX: &str = "/pontoon/reservations/node-port/";
    let response = fixture.store().range(Range::prefix(PREFIX), Read::Linearizable).await.unwrap();
    let name = |key: &[u8]| String::from_utf8(key[PREFIX.len()..].to_vec()).unwrap();
    response.kvs.iter().map(|kv| name(&kv.key)).collect()
}

async fn cluster_ip(fixture: &ObjectsFixture, name: &str) -> String {
    fixture.value(SERVICES, name).await["spec"]["clusterIP"].as_str().unwrap_or_default().to_owned()
}

pub(super) async fn patch_service(
    fixture: &ObjectsFixture,
    name: &str,
    patch: Value,
) -> Result<Value, pontoon_model::status::Status> {
    let options = WriteOptions::default();
    let patch = Patch::Merge(patch);
    let object =
        fixture.patch(SERVICES, Some("default"), name, &patch, WrittenPart::None, &options).await?;
    Ok(object.value().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_services_get_distinct_cluster_ips() {
    let fixture = fixture().await;
    let names: Vec<String> = (0..20).map(|i| format!("s{i}")).collect();
    let created = names.iter().map(|name| fixture.make(SERVICES, service(name)));
    for created in futures::future::join_all(created).await {
        created.unwrap();
    }
    let mut addresses = BTreeSet::new();
    for name in &names {
        let value = fixture.value(SERVICES, name).await;
        assert_eq!(value["spec"]["clusterIPs"], json!([value["spec"]["clusterIP"]]));
        addresses.insert(value["spec"]["clusterIP"].as_str().unwrap().to_owned());
    }
    assert_eq!(addresses.len(), 20);
    assert!(addresses.iter().all(|a| a.starts_with("10.96.")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requested_cluster_ip_is_released_with_its_service() {
    let fixture = fixture().await;
    let requested = service_with("a", json!({"clusterIP": "10.96.0.77"}));
    fixture.make(SERVICES, requested).await.unwrap();
    let same_address = service_with("b", json!({"clusterIP": "10.96.0.77"}));
    assert_refused(
        fixture.make(SERVICES, same_address.clone()).await,
        422,
        "spec.clusterIPs: Invalid value: [\"10.96.0.77\"]: failed to allocate IP 10.96.0.77: provided IP is already allocated",
    );
    fixture.remove(SERVICES, "a", &DeleteOptions::default()).await.unwrap();
    fixture.make(SERVICES, same_address).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requested_cluster_ip_is_none_or_in_the_range() {
    let fixture = fixture().await;
    let out_of_range = service_with("a", json!({"clusterIP": "10.97.0.1"}));
    assert_refused(
        fixture.make(SERVICES, out_of_range).await,
        422,
        "is not in the valid range. The range of valid IPs is 10.96.0.0/16",
    );
    let headless = service_with("headless", json!({"clusterIP": "None"}));
    fixture.make(SERVICES, headless).await.unwrap();
    assert_eq!(cluster_ip(&fixture, "headless").await, "None");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_cluster_ip_is_reserved_for_the_api_service() {
    let fixture = fixture().await;
    let requested = service_with("a", json!({"clusterIP": "10.96.0.1"}));
    let words = "10.96.0.1: it is reserved for the service kubernetes in the namespace default";
    assert_refused(fixture.make(SERVICES, requested).await, 422, words);
    let api_service = service_with("kubernetes", json!({"clusterIP": "10.96.0.1"}));
    fixture.make(SERVICES, api_service).await.unwrap();
    patch_service(&fixture, "kubernetes", json!({"metadata": {"labels": {"a": "b"}}}))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_keep_the_cluster_ip_and_node_ports() {
    let fixture = fixture().await;
    fixture.make(SERVICES, service_with("a", json!({"type": "NodePort"}))).await.unwrap();
    let before = fixture.value(SERVICES, "a").await["spec"].clone();
    let port = before["ports"][0]["nodePort"].as_u64().unwrap();
    assert!((30_000..=32_767).contains(&port));
    let mut body = service_with("a", json!({"type": "NodePort", "selector": {"x": "y"}}));
    body["spec"]["ports"] = json!([{"port": 80, "name": "p"}, {"port": 81, "name": "q"}]);
    fixture.put(SERVICES, "a", body, WrittenPart::None).await.unwrap();
    let after = fixture.value(SERVICES, "a").await["spec"].clone();
    assert_eq!(after["clusterIP"], before["clusterIP"]);
    assert_eq!(after["ports"][0]["nodePort"], port);
    assert_ne!(after["ports"][1]["nodePort"], port);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_ports_are_unique_and_are_released() {
    let fixture = fixture().await;
    let requested = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]});
    fixture.make(SERVICES, service_with("a", requested.clone())).await.unwrap();
    assert_refused(
        fixture.make(SERVICES, service_with("b", requested.clone())).await,
        422,
        "spec.ports[0].nodePort: Invalid value: 30080: provided port is already allocated",
    );
    let low = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]});
    assert_refused(
        fixture.make(SERVICES, service_with("b", low)).await,
        422,
        "The range of valid ports is 30000-32767",
    );
    // A change of the type releases the port of `a`, so `b` can have it.
    let without_port = json!({"spec": {"type": "ClusterIP"}});
    let value = patch_service(&fixture, "a", without_port).await.unwrap();
    assert!(value["spec"]["ports"][0].get("nodePort").is_none());
    fixture.make(SERVICES, service_with("b", requested.clone())).await.unwrap();
    // `a` gets it back only when `b` has another one.
    let with_port = json!({ "spec": requested });
    assert_eq!(patch_service(&fixture, "a", with_port.clone()).await.unwrap_err().code, 422);
    let another_port = json!({"spec": {"ports": [{"port": 80, "nodePort": 30081}]}});
    patch_service(&fixture, "b", another_port).await.unwrap();
    patch_service(&fixture, "a", with_port).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_external_name_releases_its_cluster_ip() {
    let fixture = fixture().await;
    fixture.make(SERVICES, service_with("a", json!({"clusterIP": "10.96.0.5"}))).await.unwrap();
    let external_name = json!({"spec": {"type": "ExternalName", "externalName": "x.example", "clusterIP": null, "clusterIPs": null}});
    let value = patch_service(&fixture, "a", external_name).await.unwrap();
    assert!(value["spec"].get("clusterIP").is_none());
    fixture.make(SERVICES, service_with("b", json!({"clusterIP": "10.96.0.5"}))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_type_releases_allocations_unless_the_client_changed_them() {
    let fixture = fixture().await;
    let requested = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.5", "ports": [{"port": 80, "nodePort": 30080}]});
    fixture.make(SERVICES, service_with("a", requested.clone())).await.unwrap();
    let external_name = json!({"type": "ExternalName", "externalName": "x.example"});
    // An address that differs from the old one is the client's, and an error for this type.
    let mut with_new_address = external_name.clone();
    with_new_address["clusterIP"] = json!("10.96.0.6");
    let error =
        patch_service(&fixture, "a", json!({ "spec": with_new_address })).await.unwrap_err();
    assert_eq!(error.code, 422);
    assert!(error.message.contains("spec.clusterIPs"), "{}", error.message);
    let value = patch_service(&fixture, "a", json!({ "spec": external_name })).await.unwrap();
    let spec = value["spec"].as_object().unwrap();
    let remaining: Vec<&str> = spec.keys().map(String::as_str).collect();
    let allowed =
        ["externalName", "internalTrafficPolicy", "ports", "selector", "sessionAffinity", "type"];
    assert!(remaining.iter().all(|field| allowed.contains(field)), "{remaining:?}");
    assert_eq!(spec["ports"], json!([{"port": 80, "protocol": "TCP", "targetPort": 80}]));
    // The address and the node port can be allocated again.
    fixture.make(SERVICES, service_with("b", requested)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn services_with_the_annotation_can_have_any_free_port() {
    let fixture = fixture().await;
    let listener = ClusterListener { port: 2377, protocols: &["TCP"], purpose: "the managers" };
    let config = ServiceRanges { listeners: vec![listener], ..ServiceRanges::default() };
    let objects = Objects::with_config(fixture.store().clone(), config);
    let create = async |name: &str, port: Value| {
        let mut body = service_with(name, json!({"type": "NodePort", "ports": [port]}));
        body["metadata"]["annotations"] = json!({"pontoon.io/any-port": "true"});
        objects.create(SERVICES, Some("default"), body, &WriteOptions::default()).await
    };
    create("web", json!({"port": 80, "nodePort": 80})).await.unwrap();
    let taken = create("b", json!({"port": 80, "nodePort": 80})).await;
    assert_refused(
        taken,
        422,
        "spec.ports[0].nodePort: Invalid value: 80: provided port is already",
    );
    let managers = create("b", json!({"port": 80, "nodePort": 2377})).await;
    assert_refused(managers, 422, "provided port is used by the cluster itself, for the managers");
    let udp = json!({"port": 80, "nodePort": 2377, "protocol": "UDP"});
    create("b", udp).await.unwrap();
    // Without a number, it is one of the usual range.
    let chosen = create("c", json!({"port": 80})).await.unwrap().value().unwrap();
    assert!(chosen["spec"]["ports"][0]["nodePort"].as_u64().unwrap() >= 30_000);
    // The port stays without the annotation.
    let plain = json!({"metadata": {"annotations": null}});
    let kept = patch_service(&fixture, "web", plain).await.unwrap();
    assert_eq!(kept["spec"]["ports"][0]["nodePort"], 80);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_port_can_belong_to_one_service_for_each_protocol() {
    let fixture = fixture().await;
    fixture.make(SERVICES, service_at("tcp", "TCP", 30053)).await.unwrap();
    fixture.make(SERVICES, service_at("udp", "UDP", 30053)).await.unwrap();
    assert_eq!(allocated_ports(&fixture).await, ["30053/TCP", "30053/UDP"]);
    for protocol in ["TCP", "UDP"] {
        let taken = fixture.make(SERVICES, service_at("c", protocol, 30053)).await;
        assert_refused(taken, 422, "spec.ports[0].nodePort: Invalid value: 30053: provided port");
    }
    let ports = json!([
        {"name": "tcp", "port": 53, "protocol": "TCP", "nodePort": 30053},
        {"name": "udp", "port": 53, "protocol": "UDP", "nodePort": 30053},
    ]);
    let with_both = json!({"spec": {"ports": ports}});
    let error = patch_service(&fixture, "tcp", with_both.clone()).await.unwrap_err();
    assert!(error.message.contains("spec.ports[1].nodePort: Invalid"), "{}", error.message);
    fixture.remove(SERVICES, "udp", &DeleteOptions::default()).await.unwrap();
    patch_service(&fixture, "tcp", with_both).await.unwrap();
    assert_eq!(allocated_ports(&fixture).await, ["30053/TCP", "30053/UDP"]);
    fixture.remove(SERVICES, "tcp", &DeleteOptions::default()).await.unwrap();
    assert!(allocated_ports(&fixture).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_range_belongs_to_one_node() {
    let fixture = fixture().await;
    for name in ["a", "b"] {
        fixture.make(NODES, json!({"metadata": {"name": name}})).await.unwrap();
    }
    let assign = async |name: &str| {
        let ranges = json!({"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]});
        let (patch, options) = (Patch::Merge(json!({ "spec": ranges })), WriteOptions::default());
        fixture.patch(NODES, None, name, &patch, WrittenPart::None, &options).await
    };
    assign("a").await.unwrap();
    // As by a new leader that has not seen the last write of the old one.
    assert_refused(assign("b").await, 422, "spec.podCIDR: Invalid value: \"10.244.1.0/24\"");
    fixture.remove(NODES, "a", &DeleteOptions::default()).await.unwrap();
    assign("b").await.unwrap();
    assert_eq!(fixture.allocator().release_orphans().await.unwrap(), 0);
}
