//! Computes the policies' table from the assignments. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::{Assignments, same_objects};
use pontoon_discovery::policy::{
    Labels, Peers, PodRules, Ports, ProxyBackends, Rule, Surroundings, gateway_set,
};
use pontoon_discovery::services::PortProtocol;
use pontoon_network::{PolicyDirection, PolicyPeers, PolicyPorts, PolicyRule, PolicyTable};

use crate::node_set::NodeSet;
use crate::pair_links;
use crate::services::dns::{DNS_PORT, SPARE_DNS_PORT};
use crate::topology::pod_range;

/// Keeps the rules of each pod, so that only those are compiled whose inputs have changed.
#[derive(Default)]
pub(super) struct TableCompiler {
    /// The assignments of the last call.
    last: Arc<Assignments>,
    /// By the pod's uid.
    pods: BTreeMap<String, CompiledPod>,
    gateways: NodeSet<SocketAddrV4>,
    /// The pods that have exceeded the limit of rules, until they are reported.
    over_limit: Vec<Arc<Pod>>,
}

/// A pod's rules for each direction in which it is filtered.
pub(crate) type DirectedRules = Vec<(PolicyDirection, Arc<[PolicyRule]>)>;

struct CompiledPod {
    /// `None` if the pod was no longer assigned when this daemon started.
    pod: Option<Arc<Pod>>,
    address: Ipv4Addr,
    proxy_ports: BTreeSet<u16>,
    rules: DirectedRules,
    is_over_limit: bool,
}

impl TableCompiler {
    /// Compiles the table for the pods with these uids and addresses. An unassigned pod keeps its
    /// last known labels.
    pub(super) fn table(
        &mut self,
        all: &Arc<Assignments>,
        subnet: Ipv4Net,
        addresses: Vec<(String, Ipv4Addr)>,
    ) -> PolicyTable {
        let last = std::mem::replace(&mut self.last, all.clone());
        let mut before = std::mem::take(&mut self.pods);
        if !addresses.is_empty() {
            self.compile(&last, &mut before, subnet, addresses);
        }
        let (pods, sets) = Default::default();
        let mut table = PolicyTable { subnet, pods, sets, ipv6: all.ipv6_prefix() };
        for CompiledPod { address, rules, .. } in self.pods.values() {
            let keyed = rules.iter().map(|(direction, all)| ((*direction, *address), all.clone()));
            table.pods.extend(keyed);
        }
        if !table.pods.is_empty() {
            pair_links::allow(&pair_links::links(all), &mut table);
            let gateways = self.gateways.update(&all.nodes, |_, node| {
                Some(SocketAddrV4::new(pod_range(node)?.hosts().next()?, 0))
            });
            table.sets = all.policies.sets().update(gateway_set(), gateways);
        }
        table
    }

    /// The pods that have exceeded the limit of rules since the last call.
    pub(super) fn take_over_limit(&mut self) -> Vec<Arc<Pod>> {
        std::mem::take(&mut self.over_limit)
    }

    /// Whether the last table has rules for this address.
    pub(super) fn filters(&self, address: Ipv4Addr) -> bool {
        self.pods.values().any(|pod| pod.address == address && !pod.rules.is_empty())
    }

