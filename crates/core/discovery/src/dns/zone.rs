//! The zone: all DNS names of the cluster. Its maps are persistent, so copies and changes of single
//! Services are cheap.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hickory_proto::rr::Name;
use imbl::{OrdMap, OrdSet};
use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_model::settings::dns::Target;

use super::question::{Question, classify, lower_case};
use super::records::{NameRecords, ServiceRecords, absolute_name};
use super::settings::DnsSettings;
use crate::services::{ObjectKey, ServiceIndex};

/// `namespace.service`, in lower case, so that the Services of a namespace are next to each other.
type ServiceName = Box<str>;

/// The records of an empty non-terminal.
static NO_RECORDS: NameRecords =
    NameRecords { addresses: Vec::new(), ports: Vec::new(), alias: None };

/// All names of the cluster at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterZone {
    domain: String,
    apex: Name,
    /// The cluster's address ranges other than the nodes' pod ranges: the service range.
    ranges: Vec<IpNet>,
    services: OrdMap<ServiceName, Arc<ServiceRecords>>,
    /// Addresses with the Services that have names for them.
    by_address: OrdSet<(IpAddr, ServiceName)>,
    /// Address and namespace of the known pods.
    pods: Arc<HashSet<(IpAddr, Box<str>)>>,
    pod_ranges: OrdSet<IpNet>,
    settings: Arc<DnsSettings>,
    /// The addresses of the built-in proxy, if a custom record needs them.
    proxies: Vec<IpAddr>,
}

