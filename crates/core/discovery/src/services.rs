//! Services with their EndpointSlices. [`ServiceIndex::update`] returns which of them have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_ip_family::{IpFamily, last_bits};
use pontoon_model::names::{
    ANNOTATION_AWAITS_SUCCESSOR, ANNOTATION_DRAINING, ANNOTATION_EXCLUSIVE, LABEL_HEADLESS,
    LABEL_SERVICE_NAME, LABEL_SERVICE_PROXY_NAME,
};

/// The default timeout of session affinity, in seconds.
const DEFAULT_AFFINITY_SECONDS: u64 = 10_800;
/// The longest session affinity: a day, as in Kubernetes.
const MAX_AFFINITY_SECONDS: u64 = 86_400;

/// Namespace and name.
pub type ObjectKey = (String, String);

/// Objects by namespace and name, in a persistent map: a copy is cheap, and the cost of a
/// comparison depends on the number of differences.
pub type ObjectMap<K> = OrdMap<ObjectKey, Arc<K>>;

/// The transport of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PortProtocol {
    /// TCP, the default.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl PortProtocol {
    /// Parses Kubernetes' spelling; the default is TCP, and an unknown protocol is `None`.
    pub fn parse(text: Option<&str>) -> Option<Self> {
        match text {
            None | Some("" | "TCP") => Some(Self::Tcp),
            Some("UDP") => Some(Self::Udp),
            Some("SCTP") => Some(Self::Sctp),
            Some(_) => None,
        }
    }

    /// The lower-case name, as in `_tcp` of an SRV record.
    pub fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// A node to which this node's overlay is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnreachableNode {
    /// Its pod range. Pods with host networking need no overlay.
    pub pods: Ipv4Net,
    /// Whether pods still reach each other in the pod network.
    pub has_direct_route: bool,
    /// Whether the cut path is that of the tunnel. If not, encrypted networks may still work.
    pub is_encrypted: bool,
}

/// Such nodes by their names.
pub type UnreachableNodes = BTreeMap<String, UnreachableNode>;

/// All Services with their EndpointSlices.
#[derive(Debug, Default)]
pub struct ServiceIndex {
    services: ObjectMap<Service>,
    slices: ObjectMap<EndpointSlice>,
    /// The names of each Service's EndpointSlices, which are in its namespace.
    slice_names: BTreeMap<ObjectKey, BTreeSet<String>>,
    unreachable: UnreachableNodes,
    /// The Services that a change of those nodes has affected since the last update.
    affected: BTreeSet<ObjectKey>,
}

impl ServiceIndex {
    /// Sets the nodes whose pods are backends only if there are no others. Returns whether that is
    /// a change. The next update then returns the affected Services.
    pub fn set_unreachable(&mut self, nodes: UnreachableNodes) -> bool {
        if self.unreachable == nodes {
            return false;
        }

        let is_affected = |slice: &&Arc<EndpointSlice>| {
            let endpoints = slice.endpoints.iter().flatten();
            let mut names = endpoints.filter_map(|endpoint| endpoint.node_name.as_ref());
            names.any(|name| self.unreachable.get(name) != nodes.get(name))
        };
        let slices = self.slices.values().filter(is_affected);
        self.affected.extend(slices.filter_map(|slice| service_of(slice)));
        self.unreachable = nodes;
        true
    }

    /// Replaces the objects with the newest ones. Returns the keys of the Services that changed or
    /// whose endpoints changed, including deleted ones.
    pub fn update(
        &mut self,
        services: &ObjectMap<Service>,
        slices: &ObjectMap<EndpointSlice>,
    ) -> BTreeSet<ObjectKey> {
        let changed = self.services.diff(services).map(|item| old_and_new(item).0.clone());
        let mut changed: BTreeSet<_> = changed.collect();
        changed.append(&mut self.affected);
        for item in self.slices.diff(slices) {
            let ((_, name), old, new) = old_and_new(item);
            // A slice can move from one Service to another.
            if let Some(service) = old.and_then(|slice| service_of(slice)) {
                if let Some(names) = self.slice_names.get_mut(&service) {
                    names.remove(name);
                    if names.is_empty() {
                        self.slice_names.remove(&service);
                    }
                }
                changed.insert(service);
            }
            if let Some(service) = new.and_then(|slice| service_of(slice)) {
                self.slice_names.entry(service.clone()).or_default().insert(name.clone());
                changed.insert(service);
            }
        }
        (self.services, self.slices) = (services.clone(), slices.clone());
        changed
    }

