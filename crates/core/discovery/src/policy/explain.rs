//! Judges one connection, straight from the objects. It uses neither the index nor the compiler.
//!
//! It therefore ignores the limit on a pod's rules, and may allow a connection that a node drops.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, Service};
use k8s_openapi::api::networking::v1::{
    Ingress, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_model::selector::ParsedLabelSelector;

use super::pods::{self, DNS_POD, DNS_PORT, NO_LABELS};
use super::{Labels, ProxyBackends, in_namespace};
use crate::services::{ObjectMap, PortProtocol};

/// The objects that decide. Namespaces and nodes have an empty namespace in their keys.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    pub policies: ObjectMap<NetworkPolicy>,
    pub pods: ObjectMap<Pod>,
    pub namespaces: ObjectMap<Namespace>,
    pub nodes: ObjectMap<Node>,
    /// The Ingresses that the nodes serve.
    pub ingresses: ObjectMap<Ingress>,
    /// The backends of the Gateways' routes that they serve.
    pub routed: Vec<(String, String, u16)>,
    pub services: ObjectMap<Service>,
}

/// A connection, after a Service's address was translated.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub client: Ipv4Addr,
    pub server: Ipv4Addr,
    pub protocol: PortProtocol,
    pub port: u16,
}

/// What the policies at one end say about a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The address is not that of a pod in the pod network.
    NoPod,
    /// No policy selects the pod for this direction.
    NotSelected,
    /// The pod connects to itself.
    Itself,
    /// The client is the server's node.
    OwnNode,
    /// The client is a node's proxy, and an Ingress or a route names the port.
    Proxy,
    /// The rule with this index allows it, in the policy with this name.
    Rule { policy: String, index: usize },
    /// These policies select the pod, and none of their rules allows it.
    Denied { policies: Vec<String> },
}

impl Decision {
    pub fn allows(&self) -> bool {
        !matches!(self, Self::Denied { .. })
    }
}

/// The peers and ports of a rule.
type ApiRule<'a> = (Option<&'a [NetworkPolicyPeer]>, Option<&'a [NetworkPolicyPort]>);

impl Objects {
    /// The running pod of the pod network that has this address.
    pub fn pod_at(&self, address: Ipv4Addr) -> Option<&Pod> {
        self.pods.values().map(AsRef::as_ref).find(|pod| pods::own_address(pod) == Some(address))
    }

    /// The node of a pod.
    pub fn node_of(&self, pod: &Pod) -> Option<&Node> {
        let name = pod.spec.as_ref()?.node_name.clone()?;
        self.nodes.get(&(String::new(), name)).map(AsRef::as_ref)
    }

    /// What the client's policies say.
    pub fn egress(&self, connection: Connection) -> Decision {
        let Some(client) = self.pod_at(connection.client) else { return Decision::NoPod };
        if connection.client == connection.server {
            return Decision::Itself;
        }
        let is_dns = self.node_of(client).and_then(gateway) == Some(connection.server)
            && connection.port == DNS_PORT
            && connection.protocol != PortProtocol::Sctp;
        let server = if is_dns { Some(&*DNS_POD) } else { self.pod_at(connection.server) };
        self.decide(client, "Egress", |(peers, ports)| {
            self.has_peer(peers, client, connection.server, server)
                && has_port(ports, connection, server)
        })
    }

    /// What the server's policies say.
    pub fn ingress(&self, connection: Connection) -> Decision {
        let Some(server) = self.pod_at(connection.server) else { return Decision::NoPod };
        if connection.client == connection.server {
            return Decision::Itself;
        }
        let client = self.pod_at(connection.client);
        let decision = self.decide(server, "Ingress", |(peers, ports)| {
            self.has_peer(peers, server, connection.client, client)
                && has_port(ports, connection, Some(server))
        });
        let backends = ProxyBackends::of(
            pods::namespace(server),
            &self.ingresses,
            self.routed.iter(),
            &self.services,
        );
        if decision.allows() {
            decision
        } else if self.node_of(server).is_some_and(|node| has_address(node, connection.client)) {
            Decision::OwnNode
        } else if connection.protocol == PortProtocol::Tcp
            && self.nodes.values().any(|node| gateway(node) == Some(connection.client))
            && backends.ports(server).contains(&connection.port)
        {
            Decision::Proxy
        } else {
            decision
        }
    }