/// The result of a lookup.
#[derive(Debug, PartialEq)]
pub(super) enum ZoneLookup<'a> {
    /// The name exists, with these records (perhaps none).
    Name(&'a NameRecords),
    /// A pod's address.
    Pod(IpAddr),
    /// The names of an address of the cluster.
    Address(Vec<&'a Name>),
    /// The name exists without records (an empty non-terminal).
    NoData,
    /// The name does not exist, and the zone is authoritative for it.
    NxDomain,
    /// Not in the zone.
    NotInZone,
}

impl ClusterZone {
    /// A zone without names. `domain` is the cluster's, such as `cluster.local`; if it is not a
    /// valid name, no name is in the zone. `ranges` are the cluster's address ranges other than
    /// those of pods.
    pub fn new(domain: &str, ranges: &[Ipv4Net]) -> Self {
        let domain = domain.trim_end_matches('.').to_ascii_lowercase();
        Self {
            apex: absolute_name(&domain).unwrap_or_else(Name::root),
            domain,
            ranges: ranges.iter().copied().map(IpNet::V4).collect(),
            services: OrdMap::new(),
            by_address: OrdSet::new(),
            pods: Arc::default(),
            pod_ranges: OrdSet::new(),
            settings: Arc::default(),
            proxies: Vec::new(),
        }
    }

    /// Replaces the names of these Services, which are those that [`ServiceIndex::update`]
    /// returned. Invalid names and addresses are ignored.
    pub fn set_services(&mut self, services: &ServiceIndex, changed: &BTreeSet<ObjectKey>) {
        for key in changed {
            let (namespace, name) = (key.0.to_ascii_lowercase(), key.1.to_ascii_lowercase());
            let records = services.get(key).map(|service_endpoints| {
                let full_name = format!("{name}.{namespace}.svc.{}", self.domain);
                Arc::new(ServiceRecords::of(&service_endpoints, &full_name))
            });
            let name = ServiceName::from(format!("{namespace}.{name}"));
            let old = match &records {
                Some(records) => self.services.insert(name.clone(), Arc::clone(records)),
                None => self.services.remove(&name),
            };
            for address in old.iter().flat_map(|old| old.by_address.keys()) {
                self.by_address.remove(&(*address, name.clone()));
            }
            for address in records.iter().flat_map(|records| records.by_address.keys()) {
                self.by_address.insert((*address, name.clone()));
            }
        }
    }

    /// Replaces the pods that this node knows, and the [ranges](Self::pod_ranges) of all nodes, by
    /// which other pods are recognized.
    pub fn set_pods<'a>(&mut self, pods: impl IntoIterator<Item = &'a Pod>, ranges: OrdSet<IpNet>) {
        self.pods = Arc::new(pods.into_iter().flat_map(pod_addresses).collect());
        self.pod_ranges = ranges;
    }

    /// Replaces the custom records and the forwarded zones.
    pub fn set_settings(&mut self, settings: DnsSettings) {
        self.settings = Arc::new(settings);
    }

    pub fn settings(&self) -> &DnsSettings {
        &self.settings
    }

    /// Replaces the addresses of the records that lead to the built-in proxy.
    pub fn set_proxies(&mut self, addresses: Vec<IpAddr>) {
        self.proxies = addresses;
    }

    pub fn proxies(&self) -> &[IpAddr] {
        &self.proxies
    }

    /// Where the custom records lead a name.
    pub(super) fn custom_target(&self, name: &Name) -> Option<Target> {
        let records = Some(&self.settings.records).filter(|records| !records.is_empty())?;
        records.resolve(&lower_case(name)?)
    }

    /// The forwarded zone that contains a name, and its servers.
    pub(super) fn forwarded_zone(&self, name: &Name) -> Option<(&str, &[SocketAddr])> {
        let zones = Some(&self.settings.zones).filter(|zones| !zones.is_empty())?;
        // Labels may have any bytes, as in DNS-SD, but those of a zone don't.
        let mut suffixes = (0..name.iter().count()).rev().map(|labels| name.trim_to(labels));
        let text = lower_case(name).or_else(|| suffixes.find_map(|suffix| lower_case(&suffix)))?;
        zones.find(&text)
    }

    /// The pod ranges of a node, without host bits.
    pub fn pod_ranges(node: &Node) -> BTreeSet<IpNet> {
        let specs = node.spec.iter();
        let ranges = specs.flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
        ranges.filter_map(|range| Some(range.parse::<IpNet>().ok()?.trunc())).collect()
    }

    /// The cluster's domain in lower case, without a final dot.
    pub(super) fn domain(&self) -> &str {
        &self.domain
    }

    /// The domain's own name, the owner of its SOA record.
    pub(super) fn apex(&self) -> &Name {
        &self.apex
    }

    /// Looks up a name.
    pub(super) fn find(&self, name: &Name) -> ZoneLookup<'_> {
        let Some(text) = lower_case(name) else {
            return if self.apex.zone_of(name) {
                ZoneLookup::NxDomain
            } else {
                ZoneLookup::NotInZone
            };
        };
        match classify(&text, &self.domain) {
            Question::InCluster(key) => {
                self.entry(key).map_or(ZoneLookup::NxDomain, ZoneLookup::Name)
            }
            Question::MaybeInCluster(key) => {
                self.entry(key).map_or(ZoneLookup::NotInZone, ZoneLookup::Name)
            }
            Question::Pod { address, namespace } if self.has_pod(address, namespace) => {
                ZoneLookup::Pod(address)
            }
            Question::Pod { .. } | Question::NonExistent => ZoneLookup::NxDomain,
            Question::Apex => ZoneLookup::NoData,
            Question::Reverse(address) => match self.names(address) {
                names if !names.is_empty() => ZoneLookup::Address(names),
                _ if self.is_in_range(address) => ZoneLookup::NxDomain,
                _ => ZoneLookup::NotInZone,
            },
            Question::External => ZoneLookup::NotInZone,
        }
    }

    /// The records of `namespace`, `service.namespace` or a name below it.
    fn entry(&self, key: &str) -> Option<&NameRecords> {
        let Some((below, namespace)) = key.rsplit_once('.') else {
            // A namespace exists in the zone if it has a Service.
            let first = ServiceName::from(format!("{key}."));
            let (name, _) = self.services.range(first.clone()..).next()?;
            return name.starts_with(&*first).then_some(&NO_RECORDS);
        };
        let (labels, service) = below.rsplit_once('.').unwrap_or(("", below));
        self.services.get(format!("{namespace}.{service}").as_str())?.by_labels.get(labels)
    }

    /// The names of an address, in the order of their Services.
    fn names(&self, address: IpAddr) -> Vec<&Name> {
        let services = self.by_address.range((address, ServiceName::default())..);
        let services = services.take_while(|(key, _)| *key == address);
        let records = services.filter_map(|(_, service)| self.services.get(service));
        records.flat_map(|records| records.by_address.get(&address)).flatten().collect()
    }

    /// An unknown pod is accepted if its address is in a pod range, as CoreDNS does with `pods
    /// insecure`.
    fn has_pod(&self, address: IpAddr, namespace: &str) -> bool {
        self.pods.contains(&(address, namespace.into())) || self.is_in_range(address)
    }

    fn is_in_range(&self, address: IpAddr) -> bool {
        let mut around = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
        self.ranges.iter().any(|range| range.contains(&address))
            || around.any(|range| self.pod_ranges.contains(&range))
    }
}