    /// A Service with its endpoints.
    pub fn get(&self, key: &ObjectKey) -> Option<ServiceEndpoints<'_>> {
        let slice = |name: &String| self.slices.get(&(key.0.clone(), name.clone()));
        let slices = self.slice_names.get(key).into_iter().flatten().filter_map(slice);
        let service = self.services.get(key)?;
        let slices = slices.map(AsRef::as_ref).collect();
        Some(ServiceEndpoints { service, slices, unreachable: &self.unreachable })
    }
}

/// The key of a difference between two maps, with the old value (`None` if the key was added) and
/// the new one (`None` if it was removed).
pub fn old_and_new<'a, K, V>(
    item: DiffItem<'a, 'a, K, V>,
) -> (&'a K, Option<&'a V>, Option<&'a V>) {
    match item {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Update { old: (_, old), new: (key, new) } => (key, Some(old), Some(new)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
    }
}

/// The key of an EndpointSlice's Service; `None` if the slice has no Service, or no IP
/// addresses.
fn service_of(slice: &EndpointSlice) -> Option<ObjectKey> {
    let namespace = slice.metadata.namespace.clone()?;
    let service = slice.metadata.labels.as_ref()?.get(LABEL_SERVICE_NAME)?.clone();
    IpFamily::named(&slice.address_type).map(|_| (namespace, service))
}

/// A Service with its EndpointSlices.
#[derive(Debug)]
pub struct ServiceEndpoints<'a> {
    pub service: &'a Service,
    pub slices: Vec<&'a EndpointSlice>,
    unreachable: &'a UnreachableNodes,
}

