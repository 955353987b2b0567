//! Computes the backends of a Service, which the controllers of Endpoints and EndpointSlices write
//! as endpoints.

mod primary;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_ip_family::IpFamily;
use pontoon_model::ip_families::pod_address;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_ZONE};
use pontoon_model::pod_resources::lasting_containers;
use pontoon_model::pod_state::{PodConditionType, PodExt};
use pontoon_model::{drain, resource, sleep};

pub(crate) use self::primary::PairRoute;
use crate::failover;
use crate::fencing;
use crate::node_lifecycle::was_marked_not_ready;

/// The port of a backend to which connections to a port of the Service go.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BackendPort {
    pub(crate) name: String,
    pub(crate) number: i32,
    pub(crate) protocol: String,
    pub(crate) app_protocol: Option<String>,
}

/// A pod that matches the selector of the Service. `ready`, `serving` and `terminating` are the
/// conditions of an endpoint in the EndpointSlice API.
#[derive(Clone, Debug)]
pub(crate) struct ServiceBackend {
    pub(crate) pod: Arc<Pod>,
    pub(crate) address: String,
    pub(crate) node: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) hostname: Option<String>,
    /// The pod is ready and its node is not lost, or the Service has no such pod. A draining pod
    /// does not serve: as a last resort, it would never run out of requests.
    pub(crate) serving: bool,
    pub(crate) terminating: bool,
    /// The pod gets new connections: it is serving and not terminating, or the Service publishes
    /// pods that are not ready, or the pod is a Compose replica and none of them is ready.
    pub(crate) ready: bool,
}

impl ServiceBackend {
    pub(crate) fn reference(&self) -> ObjectReference {
        let meta = &self.pod.metadata;
        ObjectReference {
            kind: Some("Pod".to_owned()),
            name: meta.name.clone(),
            namespace: meta.namespace.clone(),
            uid: meta.uid.clone(),
            ..ObjectReference::default()
        }
    }

    pub(crate) fn uid(&self) -> &str {
        self.pod.metadata.uid.as_deref().unwrap_or_default()
    }
}

/// Backends by their ports. These differ if a Service refers to a container port by name, which may
/// have another number in each pod.
pub(crate) type BackendsByPorts = BTreeMap<Vec<BackendPort>, Vec<ServiceBackend>>;

/// The Deployment of the Docker service whose tasks a Service selects.
#[must_use]
pub fn selected_workload<'c>(service: &Service, cache: &'c Cache) -> Option<&'c Arc<Deployment>> {
    cache.get(service.metadata.namespace.as_deref(), selector(service)?.get(LABEL_DOCKER_SERVICE)?)
}

/// Whether the tasks of a Service belong to a stack that is not fully awake.
#[must_use]
pub fn is_asleep(service: &Service, cache: &Cache) -> bool {
    selected_workload(service, cache).is_some_and(|workload| sleep::is_marked(workload))
}

/// The Services for which a change of a Deployment alters [`is_asleep`].
#[must_use]
pub fn keys_of_sleep(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let [was_marked, is_marked] = [&change.old, &change.new].map(|state| {
        let workload = state.as_ref().and_then(|state| state.get::<Deployment>());
        workload.is_some_and(|workload| sleep::is_marked(workload))
    });
    if was_marked == is_marked {
        return Vec::new();
    }

    let services = cache.entries(resource::SERVICES, Some(change.key.namespace()));
    let selecting = services.filter(|(_, entry)| {
        let labels = entry.get::<Service>().and_then(|service| selector(service));
        labels.and_then(|labels| labels.get(LABEL_DOCKER_SERVICE)) == Some(&change.key.name)
    });
    selecting.map(|(key, _)| key.clone()).collect()
}

/// The Services that a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let mut keys = Vec::new();
    if change.key.is(resource::SERVICES) {
        keys.push(change.key.clone());
    } else if change.key.is(resource::NODES) {
        if changes_endpoints(change) {
            for pod in cache.pods_on(&change.key.name) {
                let labels = pod.metadata.labels.as_ref();
                add_selecting_services(cache, pod.metadata.namespace.as_deref(), labels, &mut keys);
            }
        }
    } else if change.key.is(resource::PODS) {
        let mut labels: Vec<_> = change.states().map(|state| &state.meta().labels).collect();
        labels.dedup();
        for labels in labels {
            let namespace = change.key.namespace.as_deref();
            add_selecting_services(cache, namespace, Some(labels), &mut keys);
        }
    }
    if change.key.is(resource::PODS) || change.key.is(resource::POSTGRES_PAIRS) {
        keys.extend(primary::keys(change, cache));
    }
    keys.sort();
    keys.dedup();
    keys
}

/// Whether the change of a node concerns the endpoints there: it was added or removed, or its
/// liveness, its zone or its evicting taints changed.
pub(crate) fn changes_endpoints(change: &CacheChange) -> bool {
    let zone =
        |e: &Option<Arc<pontoon_cache::CachedObject>>| e.as_ref().map(|e| zone_of(e.get::<Node>()));
    let taints = |e: &Option<Arc<pontoon_cache::CachedObject>>| {
        let node = e.as_ref().and_then(|e| e.get::<Node>());
        node.map(|node| failover::no_execute_taints(node).count())
    };
    change.liveness_changed
        || zone(&change.old) != zone(&change.new)
        || taints(&change.old) != taints(&change.new)
}

fn zone_of(node: Option<&Arc<Node>>) -> Option<String> {
    node?.metadata.labels.as_ref()?.get(LABEL_ZONE).cloned()
}

