//! The EndpointSlice controller, for Services with a selector.

mod fallback;
mod handover;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_ip_family::IpFamily;
use pontoon_model::names::{ANNOTATION_EXCLUSIVE, LABEL_HEADLESS, LABEL_SERVICE_NAME};
use pontoon_model::{ip_families, resource};

use self::handover::Handover;
use crate::edit;
use crate::plan::{Plan, PlanAction};
use crate::service_backends::{self, BackendPort, PairRoute};
use crate::slice_writer::{Annotations, SliceWriter};

/// The label with the name of the controller that manages the slice.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "endpointslice-controller.k8s.io";

/// The Services whose slices a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::DEPLOYMENTS) {
        return service_backends::keys_of_sleep(change, cache);
    }
    if !change.key.is(resource::ENDPOINT_SLICES) {
        return service_backends::keys(change, cache);
    }
    let service_name =
        |e: &Arc<pontoon_cache::CachedObject>| e.meta().labels.get(LABEL_SERVICE_NAME).cloned();
    let namespace = change.key.namespace.as_deref();
    let mut keys: Vec<Key> = change
        .states()
        .filter_map(service_name)
        .map(|service| Key::new(resource::SERVICES, namespace, &service))
        .collect();
    keys.dedup();
    keys
}

/// Brings the slices in line with the Service's pods, with as few writes as possible.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let namespace = key.namespace.as_deref();
    let mut existing = managed_by(MANAGER, key, cache);
    let service = cache.get::<Service>(namespace, &key.name);
    let service = service.filter(|s| s.metadata.deletion_timestamp.is_none());
    if let Some(service) = service.filter(|s| service_backends::selector(s).is_some()) {
        let by_family: Vec<_> = ip_families::of_service(service)
            .into_iter()
            .map(|family| (family, service_backends::backends_by_ports(service, family, cache)))
            .collect();
        let backends: Vec<_> =
            by_family.iter().flat_map(|(_, by_ports)| by_ports.values().flatten()).collect();
        let handover = Handover::of(now, service, &backends, &existing, cache);
        if let Some(remaining) = handover.remaining(now) {
            plan.requeue_in(remaining);
        }

        let exclusive = exclusive_annotation(service, &existing, cache);
        let annotate = |endpoints: &[Endpoint], annotations: &mut Annotations| {
            handover.annotate(endpoints, annotations);
            annotations.remove(ANNOTATION_EXCLUSIVE);
            annotations.extend(exclusive.clone().map(|it| (ANNOTATION_EXCLUSIVE.to_owned(), it)));
        };
        let mut writer = SliceWriter {
            owner: key,
            uid: service.metadata.uid.as_deref().unwrap_or_default(),
            labels: labels(key, service),
            family: IpFamily::V4,
            annotate: &annotate,
            keeps_empty: true,
            cache,
            plan: &mut plan,
            created: 0,
        };
        for (family, mut backends_by_ports) in by_family {
            if !handover.holds_connections() && exclusive.is_none() {
                fallback::use_running_replicas(&mut backends_by_ports, cache);
            }
            if backends_by_ports.is_empty() {
                // An empty slice tells clients that the Service has no endpoints.
                let (no_ports, no_backends) = (Vec::new(), Vec::new());
                backends_by_ports.insert(no_ports, no_backends);
            }
            writer.family = family;
            for (ports, backends) in backends_by_ports {
                let ports: Vec<EndpointPort> = ports.iter().map(to_endpoint_port).collect();
                let is_matching = |s: &Arc<EndpointSlice>| {
                    is_owned_by(s, service)
                        && s.address_type == family.name()
                        && has_ports(s, &ports)
                };
                let (matching, remaining) = existing.into_iter().partition(is_matching);
                existing = remaining;
                writer.write(&ports, matching, backends);
            }
        }
    }
    // Slices with other ports or families than the backends, and those of a deleted Service.
    plan.actions.extend(existing.iter().map(|slice| delete(slice)));
    plan
}

/// The value of [`ANNOTATION_EXCLUSIVE`], for a Service that leads to a recorded primary.
fn exclusive_annotation(
    service: &Service,
    slices: &[Arc<EndpointSlice>],
    cache: &Cache,
) -> Option<String> {
    let route = PairRoute::of(service, cache).filter(|route| route.is_recorded())?;
    // The names stay while the container is replaced.
    let remembered = || {
        let mut annotations = slices.iter().filter_map(|slice| slice.metadata.annotations.as_ref());
        annotations.find_map(|all| all.get(ANNOTATION_EXCLUSIVE).cloned())
    };
    let names = route.container_names(service).map(|names| edit::to_json(&names).to_string());
    Some(names.or_else(remembered).unwrap_or_else(|| "[]".to_owned()))
}

/// Whether the slice belongs to this Service, and not to a deleted one of the same name, whose
/// slices the garbage collector removes.
fn is_owned_by(slice: &EndpointSlice, service: &Service) -> bool {
    let mut owners = slice.metadata.owner_references.iter().flatten();
    owners.any(|owner| Some(&owner.uid) == service.metadata.uid.as_ref())
}

/// The slices of a Service that the controller `manager` manages.
pub(crate) fn managed_by(manager: &str, key: &Key, cache: &Cache) -> Vec<Arc<EndpointSlice>> {
    let of_service = Relation::SliceOf(key.namespace().to_owned(), key.name.clone());
    let slices = cache.related::<EndpointSlice>(&of_service);
    let is_managed = |slice: &&Arc<EndpointSlice>| {
        let labels = slice.metadata.labels.as_ref();
        labels.and_then(|labels| labels.get(MANAGED_BY)).is_some_and(|name| name == manager)
            && slice.metadata.deletion_timestamp.is_none()
    };
    slices.filter(is_managed).map(Arc::clone).collect()
}

fn has_ports(slice: &EndpointSlice, ports: &[EndpointPort]) -> bool {
    slice.ports.as_deref().unwrap_or_default() == ports
}

fn labels(key: &Key, service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(LABEL_SERVICE_NAME.to_owned(), key.name.clone());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let spec = service.spec.as_ref();
    if spec.and_then(|s| s.cluster_ip.as_deref()) == Some("None") {
        labels.insert(LABEL_HEADLESS.to_owned(), String::new());
    }
    labels
}

fn to_endpoint_port(port: &BackendPort) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()),
        port: Some(port.number),
        protocol: Some(port.protocol.clone()),
        app_protocol: port.app_protocol.clone(),
    }
}

pub(crate) fn delete(slice: &EndpointSlice) -> PlanAction {
    let meta = &slice.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    PlanAction::delete(
        Key::new(resource::ENDPOINT_SLICES, meta.namespace.as_deref(), name),
        meta.uid.clone().unwrap_or_default(),
    )
}
