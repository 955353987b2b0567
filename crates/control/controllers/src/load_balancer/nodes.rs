//! Chooses the nodes of a load balancer: those whose addresses it has, or those that hold its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pontoon_cache::time;
use pontoon_cache::{Cache, CacheChange, CachedObject, Liveness};
use pontoon_ip_family::IpFamily;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::ip_families;
use pontoon_model::load_balancer::{Grant, LABEL_EXCLUDED, is_of_ingress};
use pontoon_model::names::{ANNOTATION_SERVES_TRAFFIC, LABEL_SERVICE_NAME, VERSION_TOO_OLD};
use pontoon_model::node_state::NodeExt;
use pontoon_routes::gateway::is_of_gateway;

use crate::external_addresses::node_address;
use crate::ingress::{changes_node_labels, may_serve, port_problem, port_problems, proxy_problem};
use crate::node_lifecycle::SERVING_SECONDS;
use crate::service_backends::selector;

/// The most addresses of nodes in a status. All other nodes have the ports, too.
const ADDRESSES_MAX: usize = 32;
/// A holder and two standbys.
const HOLDERS_MAX: usize = 3;

/// What the choice depends on in a Node object.
#[derive(Debug, PartialEq)]
struct Facts<'c> {
    address: Option<&'c str>,
    ipv6: Option<&'c str>,
    serves_traffic: bool,
    is_excluded: bool,
    is_cordoned: bool,
    has_proxy: bool,
    port_problems: [Option<&'c str>; 2],
    is_recorded_lost: bool,
    is_too_old: bool,
    /// `None` while it is ready.
    unready_since: Option<Timestamp>,
}

impl<'c> Facts<'c> {
    fn of(node: &'c Node) -> Self {
        let label = |name: &str| node.metadata.labels.as_ref()?.get(name);
        let annotations = node.metadata.annotations.as_ref();
        let since = node.ready_condition().and_then(ConditionExt::since);
        let unready_since = (!node.is_ready()).then(|| since.unwrap_or(Timestamp::UNIX_EPOCH));
        Self {
            address: node_address(node),
            ipv6: ip_families::node_ipv6(node),
            serves_traffic: annotations.is_some_and(|a| a.contains_key(ANNOTATION_SERVES_TRAFFIC)),
            is_excluded: label(LABEL_EXCLUDED).is_some(),
            is_cordoned: node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true),
            has_proxy: proxy_problem(node).is_none(),
            port_problems: port_problems(node),
            is_recorded_lost: node.is_recorded_lost(),
            is_too_old: is_too_old(node),
            unready_since,
        }
    }
}

/// Such a node gets no assignments, so it can neither give up an address nor take one.
fn is_too_old(node: &Node) -> bool {
    node.ready_condition().is_some_and(|ready| ready.reason() == VERSION_TOO_OLD)
}

/// Whether the change of a node concerns load balancers. Most are heartbeats.
pub(super) fn is_changed(change: &CacheChange) -> bool {
    fn facts(state: Option<&Arc<CachedObject>>) -> Option<Facts<'_>> {
        state?.get::<Node>().map(|node| Facts::of(node))
    }
    change.liveness_changed
        || changes_node_labels(change)
        || facts(change.old.as_ref()) != facts(change.new.as_ref())
}

/// Whether a node's proxy has all the ports of a Gateway's Service.
fn serves_ports(cache: &Cache, node: &str, service: &Service) -> bool {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let mut ports = ports.filter_map(|port| u16::try_from(port.port).ok());
    may_serve(cache, node)
        && cache.node(node).is_some_and(|node| ports.all(|port| port_problem(node, port).is_none()))
}

/// Whether the Service has `externalTrafficPolicy: Local`.
pub(super) fn is_local(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}

/// The nodes that load balancers can use.
pub(super) struct Candidates<'c> {
    now: Timestamp,
    cache: &'c Cache,
    nodes: BTreeMap<&'c str, Facts<'c>>,
    /// How often each node is at each place in the lists of holders.
    loads: [BTreeMap<String, usize>; HOLDERS_MAX],
    next_expiry: Option<Duration>,
}

impl<'c> Candidates<'c> {
    pub(super) fn new(now: Timestamp, cache: &'c Cache, services: &[&Service]) -> Self {
        let named = |node: &'c Arc<Node>| Some((node.metadata.name.as_deref()?, Facts::of(node)));
        let mut nodes: BTreeMap<_, _> = cache.list::<Node>(None).filter_map(named).collect();
        nodes.retain(|name, node| {
            // A new leader does not know the liveness yet.
            let is_lost = cache.liveness(name).map_or(node.is_recorded_lost, |liveness| {
                liveness == Liveness::Lost || (liveness != Liveness::Alive && node.is_recorded_lost)
            });
            node.serves_traffic && !node.is_excluded && !is_lost
        });
        let mut loads = <[BTreeMap<String, usize>; HOLDERS_MAX]>::default();
        for grant in services.iter().filter_map(|service| Grant::of(service)) {
            for (load, node) in loads.iter_mut().zip(grant.holders()) {
                *load.entry(node.clone()).or_default() += 1;
            }
        }
        Self { now, cache, nodes, loads, next_expiry: None }
    }

