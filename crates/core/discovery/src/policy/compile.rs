//! Compiles the policies that select a pod into flat rules.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::names::NAMESPACE_SYSTEM;

use super::parse::{Peer, PolicyRule, Port, egress_rule};
use super::pods::{self, DNS_POD, DNS_PORT};
use super::{Labels, Peers, Policies, Ports, Rule, SetName};
use crate::services::PortProtocol;

/// The most rules of a pod for one direction, from all policies that select it.
pub const RULES_MAX: usize = 20_000;

/// What a pod's rules depend on, besides the pod and the policies.
#[derive(Clone, Copy, Debug)]
pub struct Surroundings<'a> {
    /// The address of the node's DNS server.
    pub dns: Ipv4Addr,
    /// The ports on which it may listen.
    pub dns_ports: &'a [u16],
    /// The labels of the namespace `kube-system`.
    pub system_labels: Option<&'a Labels>,
    /// The pod's ports to which the proxies of Ingresses connect.
    pub proxy_ports: &'a BTreeSet<u16>,
}

/// The rules of a pod. `None` if no policy selects the pod for that direction: all is allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodRules {
    pub ingress: Option<BTreeSet<Rule>>,
    pub egress: Option<BTreeSet<Rule>>,
    /// Whether a direction has no rules because it would have more than [`RULES_MAX`].
    pub is_over_limit: bool,
}

/// The name of the set of all nodes' gateways, from which proxies connect. Each node fills it.
pub fn gateway_set() -> SetName {
    "gateways".into()
}

impl Policies {
    /// The rules of a pod.
    pub fn compile(&self, pod: &Pod, around: &Surroundings<'_>) -> PodRules {
        let mut compiled = PodRules::default();
        for policy in self.in_namespace(pods::namespace(pod)).filter(|one| one.selects(pod)) {
            if let Some(rules) = policy.ingress.as_ref().filter(|_| fits(compiled.ingress.as_ref()))
            {
                let flat = compiled.ingress.get_or_insert_default();
                for (peer, port) in rules.iter().flat_map(PolicyRule::pairs) {
                    let ports = ports_of(pod, port).into_iter();
                    flat.extend(ports.map(|ports| Rule { peers: peer.flat(), ports }));
                }
            }
            if let Some(rules) = policy.egress.as_ref().filter(|_| fits(compiled.egress.as_ref())) {
                let flat = compiled.egress.get_or_insert_default();
                for (peer, port) in rules.iter().flat_map(PolicyRule::pairs) {
                    flat.insert(egress_rule(peer, port).0);
                    flat.extend(dns_rules(peer, port, around));
                }
            }
        }
        if let Some(flat) = &mut compiled.ingress {
            flat.extend(around.proxy_ports.iter().map(|port| Rule {
                peers: Peers::Set(gateway_set()),
                ports: Ports::Range(PortProtocol::Tcp, *port, *port),
            }));
        }
        for flat in [&mut compiled.ingress, &mut compiled.egress] {
            if !fits(flat.as_ref()) {
                (*flat, compiled.is_over_limit) = (Some(BTreeSet::new()), true);
            }
        }
        compiled
    }
}

fn fits(rules: Option<&BTreeSet<Rule>>) -> bool {
    rules.is_none_or(|all| all.len() <= RULES_MAX)
}

/// What a port of a rule means for this server.
fn ports_of(server: &Pod, port: &Port) -> Vec<Ports> {
    match port {
        Port::Any => vec![Ports::Any],
        Port::Range(protocol, first, last) => vec![Ports::Range(*protocol, *first, *last)],
        Port::Named(protocol, name) => pods::named_ports(server, *protocol, name)
            .map(|number| Ports::Range(*protocol, number, number))
            .collect(),
    }
}

/// The rules for the node's DNS server, if a pair of an egress rule would allow a pod of CoreDNS
/// at its address. They open no other port of that address.
fn dns_rules(peer: &Peer, port: &Port, around: &Surroundings<'_>) -> Vec<Rule> {
    let is_peer = match peer {
        Peer::Any => true,
        Peer::Pods(group) => {
            group.covers(NAMESPACE_SYSTEM, around.system_labels) && group.selects(&DNS_POD)
        }
        Peer::Range(first, last) => (*first..=*last).contains(&IpAddr::V4(around.dns)),
    };
    let allowed = if is_peer { ports_of(&DNS_POD, port) } else { Vec::new() };
    let is_allowed = |protocol: &PortProtocol| {
        allowed.iter().any(|ports| match ports {
            Ports::Any => true,
            Ports::Range(own, first, last) => {
                own == protocol && (*first..=*last).contains(&DNS_PORT)
            }
            Ports::Set(..) => false,
        })
    };
    let mut rules = Vec::new();
    for protocol in [PortProtocol::Tcp, PortProtocol::Udp].into_iter().filter(is_allowed) {
        rules.extend(around.dns_ports.iter().map(|port| Rule {
            peers: Peers::Range(around.dns.into(), around.dns.into()),
            ports: Ports::Range(protocol, *port, *port),
        }));
    }
    rules
}