/// Adds the Services whose selector matches the labels.
fn add_selecting_services(
    cache: &Cache,
    namespace: Option<&str>,
    labels: Option<&BTreeMap<String, String>>,
    keys: &mut Vec<Key>,
) {
    let Some(labels) = labels else { return };
    keys.extend(
        cache.services_selecting(namespace.unwrap_or_default(), labels).into_iter().cloned(),
    );
}

/// The selector of a Service; `None` if users manage its endpoints.
pub fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let spec = service.spec.as_ref()?;
    let is_external_name = spec.type_.as_deref() == Some("ExternalName");
    spec.selector.as_ref().filter(|s| !s.is_empty() && !is_external_name)
}

/// Whether a pod has the target port of a Service's port. Only a named port can be missing.
pub fn has_target_port(port: &ServicePort, pod: &Pod) -> bool {
    backend_port(port, pod).is_some()
}

/// The backends of a Service in one family, sorted by the names of the pods.
pub(crate) fn backends_by_ports(
    service: &Service,
    family: IpFamily,
    cache: &Cache,
) -> BackendsByPorts {
    let mut backends = BackendsByPorts::new();
    let (Some(spec), Some(selector)) = (&service.spec, selector(service)) else { return backends };
    let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
    let route = PairRoute::of(service, cache);
    let pods = match route {
        Some(route) => route.pods(),
        None => cache.pods_labelled(namespace, selector).collect(),
    };
    for pod in pods {
        let Some(mut backend) = backend(service, pod, family, cache) else { continue };
        if let Some(route) = route {
            route.set_conditions(&mut backend);
        }
        let service_ports = spec.ports.as_deref().unwrap_or_default();
        let mut ports: Vec<BackendPort> =
            service_ports.iter().filter_map(|port| backend_port(port, pod)).collect();
        ports.sort();
        // A Service that is headless or in a `Network` may have no ports. A pod without the ports
        // of the Service is left out.
        if !ports.is_empty() || service_ports.is_empty() {
            backends.entry(ports).or_default().push(backend);
        }
    }
    let is_recorded = route.is_some_and(PairRoute::is_recorded);
    if !is_recorded && !backends.values().flatten().any(|backend| backend.serving) {
        // The node may only be cut off from the leader, and no other pod is ready.
        for backend in backends.values_mut().flatten().filter(|b| is_only_suspected(&b.pod, cache))
        {
            (backend.serving, backend.ready) = (true, true);
        }
    }
    backends
}

/// Whether the pod was ready when its node last reported, and nothing says that it has stopped.
fn is_only_suspected(pod: &Pod, cache: &Cache) -> bool {
    let was_ready = pod.is_ready()
        || (was_marked_not_ready(pod) && pod.has_true_condition(PodConditionType::ContainersReady));
    was_ready && pod.is_active() && !fencing::has_stopped(cache, pod)
}

/// The backend for a pod that matches the selector; `None` if it is finished or has no address yet.
fn backend(
    service: &Service,
    pod: &Arc<Pod>,
    family: IpFamily,
    cache: &Cache,
) -> Option<ServiceBackend> {
    if pod.is_finished() {
        return None;
    }
    let address = pod_address(pod, family)?.to_owned();
    let spec = pod.spec.as_ref()?;
    let publishes_not_ready =
        service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses) == Some(true);
    // Pods whose `subdomain` names a Service have a DNS record of their own below it.
    let has_dns_name = spec.subdomain.is_some() && spec.subdomain == service.metadata.name;
    let hostname = spec.hostname.clone().filter(|h| has_dns_name && !h.is_empty());
    Some(ServiceBackend { hostname, ..backend_at(pod, address, publishes_not_ready, cache) })
}

/// The backend for a pod that has this address.
pub(crate) fn backend_at(
    pod: &Arc<Pod>,
    address: String,
    publishes_not_ready: bool,
    cache: &Cache,
) -> ServiceBackend {
    let node = pod.node_name().map(str::to_owned);
    let is_node_lost = node.as_deref().is_some_and(|n| cache.is_lost(n));
    let serving = pod.is_ready() && !is_node_lost && drain::timeout(pod).is_none();
    let terminating = pod.is_terminating();
    let zone = node.as_deref().and_then(|n| zone_of(cache.node(n)));
    ServiceBackend {
        pod: Arc::clone(pod),
        address,
        node,
        zone,
        hostname: None,
        serving,
        terminating,
        ready: publishes_not_ready || (serving && !terminating),
    }
}

/// The port of the pod for a port of the Service; `None` if the Service refers to it by a name that
/// no container port has.
pub(crate) fn backend_port(port: &ServicePort, pod: &Pod) -> Option<BackendPort> {
    let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
    let number = match &port.target_port {
        None | Some(IntOrString::Int(0)) => port.port,
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(name)) => named_port(pod, name, &protocol)?,
    };
    Some(BackendPort {
        name: port.name.clone().unwrap_or_default(),
        number,
        protocol,
        app_protocol: port.app_protocol.clone(),
    })
}

/// The number of a named port of a container or sidecar.
fn named_port(pod: &Pod, name: &str, protocol: &str) -> Option<i32> {
    let containers = pod.spec.iter().flat_map(lasting_containers);
    let mut ports = containers.flat_map(|c| c.ports.iter().flatten());
    let has_name_and_protocol = |p: &&k8s_openapi::api::core::v1::ContainerPort| {
        p.name.as_deref() == Some(name) && p.protocol.as_deref().unwrap_or("TCP") == protocol
    };
    ports.find(has_name_and_protocol).map(|p| p.container_port)
}
