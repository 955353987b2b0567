//! Compares the host's firewall with all that a node needs, for `doctor`, `install` and `pontoon
//! firewall`.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net};
use pontoon_agent_network::{FIREWALL_ADVICE, NetworkConfig, SITE_PORTS, describe_missing};
use pontoon_cluster::rpc::error_chain;
use pontoon_config::{ClusterPorts, Ports};
use pontoon_network::{
    Allowance, Certainty, Firewall, MissingRule, Network, NetworkError, NodeDevices,
    TransportProtocol,
};

use super::{Finding, JoinTarget, Verdict, cluster};
use crate::resolve;

/// What a node's firewall rules depend on.
#[derive(Clone, Debug)]
pub struct FirewallNeeds {
    pub ports: Ports,
    pub cluster_ports: ClusterPorts,
    pub tunnel_port: u16,
    /// The address range of pods, if it isn't the default one.
    pub cluster_cidr: Option<Ipv4Net>,
    /// The addresses of the other nodes. Only they may use the cluster's ports.
    pub nodes: Vec<IpNet>,
}

impl Default for FirewallNeeds {
    fn default() -> Self {
        Self {
            ports: Ports::default(),
            cluster_ports: ClusterPorts::default(),
            tunnel_port: pontoon_model::tunnel::DEFAULT_PORT,
            cluster_cidr: None,
            nodes: Vec::new(),
        }
    }
}

impl FirewallNeeds {
    /// Adds the nodes of the cluster that this server is about to join. If the manager doesn't
    /// answer, only its own address is added.
    pub async fn add_cluster(&mut self, target: &JoinTarget) {
        let mut addresses: Vec<IpAddr> = Vec::new();
        addresses.extend(resolve::manager(&target.manager).await.map(|manager| manager.ip()));
        if let Ok(contact) = cluster::contact(target).await {
            self.cluster_ports = contact.answer.cluster_ports;
            addresses.extend(contact.answer.nodes.iter().map(|node| node.address));
            addresses.retain(|address| *address != contact.answer.seen_as);
        }
        self.nodes.extend(addresses.into_iter().map(IpNet::from));
    }

    /// The rules that the firewall lacks.
    ///
    /// # Errors
    /// When the firewall cannot be read.
    pub async fn missing_rules(&self) -> Result<Vec<MissingRule>, NetworkError> {
        let config = self.network_config();
        let devices = config.devices(None);
        let mut wanted = devices.allowances();
        wanted.extend(SITE_PORTS.map(|port| Allowance::Public { port }));
        for source in &self.nodes {
            for allowance in self.of_node(source.trunc()) {
                if !wanted.contains(&allowance) {
                    wanted.push(allowance);
                }
            }
        }
        let host = Network::new(&config.table)?;
        Firewall::new(&config.table)?.missing_rules(&host, devices, wanted).await
    }

    /// Whether the firewall would keep a new node from reaching this one.
    pub async fn blocks_new_nodes(&self) -> bool {
        let anywhere = Self { nodes: vec![IpNet::default()], ..self.clone() };
        anywhere.missing_rules().await.unwrap_or_default().iter().any(|missing| {
            missing.certainty >= Certainty::Probable
                && matches!(missing.rule.allowance, Allowance::Node { .. })
        })
    }

    /// Lists the traffic that these rules would allow, and the chains that drop it.
    #[must_use]
    pub fn describe(&self, missing: &[MissingRule]) -> Option<String> {
        describe_missing(&self.devices(), missing)
    }

    fn devices(&self) -> NodeDevices {
        self.network_config().devices(None)
    }

    fn network_config(&self) -> NetworkConfig {
        let defaults = NetworkConfig::new("doctor", Ipv4Addr::LOCALHOST, "/", "/");
        NetworkConfig {
            cluster_cidr: self.cluster_cidr.unwrap_or(defaults.cluster_cidr),
            ..defaults
        }
    }

    /// A worker gets the ports of a manager, too, so that it can be promoted.
    fn of_node(&self, source: IpNet) -> [Allowance; 2] {
        let Self { ports, cluster_ports, .. } = self;
        let single = |port: u16| -> RangeInclusive<u16> { port..=port };
        let tcp = [ports.manager, cluster_ports.kube, ports.gossip, ports.node_api];
        let mut tcp = Vec::from(tcp.map(single));
        tcp.push(pontoon_drbd::PORTS.start..=pontoon_drbd::PORTS.end - 1);
        let udp = Vec::from([cluster_ports.vxlan, ports.gossip, self.tunnel_port].map(single));
        [(TransportProtocol::Tcp, tcp), (TransportProtocol::Udp, udp)]
            .map(|(protocol, ports)| Allowance::Node { source, protocol, ports })
    }
}

/// The check of `doctor`. Rules that can't be evaluated are a warning, too.
pub(super) async fn examine(needs: &FirewallNeeds) -> Finding {
    let mut missing = match needs.missing_rules().await {
        Ok(missing) => missing,
        Err(error) => return Finding::new("firewall", Verdict::Failed, error_chain(&error)),
    };
    missing.retain(|one| !one.is_automatic);
    let (dropped, unknown): (Vec<_>, Vec<_>) =
        missing.into_iter().partition(|one| one.certainty >= Certainty::Probable);

    let mut parts = Vec::new();
    parts.extend(needs.describe(&unknown).map(|what| {
        format!("cannot tell whether it allows {what}, so check those rules yourself")
    }));
    parts
        .extend(needs.describe(&dropped).map(|what| format!("it drops {what}; {FIREWALL_ADVICE}")));
    match parts.is_empty() {
        true => Finding::new("firewall", Verdict::Ok, "allows pods, builds, and ports 80 and 443"),
        false => Finding::new("firewall", Verdict::Warning, parts.join("; ")),
    }
}
