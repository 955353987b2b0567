//! The Endpoints controller, for Services with a selector. Only older clients read Endpoints.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service,
};
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::{ip_families, resource};

use crate::edit;
use crate::plan::{Plan, PlanAction};
use crate::service_backends::{self, BackendPort, ServiceBackend};

/// The label of Endpoints that this controller manages. Those without it belong to users.
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
/// Endpoints are truncated at this number, and annotated with [`OVER_CAPACITY`]. EndpointSlices
/// have no limit.
const MAX_ADDRESSES: usize = 1_000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// The Services whose Endpoints a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::ENDPOINTS) {
        // A Service and its Endpoints have the same name.
        return vec![Key::new(
            resource::SERVICES,
            change.key.namespace.as_deref(),
            &change.key.name,
        )];
    }
    service_backends::keys(change, cache)
}

/// Brings the Endpoints in line with the Service's pods.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let namespace = key.namespace.as_deref();
    let existing = cache.get::<Endpoints>(namespace, &key.name);
    let service = cache.get::<Service>(namespace, &key.name);
    let service = service.filter(|s| s.metadata.deletion_timestamp.is_none());
    let Some(service) = service.filter(|s| service_backends::selector(s).is_some()) else {
        plan.actions.extend(existing.filter(|e| is_managed(e)).map(|e| delete(e)));
        return plan;
    };
    let desired = desired_endpoints(service, cache);
    let endpoints_key = Key::new(resource::ENDPOINTS, namespace, &key.name);
    match existing {
        None => plan.push(PlanAction::Create {
            resource: resource::ENDPOINTS,
            namespace: key.namespace.clone(),
            body: edit::to_json(&desired),
        }),
        Some(existing) if !has_same_content(existing, &desired) => {
            let mut updated = Endpoints::clone(existing);
            updated.metadata.labels.clone_from(&desired.metadata.labels);
            updated.metadata.annotations.clone_from(&desired.metadata.annotations);
            updated.subsets = desired.subsets;
            plan.push(PlanAction::Update { key: endpoints_key, body: edit::to_json(&updated) });
        }
        Some(_) => {}
    }
    plan
}

fn is_managed(endpoints: &Endpoints) -> bool {
    let labels = endpoints.metadata.labels.as_ref();
    labels.and_then(|l| l.get(MANAGED_BY)).is_some_and(|m| m == MANAGER)
}

/// Whether both are equal in what this controller writes.
fn has_same_content(a: &Endpoints, b: &Endpoints) -> bool {
    let written_fields = |e: &Endpoints| {
        let subsets = e.subsets.clone().unwrap_or_default();
        let annotations = e.metadata.annotations.as_ref();
        let over_capacity = annotations.and_then(|a| a.get(OVER_CAPACITY)).cloned();
        (subsets, e.metadata.labels.clone().unwrap_or_default(), over_capacity)
    };
    written_fields(a) == written_fields(b)
}

fn delete(endpoints: &Endpoints) -> PlanAction {
    let meta = &endpoints.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    PlanAction::delete(
        Key::new(resource::ENDPOINTS, meta.namespace.as_deref(), name),
        meta.uid.clone().unwrap_or_default(),
    )
}

fn desired_endpoints(service: &Service, cache: &Cache) -> Endpoints {
    let mut remaining_capacity = MAX_ADDRESSES;
    let mut is_truncated = false;
    let mut subsets = Vec::new();
    let primary = ip_families::of_service(service)[0];
    for (ports, backends) in service_backends::backends_by_ports(service, primary, cache) {
        // A terminating pod that is not ready has no further use.
        let is_listed = |b: &&ServiceBackend| b.ready || !b.terminating;
        let listed: Vec<&ServiceBackend> = backends.iter().filter(is_listed).collect();
        is_truncated |= listed.len() > remaining_capacity;
        let included = &listed[..listed.len().min(remaining_capacity)];
        remaining_capacity -= included.len();
        let (ready, not_ready): (Vec<_>, Vec<_>) = included.iter().partition(|b| b.ready);
        // Empty lists are left out.
        let to_addresses = |backends: Vec<&&ServiceBackend>| {
            let addresses: Vec<EndpointAddress> =
                backends.into_iter().map(|b| to_address(b)).collect();
            Some(addresses).filter(|a| !a.is_empty())
        };
        let ports: Vec<EndpointPort> = ports.iter().map(to_endpoint_port).collect();
        if !included.is_empty() {
            subsets.push(EndpointSubset {
                addresses: to_addresses(ready),
                not_ready_addresses: to_addresses(not_ready),
                ports: Some(ports).filter(|p| !p.is_empty()),
            });
        }
    }
    let mut endpoints = Endpoints::default();
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    endpoints.metadata.name.clone_from(&service.metadata.name);
    endpoints.metadata.namespace.clone_from(&service.metadata.namespace);
    endpoints.metadata.labels = Some(labels);
    if is_truncated {
        let annotations = BTreeMap::from([(OVER_CAPACITY.to_owned(), "truncated".to_owned())]);
        endpoints.metadata.annotations = Some(annotations);
    }
    endpoints.subsets = Some(subsets).filter(|s| !s.is_empty());
    endpoints
}

fn to_address(backend: &ServiceBackend) -> EndpointAddress {
    EndpointAddress {
        ip: backend.address.clone(),
        hostname: backend.hostname.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.reference()),
    }
}

fn to_endpoint_port(port: &BackendPort) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()).filter(|n| !n.is_empty()),
        port: port.number,
        protocol: Some(port.protocol.clone()),
        app_protocol: port.app_protocol.clone(),
    }
}