impl ServiceEndpoints<'_> {
    /// The Service's cluster IPs; none if it is headless, external or has none yet.
    pub fn cluster_ips(&self) -> impl Iterator<Item = IpAddr> {
        let specs = self.service.spec.iter();
        let specs = specs.filter(|spec| spec.type_.as_deref() != Some("ExternalName"));
        let all = specs
            .flat_map(|it| it.cluster_ip.iter().chain(it.cluster_ips.iter().flatten().skip(1)));
        all.filter_map(|address| address.parse().ok())
    }

    pub fn cluster_ip(&self, family: IpFamily) -> Option<IpAddr> {
        self.cluster_ips().find(|address| IpFamily::of(*address) == family)
    }

    /// Whether connections to the Service go only to backends on the client's node:
    /// `internalTrafficPolicy: Local`.
    pub fn is_internal_local(&self) -> bool {
        let policy = self.service.spec.as_ref().and_then(|s| s.internal_traffic_policy.as_deref());
        policy == Some("Local")
    }

    /// How long a client keeps its backend, with `sessionAffinity: ClientIP`.
    pub fn affinity(&self) -> Option<Duration> {
        let spec = self.service.spec.as_ref()?;
        if spec.session_affinity.as_deref() != Some("ClientIP") {
            return None;
        }
        let config = spec.session_affinity_config.as_ref();
        let timeout = config.and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
        let seconds = timeout.and_then(|seconds| u64::try_from(seconds).ok());
        let seconds = seconds.unwrap_or(DEFAULT_AFFINITY_SECONDS);
        Some(Duration::from_secs(seconds.clamp(1, MAX_AFFINITY_SECONDS)))
    }

    /// Whether nodes serve the Service's cluster IP and node ports.
    pub fn is_proxied(&self) -> bool {
        is_proxied(&self.service.metadata)
    }

    /// Whether the last ready pod is being replaced, so that new connections should wait.
    pub fn awaits_successor(&self) -> bool {
        self.slice_annotations(ANNOTATION_AWAITS_SUCCESSOR).next().is_some()
    }

    /// The addresses of the pods that stop as soon as their open requests have ended.
    pub fn draining(&self) -> Vec<IpAddr> {
        let lists = self.slice_annotations(ANNOTATION_DRAINING);
        lists.flat_map(|list| list.split(',')).filter_map(|address| address.parse().ok()).collect()
    }

    /// Whether only the listed endpoints may keep their connections, as for a database's primary.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.slice_annotations(ANNOTATION_EXCLUSIVE).next().is_some()
    }

    /// For such a Service, the addresses of its endpoints, ready or not.
    pub fn exclusive_addresses(&self) -> Option<BTreeSet<IpAddr>> {
        let endpoints = self.slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        self.is_exclusive().then(|| endpoints.flat_map(addresses).collect())
    }

    /// For such a Service, the names of containers that lead to its virtual IPs instead.
    pub(crate) fn container_names(&self) -> BTreeSet<String> {
        let lists = self.slice_annotations(ANNOTATION_EXCLUSIVE);
        lists.filter_map(|list| serde_json::from_str::<Vec<String>>(list).ok()).flatten().collect()
    }

    fn slice_annotations(&self, name: &'static str) -> impl Iterator<Item = &String> {
        self.slices.iter().filter_map(move |slice| slice.metadata.annotations.as_ref()?.get(name))
    }

    /// The endpoint's node, if the endpoint is a pod behind a cut overlay.
    pub(crate) fn unreachable_node(&self, endpoint: &Endpoint) -> Option<&UnreachableNode> {
        let node = self.unreachable.get(endpoint.node_name.as_ref()?)?;
        addresses(endpoint).any(|address| node.pods.contains(&last_bits(address))).then_some(node)
    }

    /// Where new connections to the port with that name and protocol go, among this family's
    /// endpoints on `node` or else among all: to the ready ones, or without any to those that
    /// terminate but still serve. Unreachable ones count only if they are the last. Sorted, and
    /// without duplicates.
    pub fn backends(
        &self,
        family: IpFamily,
        port: Option<&str>,
        protocol: PortProtocol,
        node: Option<&str>,
    ) -> Vec<SocketAddr> {
        // A headless Service has no service rules, but may be the backend of an Ingress.
        let is_headless = self.cluster_ips().next().is_none();
        let slices = || self.slices.iter().filter(|slice| slice.address_type == family.name());
        // Unlike a TCP connection, a UDP flow that still works would lose its skipped backend.
        let skips =
            |node: &UnreachableNode| !node.has_direct_route || protocol == PortProtocol::Tcp;
        let targets = |is_included: fn(&Endpoint) -> bool| {
            let (mut targets, mut skipped) = (BTreeSet::new(), BTreeSet::new());
            for slice in slices().filter(|s| is_headless || is_proxied(&s.metadata)) {
                let Some(number) = slice_port(slice, port, protocol) else { continue };
                let all = slice.endpoints.iter().flatten().filter(|e| is_included(e));
                let near = all.filter(|e| node.is_none() || e.node_name.as_deref() == node);
                for endpoint in near {
                    let is_skipped = self.unreachable_node(endpoint).is_some_and(skips);
                    let group = if is_skipped { &mut skipped } else { &mut targets };
                    group.extend(addresses(endpoint).map(|ip| SocketAddr::new(ip, number)));
                }
            }
            if targets.is_empty() { skipped } else { targets }
        };
        let ready = targets(is_ready);
        Vec::from_iter(if ready.is_empty() { targets(is_last_resort) } else { ready })
    }
}

/// Whether a Service or slice has none of the labels for which kube-proxy leaves it alone.
fn is_proxied(meta: &ObjectMeta) -> bool {
    let has_label = |name| meta.labels.as_ref().is_some_and(|labels| labels.contains_key(name));
    !has_label(LABEL_SERVICE_PROXY_NAME) && !has_label(LABEL_HEADLESS)
}

/// Whether the endpoint gets new connections, which is the default. With
/// `publishNotReadyAddresses` it is ready even while it terminates.
pub fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
}

