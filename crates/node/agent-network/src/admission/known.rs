//! The ports that a node publishes, and those that containers may use on its host, as far as they
//! are known yet. They are only computed for a host that has a firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::all_containers;
use pontoon_ip_family::IpFamily;
use pontoon_network::{AdmissionSets, NodePort, PortGroup, ServiceTable, TransportProtocol};

use crate::config::NetworkConfig;
use crate::network::ProxyPortSet;
use crate::node_set::NodeSet;
use crate::services::dns::{DNS_PORT, SPARE_DNS_PORT};
use crate::topology::{node_addresses, own_range};

type TableKey = (PortGroup, IpFamily);

#[derive(Default)]
pub(super) struct KnownPorts {
    tables: BTreeMap<TableKey, Arc<ServiceTable>>,
    /// Their ports. Those of earlier tables stay for a while, since the kernel may still have them.
    protected: BTreeMap<TableKey, BTreeSet<NodePort>>,
    assignments: Option<Arc<Assignments>>,
    proxy_ports: ProxyPortSet,
    nodes: NodeSet<IpAddr>,
}

impl KnownPorts {
    pub(super) fn new(config: &NetworkConfig) -> Self {
        if config.in_cluster || config.has_membership {
            return Self::default();
        }
        // No cluster will ever be known, and nothing of an earlier one may stay.
        let assignments = Some(Arc::new(Assignments { complete: true, ..Assignments::default() }));
        Self { assignments, proxy_ports: Some(Vec::new()), ..Self::default() }
    }

    pub(super) fn set_cluster(&mut self, assignments: &Arc<Assignments>, ports: &ProxyPortSet) {
        self.assignments = Some(assignments.clone());
        self.proxy_ports.clone_from(ports);
    }

    pub(super) fn set_table(&mut self, group: PortGroup, table: &Arc<ServiceTable>) {
        self.tables.insert((group, IpFamily::of(table.cluster_cidr.addr())), table.clone());
    }

    pub(super) fn remove_containers(&mut self) {
        if let Some(table) = self.tables.get_mut(&(PortGroup::Containers, IpFamily::V4)) {
            Arc::make_mut(table).host_ports.clear();
        }
    }

    pub(super) fn has_services(&self) -> bool {
        self.tables.contains_key(&(PortGroup::Services, IpFamily::V4))
    }

    pub(super) fn forget_unpublished(&mut self) {
        self.protected.clear();
    }

    /// All ports that are published now.
    pub(super) fn published(&self) -> BTreeSet<(IpFamily, NodePort)> {
        let mut all = BTreeSet::new();
        for ((_, family), table) in &self.tables {
            all.extend(table.published_ports().into_iter().map(|port| (*family, port)));
        }
        all
    }

    pub(super) fn sets(&mut self, config: &NetworkConfig, family: IpFamily) -> AdmissionSets {
        let mut sets = AdmissionSets::default();
        for (key, table) in self.tables.iter().filter(|(key, _)| key.1 == family) {
            let protected = self.protected.entry(*key).or_default();
            protected.extend(table.published_ports());
            sets.ports.insert(key.0, protected.clone());
        }
        if let Some(ports) = &self.proxy_ports {
            let at =
                |&port: &u16| NodePort { protocol: TransportProtocol::Tcp, port, address: None };
            sets.ports.insert(PortGroup::Proxy, ports.iter().map(at).collect());
        }

        let Some(assignments) = &self.assignments else { return sets };
        sets.ports.insert(PortGroup::Daemon, daemon_ports(config, assignments));
        if assignments.complete {
            let pods = assignments.pods.values();
            sets.ports
                .insert(PortGroup::HostPods, pods.flat_map(|pod| declared_ports(pod)).collect());
        }
        let addresses = |_: &str, node: &Node| -> Vec<IpAddr> {
            node_addresses(node).iter().filter_map(|one| one.address.parse().ok()).collect()
        };
        sets.nodes = Some(self.nodes.update(&assignments.nodes, addresses));
        sets
    }
}

/// The daemon's own ports. At the host's other addresses, port 53 may belong to another program.
fn daemon_ports(config: &NetworkConfig, assignments: &Assignments) -> BTreeSet<NodePort> {
    let at_all = |&(protocol, port): &_| NodePort { protocol, port, address: None };
    let mut ports = BTreeSet::from_iter(config.daemon_ports.iter().map(at_all));
    let range = own_range(assignments, &config.node_name);
    if let Some(gateway) = range.and_then(|range| range.hosts().next()) {
        let address = Some(gateway.into());
        for protocol in [TransportProtocol::Tcp, TransportProtocol::Udp] {
            ports.extend([DNS_PORT, SPARE_DNS_PORT].map(|port| NodePort {
                protocol,
                port,
                address,
            }));
        }
    }
    ports
}

pub(super) fn has_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true))
}

/// The ports of a pod in the host's network; none for other pods.
fn declared_ports(pod: &Pod) -> Vec<NodePort> {
    let declared = |port: &ContainerPort| {
        let protocol = match port.protocol.as_deref() {
            None | Some("TCP") => TransportProtocol::Tcp,
            Some("UDP") => TransportProtocol::Udp,
            Some(_) => return None,
        };
        Some(NodePort { protocol, port: port.container_port.try_into().ok()?, address: None })
    };
    let containers = all_containers(pod).filter(|_| has_host_network(pod));
    containers.flat_map(|container| container.ports.iter().flatten()).filter_map(declared).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_pods_in_the_hosts_network_open_ports_to_containers() {
        let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
        let mut assignments = Assignments { remembered: true, ..Assignments::default() };
        for (name, host_network, port) in [("exporter", true, 9100), ("web", false, 8080)] {
            let containers = json!([{"name": name, "ports": [{"containerPort": port}]}]);
            let pod = json!({"spec": {"hostNetwork": host_network, "containers": containers}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assignments.pods.insert(("default".to_owned(), name.to_owned()), Arc::new(pod));
        }
        let mut known = KnownPorts::new(&config);
        let mut declared = |assignments: &Assignments| {
            known.set_cluster(&Arc::new(assignments.clone()), &None);
            let ports = known.sets(&config, IpFamily::V4).ports.remove(&PortGroup::HostPods);
            ports.map(|ports| Vec::from_iter(ports.iter().map(|one| one.port)))
        };
        assert_eq!(declared(&assignments), None, "assignments from disk may lack pods");
        assignments.complete = true;
        assert_eq!(declared(&assignments), Some(vec![9100]));
    }
}
