//! The ranges from which addresses and node ports are allocated.

use ipnet::Ipv4Net;

/// The ranges of addresses and node ports. All managers of a cluster must have the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRanges {
    pub service_cidr: Ipv4Net,
    /// The pods' addresses in the pod network.
    pub cluster_cidr: Ipv4Net,
    /// The first and the last node port.
    pub node_ports: (u16, u16),
    /// The ports that the cluster itself uses on nodes. No Service can have them.
    pub listeners: Vec<ClusterListener>,
}

/// A port on which the cluster itself listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterListener {
    pub port: u16,
    /// `TCP`, `UDP` or both.
    pub protocols: &'static [&'static str],
    /// What for: `gossip (--gossip-port)`.
    pub purpose: &'static str,
}

impl ServiceRanges {
    /// The cluster's listener on this port, if there is one.
    pub(crate) fn listener(&self, port: u16, protocol: &str) -> Option<&ClusterListener> {
        let uses_port =
            |one: &&ClusterListener| one.port == port && one.protocols.contains(&protocol);
        self.listeners.iter().find(uses_port)
    }
}

impl Default for ServiceRanges {
    fn default() -> Self {
        use pontoon_model::names;
        let range = |text: &str| text.parse().expect("the default range is well formed");
        Self {
            service_cidr: range(names::SERVICE_CIDR),
            cluster_cidr: range(names::CLUSTER_CIDR),
            node_ports: names::NODE_PORTS,
            listeners: Vec::new(),
        }
    }
}