    fn decide(&self, pod: &Pod, direction: &str, allows: impl Fn(ApiRule<'_>) -> bool) -> Decision {
        let mut policies = Vec::new();
        for policy in in_namespace(&self.policies, pods::namespace(pod)) {
            let Some(spec) = &policy.spec else { continue };
            if !spec.policy_types.iter().flatten().any(|one| one == direction)
                || !matches(spec.pod_selector.as_ref(), pods::labels(pod))
            {
                continue;
            }
            let policy = policy.metadata.name.clone().unwrap_or_default();
            match rules(spec, direction).into_iter().position(&allows) {
                Some(index) => return Decision::Rule { policy, index },
                None => policies.push(policy),
            }
        }
        if policies.is_empty() { Decision::NotSelected } else { Decision::Denied { policies } }
    }

    /// Whether a rule for the pod `selected` has the other end among its peers.
    fn has_peer(
        &self,
        peers: Option<&[NetworkPolicyPeer]>,
        selected: &Pod,
        address: Ipv4Addr,
        other: Option<&Pod>,
    ) -> bool {
        let contains = |cidr: &String| {
            cidr.parse::<IpNet>().is_ok_and(|network| network.contains(&IpAddr::V4(address)))
        };
        let is_it = |peer: &NetworkPolicyPeer| {
            if let Some(block) = &peer.ip_block {
                return contains(&block.cidr) && !block.except.iter().flatten().any(contains);
            }
            let Some(other) = other else { return false };
            let namespace = self.namespaces.get(&(String::new(), pods::namespace(other).into()));
            let has_namespace = match &peer.namespace_selector {
                None => pods::namespace(other) == pods::namespace(selected),
                Some(selector) => namespace.is_some_and(|namespace| {
                    let labels = namespace.metadata.labels.as_ref();
                    matches(Some(selector), labels.unwrap_or(&NO_LABELS))
                }),
            };
            has_namespace && matches(peer.pod_selector.as_ref(), pods::labels(other))
        };
        let peers = peers.unwrap_or_default();
        peers.is_empty() || peers.iter().any(is_it)
    }
}

fn rules<'a>(spec: &'a NetworkPolicySpec, direction: &str) -> Vec<ApiRule<'a>> {
    if direction == "Ingress" {
        let rules = spec.ingress.iter().flatten();
        rules.map(|rule| (rule.from.as_deref(), rule.ports.as_deref())).collect()
    } else {
        let rules = spec.egress.iter().flatten();
        rules.map(|rule| (rule.to.as_deref(), rule.ports.as_deref())).collect()
    }
}

fn matches(selector: Option<&LabelSelector>, labels: &Labels) -> bool {
    selector.is_none_or(|typed| {
        ParsedLabelSelector::of_typed(typed).is_ok_and(|selector| selector.matches(labels))
    })
}

fn has_port(ports: Option<&[NetworkPolicyPort]>, to: Connection, server: Option<&Pod>) -> bool {
    let is_it = |port: &NetworkPolicyPort| {
        let has_number = match &port.port {
            None => true,
            Some(IntOrString::Int(first)) => {
                (*first..=port.end_port.unwrap_or(*first)).contains(&i32::from(to.port))
            }
            Some(IntOrString::String(name)) => server.is_some_and(|server| {
                pods::named_ports(server, to.protocol, name).any(|number| number == to.port)
            }),
        };
        has_number && PortProtocol::parse(port.protocol.as_deref()) == Some(to.protocol)
    };
    let ports = ports.unwrap_or_default();
    ports.is_empty() || ports.iter().any(is_it)
}

fn pod_range(node: &Node) -> Option<Ipv4Net> {
    node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok()
}

/// The address of a node's bridge: that of its DNS server, and from which its proxy connects.
pub fn gateway(node: &Node) -> Option<Ipv4Addr> {
    pod_range(node)?.hosts().next()
}

fn has_address(node: &Node, address: Ipv4Addr) -> bool {
    let mut reported = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    reported.any(|one| one.type_ == "InternalIP" && one.address == address.to_string())
        || [gateway(node), pod_range(node).map(|range| range.network())].contains(&Some(address))
}