    fn compile(
        &mut self,
        last: &Assignments,
        before: &mut BTreeMap<String, CompiledPod>,
        subnet: Ipv4Net,
        addresses: Vec<(String, Ipv4Addr)>,
    ) {
        let all = &*self.last;
        let has_same_policies = all.policies.has_same_policies(&last.policies)
            && system_labels(all) == system_labels(last);
        let has_same_backends = same_objects(&all.ingresses, &last.ingresses)
            && same_objects(&all.gateways, &last.gateways)
            && same_objects(&all.services, &last.services);
        let assigned: BTreeMap<&String, &Arc<Pod>> =
            all.pods.values().filter_map(|pod| Some((pod.metadata.uid.as_ref()?, pod))).collect();
        let dns = subnet.hosts().next().unwrap_or(subnet.addr());
        let mut backends = BTreeMap::new();
        for (uid, address) in addresses {
            let old = before.remove(&uid);
            let pod = assigned.get(&uid).copied().cloned().or_else(|| old.as_ref()?.pod.clone());
            let Some(pod) = pod else {
                self.pods.insert(uid, CompiledPod::closed(address));
                continue;
            };
            let was_over_limit = old.as_ref().is_some_and(|old| old.is_over_limit);
            let labels = &pod.metadata.labels;
            let old = old.filter(|old| old.pod.iter().any(|old| old.metadata.labels == *labels));
            let proxy_ports = match &old {
                Some(old) if has_same_backends => old.proxy_ports.clone(),
                _ => backends
                    .entry(pod.metadata.namespace.clone().unwrap_or_default())
                    .or_insert_with_key(|name: &String| {
                        let routed = all.gateways.values().flat_map(|route| &route.backends);
                        ProxyBackends::of(name, &all.ingresses, routed, &all.services)
                    })
                    .ports(&pod),
            };
            let (is_over_limit, rules) = match old {
                Some(old) if has_same_policies && old.proxy_ports == proxy_ports => {
                    (was_over_limit, old.rules)
                }
                _ => rules_of(all, &pod, dns, &proxy_ports),
            };
            if is_over_limit && !was_over_limit {
                self.over_limit.push(pod.clone());
            }
            let pod = Some(pod);
            self.pods.insert(uid, CompiledPod { pod, address, proxy_ports, rules, is_over_limit });
        }
    }
}

impl CompiledPod {
    /// A pod that is being stopped, and whose labels are unknown.
    fn closed(address: Ipv4Addr) -> Self {
        let directions = [PolicyDirection::Ingress, PolicyDirection::Egress];
        let rules = directions.map(|direction| (direction, Arc::default())).into();
        Self { pod: None, address, proxy_ports: BTreeSet::new(), rules, is_over_limit: false }
    }
}

fn system_labels(all: &Assignments) -> Option<&Labels> {
    all.system.as_ref()?.metadata.labels.as_ref()
}

/// Whether the pod exceeds the limit of rules, and those that it gets.
pub(crate) fn rules_of(
    all: &Assignments,
    pod: &Pod,
    dns: Ipv4Addr,
    proxy_ports: &BTreeSet<u16>,
) -> (bool, DirectedRules) {
    let dns_ports = &[DNS_PORT, SPARE_DNS_PORT];
    let around = Surroundings { dns, dns_ports, system_labels: system_labels(all), proxy_ports };
    let PodRules { ingress, egress, is_over_limit } = all.policies.compile(pod, &around);
    let rules = [(PolicyDirection::Ingress, ingress), (PolicyDirection::Egress, egress)]
        .into_iter()
        .filter_map(|(direction, rules)| Some((direction, rules?.into_iter().map(rule).collect())));
    (is_over_limit, rules.collect())
}

/// A rule as the table has it.
fn rule(Rule { peers, ports }: Rule) -> PolicyRule {
    let number = |protocol| match protocol {
        PortProtocol::Tcp => 6,
        PortProtocol::Udp => 17,
        PortProtocol::Sctp => 132,
    };
    let peers = match peers {
        Peers::Any => PolicyPeers::Any,
        Peers::Set(name) => PolicyPeers::Set(name),
        Peers::Range(first, last) => PolicyPeers::Range(first, last),
    };
    let ports = match ports {
        Ports::Any => PolicyPorts::Any,
        Ports::Range(protocol, first, last) => PolicyPorts::Range(number(protocol), first, last),
        Ports::Set(protocol, name) => PolicyPorts::Set(number(protocol), name),
    };
    PolicyRule { peers, ports }
}