    /// When the first holder that is not ready loses its address.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        self.next_expiry
    }

    /// The addresses of the nodes at which clients reach the Service's pods.
    pub(super) fn addresses(&self, service: &Service) -> Vec<String> {
        let with_pod = self.nodes_with_pod(service);
        let has_pod = |name: &str| with_pod.as_ref().is_none_or(|all| all.contains(name));
        let nodes = self.nodes.iter().filter(|(name, _)| has_pod(name));
        let families = ip_families::of_service(service);
        let of_node = |node: &Facts<'c>| {
            // A node on IPv6 relays its clients to a Service that has only IPv4.
            let ipv4 = node.address.filter(|_| families.contains(&IpFamily::V4));
            let ipv6 = node.ipv6.filter(|_| families.contains(&IpFamily::V6));
            // Its own router decides whether a node behind NAT is reached.
            [ipv4, ipv6.filter(|_| node.address.is_some() && ipv6 != ipv4)]
        };
        let addresses = nodes.flat_map(|(_, node)| of_node(node)).flatten();
        addresses.take(ADDRESSES_MAX).map(str::to_owned).collect()
    }

    /// The holder of the Service's address, and its standbys. Those that it has keep their order,
    /// so that the leader chooses the same successor as the nodes do without it.
    pub(super) fn holders(&mut self, service: &Service) -> Vec<String> {
        let grant = Grant::of(service);
        let before = grant.as_ref().map_or(&[][..], Grant::holders);
        let with_pod = self.nodes_with_pod(service);
        let needs_proxy = is_of_ingress(service);
        // What is wrong with each node, the worst first. Only the best nodes are used.
        let mut flaws: Vec<(&'c str, [bool; 3])> = Vec::new();
        for (name, node) in self.nodes.iter().filter(|(_, node)| !node.is_too_old) {
            if needs_proxy && !(node.has_proxy && may_serve(self.cache, name)) {
                continue;
            }
            if is_of_gateway(service) && !serves_ports(self.cache, name, service) {
                continue;
            }
            let is_holder = before.first().is_some_and(|holder| holder == name);
            let is_down = self.cache.liveness(name).is_some_and(|one| one != Liveness::Alive);
            // A move would break the connections that a restart of the daemon leaves alone.
            let grace = SignedDuration::from_secs(SERVING_SECONDS);
            let left = node.unready_since.map(|since| grace - time::age(since, self.now));
            let left = left.map(|left| Duration::try_from(left).unwrap_or_default());
            if let Some(left) = left.filter(|left| is_holder && !left.is_zero()) {
                self.next_expiry = Some(self.next_expiry.map_or(left, |other| other.min(left)));
            }
            let is_unready = match is_holder {
                true => left.is_some_and(|left| left.is_zero()),
                false => is_down || left.is_some(),
            };
            let lacks_pod = with_pod.as_ref().is_some_and(|all| !all.contains(name));
            flaws.push((*name, [lacks_pod, is_unready, node.is_cordoned]));
        }
        let least = flaws.iter().map(|(_, flaws)| *flaws).min();
        let best = flaws.iter().filter(|(_, flaws)| Some(*flaws) == least);
        let mut best: BTreeSet<&str> = best.map(|(name, _)| *name).collect();
        // A second node would announce the address too.
        let stuck = before.first().filter(|holder| {
            !self.cache.is_lost(holder) && self.cache.node(holder).is_some_and(|it| is_too_old(it))
        });
        let kept = before.iter().filter(|name| Some(*name) == stuck || best.remove(name.as_str()));
        let mut holders: Vec<String> = kept.take(HOLDERS_MAX).cloned().collect();
        for load in self.loads.iter_mut().skip(holders.len()) {
            let least_loaded = best.iter().min_by_key(|name| load.get(**name));
            let Some(name) = least_loaded.copied() else { break };
            best.remove(name);
            *load.entry(name.to_owned()).or_default() += 1;
            holders.push(name.to_owned());
        }
        holders
    }

    /// The nodes with a ready pod of the Service; `None` if any node leads to its pods.
    fn nodes_with_pod(&self, service: &Service) -> Option<BTreeSet<&'c str>> {
        if !is_local(service) {
            return None;
        }
        let (cache, meta) = (self.cache, &service.metadata);
        let slices: Vec<&Arc<EndpointSlice>> = match selector(service) {
            Some(_) => cache.controlled(meta.uid.as_deref().unwrap_or_default()).collect(),
            None => cache.list(meta.namespace.as_deref()).collect(),
        };
        let is_of_service = |slice: &&Arc<EndpointSlice>| {
            let labels = slice.metadata.labels.as_ref();
            labels.and_then(|all| all.get(LABEL_SERVICE_NAME)) == meta.name.as_ref()
        };
        let slices = slices.into_iter().filter(is_of_service);
        let endpoints = slices.flat_map(|slice| slice.endpoints.iter().flatten());
        let ready =
            endpoints.filter(|e| e.conditions.as_ref().and_then(|c| c.ready) != Some(false));
        Some(ready.filter_map(|endpoint| endpoint.node_name.as_deref()).collect())
    }
}
