//! A parsed NetworkPolicy. What is invalid in a stored one allows nothing.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_ip_family::last_bits;
use pontoon_model::selector::ParsedLabelSelector;
use sha2::{Digest, Sha256};

use super::overlay::overlay_set;
use super::{Labels, Peers, Ports, Rule, SetName, pods};
use crate::services::PortProtocol;

/// A policy, without its name.
#[derive(Debug)]
pub(super) struct Policy {
    pub(super) spec: Arc<NetworkPolicySpec>,
    selector: ParsedLabelSelector,
    /// `None` if the policy leaves this direction alone.
    pub(super) ingress: Option<Vec<PolicyRule>>,
    pub(super) egress: Option<Vec<PolicyRule>>,
    /// The sets that its rules need.
    pub(super) groups: BTreeMap<SetName, PodGroup>,
}

impl PartialEq for Policy {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || self.spec == other.spec
    }
}

/// Allows each of the peers with each of the ports.
#[derive(Debug)]
pub(super) struct PolicyRule {
    pub(super) peers: Vec<Peer>,
    pub(super) ports: Vec<Port>,
}

#[derive(Debug)]
pub(super) enum Peer {
    Any,
    Pods(PodGroup),
    Range(IpAddr, IpAddr),
}

#[derive(Debug)]
pub(super) enum Port {
    Any,
    Range(PortProtocol, u16, u16),
    Named(PortProtocol, String),
}

/// The definition of a set: the addresses of some pods, or one named port of each.
#[derive(Clone, Debug)]
pub(super) struct PodGroup {
    pub(super) name: SetName,
    pub(super) namespaces: Arc<Namespaces>,
    pods: Arc<ParsedLabelSelector>,
    pub(super) port: Option<(PortProtocol, String)>,
    /// Whether the addresses are those on overlay networks.
    pub(super) is_overlay: bool,
}

#[derive(Debug)]
pub(super) enum Namespaces {
    Named(String),
    Matching(ParsedLabelSelector),
}

impl Policy {
    pub(super) fn parse(namespace: &str, spec: Arc<NetworkPolicySpec>) -> Self {
        let has_type = |name: &str| spec.policy_types.iter().flatten().any(|one| one == name);
        let ingress: Option<Vec<_>> = has_type("Ingress").then(|| {
            let rules = spec.ingress.iter().flatten();
            rules.map(|one| rule(namespace, one.from.as_deref(), one.ports.as_deref())).collect()
        });
        let egress: Option<Vec<_>> = has_type("Egress").then(|| {
            let rules = spec.egress.iter().flatten();
            rules.map(|one| rule(namespace, one.to.as_deref(), one.ports.as_deref())).collect()
        });
        let clients = ingress.iter().flatten().flat_map(|rule| &rule.peers).filter_map(Peer::group);
        let pairs = egress.iter().flatten().flat_map(PolicyRule::pairs);
        let servers = pairs.filter_map(|(peer, port)| egress_rule(peer, port).1);
        let groups = clients.cloned().chain(servers).flat_map(|one| [one.on_overlays(), one]);
        let groups = groups.map(|one| (one.name.clone(), one)).collect();
        let selector = selector(spec.pod_selector.as_ref()).unwrap_or_default();
        Self { spec, selector, ingress, egress, groups }
    }

    /// Whether it applies to a pod of its namespace.
    pub(super) fn selects(&self, pod: &Pod) -> bool {
        self.selector.matches(pods::labels(pod)) && !pods::uses_host_network(pod)
    }
}

impl PolicyRule {
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&Peer, &Port)> {
        self.peers.iter().flat_map(|peer| self.ports.iter().map(move |port| (peer, port)))
    }
}

impl Peer {
    fn group(&self) -> Option<&PodGroup> {
        match self {
            Self::Pods(group) => Some(group),
            Self::Any | Self::Range(..) => None,
        }
    }

    pub(super) fn flat(&self) -> Peers {
        match self {
            Self::Any => Peers::Any,
            Self::Pods(group) => Peers::Set(group.name.clone()),
            Self::Range(first, last) => Peers::Range(*first, *last),
        }
    }
}

/// The flat rule for a pair of an egress rule, and the set that it needs.
pub(super) fn egress_rule(peer: &Peer, port: &Port) -> (Rule, Option<PodGroup>) {
    let ports = match port {
        Port::Any => Ports::Any,
        Port::Range(protocol, first, last) => Ports::Range(*protocol, *first, *last),
        Port::Named(protocol, name) => {
            let (peers, group) = match peer {
                Peer::Pods(group) => (Peers::Any, group.clone()),
                Peer::Any | Peer::Range(..) => (peer.flat(), PodGroup::all()),
            };
            let set: SetName = format!("{}/{}/{name}", group.name, protocol.word()).into();
            let port = Some((*protocol, name.clone()));
            let group = PodGroup { name: set.clone(), port, ..group };
            return (Rule { peers, ports: Ports::Set(*protocol, set) }, Some(group));
        }
    };
    (Rule { peers: peer.flat(), ports }, peer.group().cloned())
}