#[cfg(test)]
mod tests {
    use pontoon_discovery::policy::RULES_MAX;
    use pontoon_network::PolicyDirection::{Egress, Ingress};
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 2);

    fn parsed<T: DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    fn key() -> (String, String) {
        ("n".to_owned(), "web".to_owned())
    }

    /// A pod, and a policy that allows no connections to it.
    fn assignments() -> Assignments {
        let mut all = Assignments::default();
        let metadata = json!({"namespace": "n", "uid": "u", "labels": {"a": "1"}});
        all.pods.insert(key(), parsed(json!({"metadata": metadata})));
        all.nodes.insert("b".to_owned(), parsed(json!({"spec": {"podCIDR": "10.244.2.0/24"}})));
        let spec = json!({"podSelector": {"matchLabels": {"a": "1"}}, "policyTypes": ["Ingress"]});
        all.policies.apply(parsed(json!({"policy": {"key": key(), "spec": spec}})));
        all
    }

    fn table(compiler: &mut TableCompiler, all: &Assignments) -> PolicyTable {
        let subnet = "10.244.1.0/24".parse().unwrap();
        compiler.table(&Arc::new(all.clone()), subnet, vec![("u".to_owned(), ADDRESS)])
    }

    #[test]
    fn a_pod_that_is_no_longer_assigned_stays_filtered() {
        let (mut compiler, mut all) = (TableCompiler::default(), assignments());
        let first = table(&mut compiler, &all);
        assert_eq!(Vec::from_iter(first.pods.keys()), [&(Ingress, ADDRESS)]);
        all.pods.clear();
        assert_eq!(table(&mut compiler, &all), first);
        let after_restart = table(&mut TableCompiler::default(), &all);
        assert!(after_restart.pods[&(Egress, ADDRESS)].is_empty());
        all.pods.insert(key(), parsed(json!({"metadata": {"namespace": "n", "uid": "u"}})));
        assert!(table(&mut compiler, &all).pods.is_empty(), "without the label");
    }

    #[test]
    fn an_ingress_opens_its_port_for_the_gateways() {
        let (mut compiler, mut all) = (TableCompiler::default(), assignments());
        let spec = json!({"selector": {"a": "1"}, "ports": [{"port": 80, "targetPort": 8080}]});
        all.services.insert(key(), parsed(json!({"spec": spec})));
        assert!(table(&mut compiler, &all).pods[&(Ingress, ADDRESS)].is_empty());
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        all.ingresses.insert(key(), parsed(json!({"spec": {"defaultBackend": backend}})));
        let table = table(&mut compiler, &all);
        let (peers, ports) = (PolicyPeers::Set(gateway_set()), PolicyPorts::Range(6, 8080, 8080));
        assert_eq!(*table.pods[&(Ingress, ADDRESS)], [PolicyRule { peers, ports }]);
        assert_eq!(table.sets[&gateway_set()], imbl::OrdSet::unit("10.244.2.1:0".parse().unwrap()));
    }

    #[test]
    fn a_pod_with_too_many_rules_gets_none_and_is_reported_once() {
        let (mut compiler, mut all) = (TableCompiler::default(), assignments());
        let mut add = |number: usize, peers: usize, ports: usize| {
            let peer = |n| json!({"ipBlock": {"cidr": format!("10.{number}.{n}.0/24")}});
            let from: Vec<_> = (0..peers).map(peer).collect();
            let ports: Vec<_> = (1..=ports).map(|port| json!({ "port": port })).collect();
            let spec =
                json!({"policyTypes": ["Ingress"], "ingress": [{"from": from, "ports": ports}]});
            let key = ("n", number.to_string());
            all.policies.apply(parsed(json!({"policy": {"key": key, "spec": spec}})));
            let rules = table(&mut compiler, &all).pods[&(Ingress, ADDRESS)].len();
            (rules, compiler.take_over_limit().len())
        };
        assert_eq!(add(1, 100, RULES_MAX / 100), (RULES_MAX, 0));
        assert_eq!(add(2, 1, 1), (0, 1));
        assert_eq!(add(3, 1, 1), (0, 0));
        assert_eq!(add(1, 1, 1), (3, 0));
    }
}
