//! The Service `kubernetes` in the namespace `default`, through which pods reach the API server.
//! Its endpoints are the managers that respond, so that no connection waits for a dead one.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Node, Service,
};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, ClusterSettings, Key, Liveness};
use pontoon_model::node_state::NodeExt;
use pontoon_model::{names, resource};
use serde_json::{Value, json};

use crate::edit;
use crate::plan::{Plan, PlanAction};

const NAMESPACE: Option<&str> = Some(names::NAMESPACE_DEFAULT);
const NAME: &str = names::API_SERVICE;
/// The port of the service.
const PORT: i32 = 443;
const PORT_NAME: &str = "https";

/// The Service, whenever it, its Endpoints or a manager changes.
pub(crate) fn keys(change: &CacheChange, _cache: &Cache) -> Vec<Key> {
    // The Service and its Endpoints have the same name.
    let has_name = change.key.namespace.as_deref() == NAMESPACE && change.key.name == NAME;
    let mut nodes = change.states().filter_map(|state| state.get::<Node>());
    let is_relevant = has_name || nodes.any(|node| is_manager(node));
    is_relevant.then(|| Key::new(resource::SERVICES, NAMESPACE, NAME)).into_iter().collect()
}

/// Creates the Service and keeps its Endpoints up to date. A Service of that name with another
/// cluster IP than this controller assigns was created by a user, and is left alone.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    if cache.related::<Node>(&Relation::Manager).next().is_none() {
        return plan;
    }

    // The first pods get its address in their environment, so it does not wait for liveness.
    match cache.get::<Service>(NAMESPACE, NAME) {
        None => plan.push(PlanAction::Create {
            resource: resource::SERVICES,
            namespace: key.namespace.clone(),
            body: service(&cache.settings),
        }),
        Some(service) if has_cluster_ip(service, cache.settings.api_address()) => {}
        Some(_users_service) => return plan,
    }

    let existing_endpoints = cache.get::<Endpoints>(NAMESPACE, NAME);
    let managers = manager_addresses(cache, existing_endpoints.map(AsRef::as_ref));
    if managers.is_empty() {
        return plan;
    }

    let subsets = Some(vec![subset(managers, cache.settings.api_port)]);
    match existing_endpoints {
        None => plan.push(PlanAction::Create {
            resource: resource::ENDPOINTS,
            namespace: key.namespace.clone(),
            body: json!({
                "apiVersion": "v1",
                "kind": "Endpoints",
                "metadata": {"name": NAME, "namespace": names::NAMESPACE_DEFAULT},
                "subsets": edit::to_json(&subsets),
            }),
        }),
        Some(existing) if existing.subsets != subsets => {
            let mut updated = Endpoints::clone(existing);
            updated.subsets = subsets;
            let key = Key::new(resource::ENDPOINTS, NAMESPACE, NAME);
            plan.push(PlanAction::Update { key, body: edit::to_json(&updated) });
        }
        Some(_) => {}
    }
    plan
}

fn has_cluster_ip(service: &Service, address: Ipv4Addr) -> bool {
    let cluster_ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
    cluster_ip.and_then(|text| text.parse().ok()) == Some(address)
}

/// The addresses of the managers that respond and are not stalled, sorted. A manager whose liveness
/// is not known yet, as after a change of leader, stays if the existing Endpoints list it.
fn manager_addresses(cache: &Cache, existing_endpoints: Option<&Endpoints>) -> Vec<String> {
    let is_listed = |node: &Node| {
        let subsets = existing_endpoints.and_then(|endpoints| endpoints.subsets.as_deref());
        let subsets = subsets.unwrap_or_default().iter();
        let mut listed = subsets.flat_map(|subset| subset.addresses.iter().flatten());
        internal_ip(node).is_some_and(|ip| listed.any(|address| address.ip == ip.to_string()))
    };
    let responds = |node: &Node| {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        match cache.liveness(name) {
            _ if node.has_stalled_store() => false,
            Some(liveness) => liveness == Liveness::Alive,
            None => is_listed(node),
        }
    };
    let nodes = cache.related::<Node>(&Relation::Manager).filter(|node| responds(node));
    let mut addresses: Vec<Ipv4Addr> = nodes.filter_map(|node| internal_ip(node)).collect();
    addresses.sort_unstable();
    addresses.iter().map(Ipv4Addr::to_string).collect()
}

fn is_manager(node: &Node) -> bool {
    let labels = node.metadata.labels.as_ref();
    labels.is_some_and(|labels| labels.contains_key(names::LABEL_CONTROL_PLANE))
}

fn internal_ip(node: &Node) -> Option<Ipv4Addr> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses.iter().find(|a| a.type_ == "InternalIP")?.address.parse().ok()
}

fn subset(managers: Vec<String>, port: u16) -> EndpointSubset {
    let address = |ip| EndpointAddress { ip, ..EndpointAddress::default() };
    EndpointSubset {
        addresses: Some(managers.into_iter().map(address).collect()),
        ports: Some(vec![EndpointPort {
            name: Some(PORT_NAME.to_owned()),
            port: port.into(),
            protocol: Some("TCP".to_owned()),
            ..EndpointPort::default()
        }]),
        ..EndpointSubset::default()
    }
}

fn service(settings: &ClusterSettings) -> Value {
    let labels = BTreeMap::from([("component", "apiserver"), ("provider", "kubernetes")]);
    let port = json!({"name": PORT_NAME, "port": PORT, "protocol": "TCP", "targetPort": settings.api_port});
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": NAME, "namespace": names::NAMESPACE_DEFAULT, "labels": labels},
        "spec": {"type": "ClusterIP", "clusterIP": settings.api_address().to_string(), "ports": [port]},
    })
}