fn pod_addresses(pod: &Pod) -> Vec<(IpAddr, Box<str>)> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let Some(status) = &pod.status else { return Vec::new() };
    status
        .pod_ips
        .iter()
        .flatten()
        .map(|ip| ip.ip.as_str())
        .chain(status.pod_ip.as_deref())
        .filter_map(|ip| Some((ip.parse().ok()?, namespace.into())))
        .collect()
}

#[cfg(test)]
pub(super) mod tests {
    use k8s_openapi::api::core::v1::Service;
    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::services::ObjectMap;

    fn typed<T: serde::de::DeserializeOwned>(value: &Value) -> Arc<T> {
        Arc::new(serde_json::from_value(value.clone()).unwrap())
    }

    fn key(object: &Value) -> ObjectKey {
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
        (text("namespace"), text("name"))
    }

    /// The zone of these Services and EndpointSlices in `cluster.local`.
    pub(in crate::dns) fn zone(services: &[Value], slices: &[Value]) -> ClusterZone {
        let services = services.iter().map(|one| (key(one), typed(one))).collect();
        build(&services, &slices.iter().map(|one| (key(one), typed(one))).collect())
    }

    fn build(services: &ObjectMap<Service>, slices: &ObjectMap<EndpointSlice>) -> ClusterZone {
        let mut index = ServiceIndex::default();
        let changed = index.update(services, slices);
        let mut zone = ClusterZone::new("cluster.local", &["10.96.0.0/16".parse().unwrap()]);
        zone.set_services(&index, &changed);
        zone
    }

    /// A Service (`kind` is 1 with a cluster IP, 2 if headless, 3 if external) or an EndpointSlice
    /// (with `kind` addresses): whether it is a slice, its key, and its body. The body is `None`
    /// for kind 0, which removes the object.
    fn any_object() -> impl Strategy<Value = (bool, ObjectKey, Option<Value>)> {
        let names = (prop::sample::select(vec!["n", "n-1"]), prop::sample::select(vec!["a", "b"]));
        (any::<bool>(), names, 0..4_u8, 0..4_u8).prop_map(|(is_slice, names, kind, address)| {
            let (namespace, name) = names;
            let owner = ["a", "b"][usize::from(address % 2)];
            let meta = json!({"name": name, "namespace": namespace,
                "labels": {"kubernetes.io/service-name": owner}});
            let ports = json!([{"name": "http", "port": 80}]);
            let addresses: Vec<_> = (0..kind).map(|last| format!("10.244.1.{last}")).collect();
            let body = match (is_slice, kind) {
                (_, 0) => None,
                (true, _) => Some(json!({"metadata": meta, "addressType": "IPv4", "ports": ports,
                    "endpoints": [{"addresses": addresses}]})),
                (false, 1) => Some(json!({"metadata": meta, "spec":
                    {"clusterIP": format!("10.96.0.{address}"), "ports": ports}})),
                (false, 2) => Some(json!({"metadata": meta, "spec": {"clusterIP": "None"}})),
                (false, _) => Some(json!({"metadata": meta, "spec":
                    {"type": "ExternalName", "externalName": "example.org"}})),
            };
            (is_slice, (namespace.to_owned(), name.to_owned()), body)
        })
    }

    proptest! {
        #[test]
        fn incremental_updates_give_the_same_zone_as_a_rebuild(
            changes in prop::collection::vec(any_object(), 1..30),
        ) {
            let (mut services, mut slices) = (ObjectMap::new(), ObjectMap::new());
            let (mut index, mut zone) = (ServiceIndex::default(), zone(&[], &[]));
            for (is_slice, key, body) in changes {
                match (&body, is_slice) {
                    (Some(body), true) => drop(slices.insert(key, typed(body))),
                    (Some(body), false) => drop(services.insert(key, typed(body))),
                    (None, true) => drop(slices.remove(&key)),
                    (None, false) => drop(services.remove(&key)),
                }
                let changed = index.update(&services, &slices);
                zone.set_services(&index, &changed);
            }
            prop_assert_eq!(zone, build(&services, &slices));
        }
    }
}