impl PodGroup {
    /// The name is a part of the protocol between managers and nodes.
    fn new(namespaces: Namespaces, pods: ParsedLabelSelector) -> Self {
        let text = match &namespaces {
            Namespaces::Named(namespace) => format!("{namespace}|{pods}"),
            Namespaces::Matching(selector) => format!("({selector})|{pods}"),
        };
        let digest = Sha256::digest(text.as_bytes());
        let name = HEXLOWER.encode(&digest[..16]);
        let (namespaces, pods) = (Arc::new(namespaces), Arc::new(pods));
        Self { name: name.into(), namespaces, pods, port: None, is_overlay: false }
    }

    fn on_overlays(&self) -> Self {
        Self { name: overlay_set(&self.name), is_overlay: true, ..self.clone() }
    }

    fn all() -> Self {
        let everything = ParsedLabelSelector::default;
        Self::new(Namespaces::Matching(everything()), everything())
    }

    /// Whether the group has pods of this namespace, whose labels are `None` if it is unknown.
    pub(super) fn covers(&self, namespace: &str, labels: Option<&Labels>) -> bool {
        match &*self.namespaces {
            Namespaces::Named(name) => name == namespace,
            Namespaces::Matching(selector) => labels.is_some_and(|all| selector.matches(all)),
        }
    }

    /// Whether it has this pod of a namespace that it covers.
    pub(super) fn selects(&self, pod: &Pod) -> bool {
        self.pods.matches(pods::labels(pod))
    }

    /// Whether it has the pod, if the labels of the namespace match.
    pub(super) fn may_have(&self, pod: &Pod) -> bool {
        let is_elsewhere =
            matches!(&*self.namespaces, Namespaces::Named(name) if name != pods::namespace(pod));
        !is_elsewhere && self.selects(pod)
    }
}

/// An absent selector selects everything; `None` for an invalid one.
fn selector(typed: Option<&LabelSelector>) -> Option<ParsedLabelSelector> {
    match typed {
        Some(typed) => ParsedLabelSelector::of_typed(typed).ok(),
        None => Some(ParsedLabelSelector::default()),
    }
}

fn rule(
    namespace: &str,
    peers: Option<&[NetworkPolicyPeer]>,
    ports: Option<&[NetworkPolicyPort]>,
) -> PolicyRule {
    let peers = match peers.unwrap_or_default() {
        [] => vec![Peer::Any],
        listed => listed.iter().filter_map(|one| peer(namespace, one)).flatten().collect(),
    };
    let ports = match ports.unwrap_or_default() {
        [] => vec![Port::Any],
        listed => listed.iter().filter_map(port).collect(),
    };
    PolicyRule { peers, ports }
}

fn peer(namespace: &str, peer: &NetworkPolicyPeer) -> Option<Vec<Peer>> {
    if let Some(block) = &peer.ip_block {
        return ranges(block);
    }
    let namespaces = match (&peer.namespace_selector, &peer.pod_selector) {
        (Some(typed), _) => Namespaces::Matching(selector(Some(typed))?),
        (None, Some(_)) => Namespaces::Named(namespace.to_owned()),
        (None, None) => return None,
    };
    Some(vec![Peer::Pods(PodGroup::new(namespaces, selector(peer.pod_selector.as_ref())?))])
}

/// The addresses of a block without its exceptions.
fn ranges(block: &IPBlock) -> Option<Vec<Peer>> {
    let is_ipv4 = block.cidr.parse::<IpNet>().ok()?.addr().is_ipv4();
    let bits = |address| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    let address = |bits| match IpAddr::V6(Ipv6Addr::from_bits(bits)) {
        address if is_ipv4 => last_bits(address).into(),
        address => address,
    };
    let bounds = |text: &String| {
        let network = text.parse().ok().filter(|it: &IpNet| it.addr().is_ipv4() == is_ipv4)?;
        Some((bits(network.network()), bits(network.broadcast())))
    };

    let (first, last) = bounds(&block.cidr)?;
    let mut holes: Vec<_> = block.except.iter().flatten().map(bounds).collect::<Option<_>>()?;
    holes.sort_unstable();
    // `None` after the very last address.
    let (mut found, mut next) = (Vec::new(), Some(first));
    for (from, to) in holes {
        let Some(start) = next else { break };
        if from > start {
            found.push((start, last.min(from - 1)));
        }
        next = to.checked_add(1).map(|after| after.max(start));
    }
    found.extend(next.map(|start| (start, last)));
    found.retain(|(from, to)| from <= to);
    Some(found.into_iter().map(|(from, to)| Peer::Range(address(from), address(to))).collect())
}

fn port(port: &NetworkPolicyPort) -> Option<Port> {
    let protocol = PortProtocol::parse(port.protocol.as_deref())?;
    Some(match &port.port {
        None => Port::Range(protocol, 0, u16::MAX),
        Some(IntOrString::String(name)) => Port::Named(protocol, name.clone()),
        Some(IntOrString::Int(first)) => {
            let last = port.end_port.unwrap_or(*first);
            Port::Range(protocol, (*first).try_into().ok()?, last.try_into().ok()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_of_ipv6_keeps_its_family_and_loses_its_exceptions() {
        let text = |except: &str| {
            let block = IPBlock { cidr: "::/0".into(), except: Some(vec![except.into()]) };
            ranges(&block).map(|all| format!("{all:?}"))
        };
        let last = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff";
        assert_eq!(text("::4/126").unwrap(), format!("[Range(::, ::3), Range(::8, {last})]"));
        assert_eq!(text("10.0.0.0/8"), None);
    }
}