/// Whether the endpoint's pod is being deleted.
pub fn is_terminating(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.terminating).unwrap_or(false)
}

/// Whether the endpoint gets new connections while none is ready.
fn is_last_resort(endpoint: &Endpoint) -> bool {
    let serving = endpoint.conditions.as_ref().and_then(|conditions| conditions.serving);
    is_terminating(endpoint) && serving.unwrap_or(true)
}

/// The endpoint's valid addresses.
pub(crate) fn addresses(endpoint: &Endpoint) -> impl Iterator<Item = IpAddr> + '_ {
    endpoint.addresses.iter().filter_map(|address| address.parse().ok())
}

/// The slice's port number for the Service port of that name and protocol.
pub(crate) fn slice_port(
    slice: &EndpointSlice,
    name: Option<&str>,
    protocol: PortProtocol,
) -> Option<u16> {
    let name = name.unwrap_or_default();
    let port = slice.ports.iter().flatten().find(|port| {
        port.name.as_deref().unwrap_or_default() == name
            && PortProtocol::parse(port.protocol.as_deref()) == Some(protocol)
    })?;
    port.port.and_then(|number| u16::try_from(number).ok()).filter(|&number| number != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn key(name: &str) -> ObjectKey {
        ("d".to_owned(), name.to_owned())
    }

    fn service() -> Arc<Service> {
        Arc::new(Service::default())
    }

    /// An EndpointSlice of this Service with one endpoint. `family` is its `addressType`.
    fn slice(service: &str, family: &str) -> Arc<EndpointSlice> {
        let labels = json!({"kubernetes.io/service-name": service});
        let body = json!({"metadata": {"namespace": "d", "labels": labels},
            "addressType": family, "endpoints": [{"addresses": ["10.244.1.2"]}]});
        Arc::new(serde_json::from_value(body).unwrap())
    }

    #[test]
    fn update_returns_only_changed_services() {
        let (mut index, mut slices) = (ServiceIndex::default(), ObjectMap::new());
        let mut services: ObjectMap<_> =
            (0..1000).map(|number| (key(&format!("s{number}")), service())).collect();
        assert_eq!(index.update(&services, &slices).len(), 1000);
        assert!(index.update(&services, &slices).is_empty());
        // Slices with host names are ignored. A slice may come before its Service, here `new`.
        for (name, service, family) in [
            ("slice-1", "s7", "IPv4"),
            ("slice-2", "s7", "IPv4"),
            ("slice-3", "s8", "FQDN"),
            ("slice-4", "new", "IPv4"),
        ] {
            slices.insert(key(name), slice(service, family));
        }
        assert_eq!(index.update(&services, &slices), [key("new"), key("s7")].into());
        assert_eq!(index.get(&key("s7")).unwrap().slices.len(), 2);
        assert!(index.get(&key("new")).is_none());
        // A new Service, a deleted one, and a slice that moves from s7 to s8.
        services.insert(key("new"), service());
        services.remove(&key("s9"));
        slices.insert(key("slice-1"), slice("s8", "IPv4"));
        let changed = index.update(&services, &slices);
        assert_eq!(changed, [key("new"), key("s7"), key("s8"), key("s9")].into());
        let counts = ["new", "s7", "s8"].map(|name| index.get(&key(name)).unwrap().slices.len());
        assert_eq!(counts, [1, 1, 1]);
    }

    /// Maps of this size share nodes with their copies, and a comparison skips shared nodes.
    #[test]
    fn update_notices_a_change_of_any_single_service() {
        let services: ObjectMap<_> =
            (0..100).map(|number| (key(&format!("s{number}")), service())).collect();
        for name in services.keys() {
            let mut index = ServiceIndex::default();
            index.update(&services, &ObjectMap::new());
            let mut changed = services.clone();
            let new = json!({"metadata": {"generation": 2}});
            changed.insert(name.clone(), Arc::new(serde_json::from_value(new).unwrap()));
            assert_eq!(index.update(&changed, &ObjectMap::new()), [name.clone()].into());
        }
    }
}
