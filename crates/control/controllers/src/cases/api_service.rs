//! Tests for the endpoints of the Service `kubernetes`.

use pontoon_cache::{Cache, Key, Liveness};
use pontoon_model::{names, resource};
use serde_json::{Value, json};

use super::{add_object, now};
use crate::api_service::reconcile;
use crate::plan::PlanAction;

/// The cluster IP that the controller gives the Service.
const ADDRESS: &str = "10.96.0.1";

fn add_manager(cache: &mut Cache, name: &str, address: &str) {
    let node = json!({
        "metadata": {"name": name, "uid": name, "labels": {names::LABEL_CONTROL_PLANE: ""}},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    });
    add_object(cache, resource::NODES, node);
}

/// A cache with the managers `a` (192.0.2.1) and `b` (192.0.2.2), whose liveness is unknown, and
/// the Service with this cluster IP. The Endpoints list these addresses; without any they do not
/// exist.
fn cache_with_service(cluster_ip: &str, listed_addresses: &[&str]) -> Cache {
    let mut cache = Cache::default();
    add_manager(&mut cache, "a", "192.0.2.1");
    add_manager(&mut cache, "b", "192.0.2.2");
    let metadata = json!({"name": "kubernetes", "namespace": "default", "uid": "k"});
    let service = json!({"metadata": metadata, "spec": {"clusterIP": cluster_ip}});
    add_object(&mut cache, resource::SERVICES, service);
    if !listed_addresses.is_empty() {
        let addresses: Vec<Value> = listed_addresses.iter().map(|ip| json!({"ip": ip})).collect();
        let subsets = json!([{"addresses": addresses,
            "ports": [{"name": "https", "port": 6443, "protocol": "TCP"}]}]);
        let endpoints = json!({"metadata": metadata, "subsets": subsets});
        add_object(&mut cache, resource::ENDPOINTS, endpoints);
    }
    cache
}

/// The addresses in the Endpoints that the controller plans to write; `None` if it writes nothing.
fn planned_addresses(cache: &Cache) -> Option<Vec<String>> {
    let key = Key::new(resource::SERVICES, Some("default"), "kubernetes");
    let plan = reconcile(now(), &key, cache);
    let (PlanAction::Create { body, .. } | PlanAction::Update { body, .. }) =
        plan.actions.first()?
    else {
        panic!("{plan:?}")
    };
    let addresses = body["subsets"][0]["addresses"].as_array().unwrap();
    Some(addresses.iter().map(|a| a["ip"].as_str().unwrap().to_owned()).collect())
}

#[test]
fn endpoints_are_the_responding_managers() {
    let mut cache = cache_with_service(ADDRESS, &[]);
    assert_eq!(planned_addresses(&cache), None, "no manager is known to respond");
    cache.set_liveness("b", Liveness::Alive);
    assert_eq!(planned_addresses(&cache).unwrap(), ["192.0.2.2"]);
}

#[test]
fn managers_of_unknown_liveness_keep_their_endpoints() {
    let mut cache = cache_with_service(ADDRESS, &["192.0.2.2"]);
    assert_eq!(planned_addresses(&cache), None, "`b` stays");
    cache.set_liveness("a", Liveness::Alive);
    assert_eq!(planned_addresses(&cache).unwrap(), ["192.0.2.1", "192.0.2.2"]);
    cache.set_liveness("b", Liveness::Lost);
    assert_eq!(planned_addresses(&cache).unwrap(), ["192.0.2.1"]);
}

#[test]
fn a_users_service_is_not_changed() {
    for cluster_ip in ["10.96.0.77", "None"] {
        let mut cache = cache_with_service(cluster_ip, &["198.51.100.1"]);
        cache.set_liveness("a", Liveness::Alive);
        assert_eq!(planned_addresses(&cache), None, "{cluster_ip}");
    }
}

#[test]
fn the_service_is_created_before_any_liveness_is_known() {
    let mut cache = Cache::default();
    add_manager(&mut cache, "a", "192.0.2.1");

    let key = Key::new(resource::SERVICES, Some("default"), "kubernetes");
    let plan = reconcile(now(), &key, &cache);

    let [PlanAction::Create { body, .. }] = &plan.actions[..] else { panic!("{plan:?}") };
    assert_eq!(body["spec"]["clusterIP"], ADDRESS);
}
