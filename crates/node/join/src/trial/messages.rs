//! What the server, the manager and the nodes of a trial tell each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::Ipv4Net;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::token::JoinToken;
use pontoon_model::paths::FirewallFinding;
use serde::{Deserialize, Serialize};

/// What a server with a token must know for its trial.
#[derive(Serialize, Deserialize)]
pub struct Plan {
    /// The manager that answers, and the address that it advertises.
    pub manager: String,
    pub manager_address: SocketAddr,
    /// Its TCP ports that members use at that address.
    pub manager_ports: Vec<(Purpose, u16)>,
    /// The role that the token gives.
    pub role: NodeRole,
    /// The server's address, as the manager sees it.
    pub seen_as: IpAddr,
    pub cluster_cidr: Ipv4Net,
    pub service_cidr: Ipv4Net,
    pub vxlan_port: u16,
    pub kube_port: u16,
    pub is_encrypted: bool,
    /// The nodes to try, and where they receive pods' packets.
    pub nodes: BTreeMap<String, SocketAddr>,
}

/// What a port is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Purpose {
    Manager,
    Kube,
    Gossip,
    GossipDatagrams,
    NodeApi,
}

/// Asks a manager to have nodes exchange datagrams with the server.
#[derive(Serialize, Deserialize)]
pub struct RoundRequest {
    pub token: JoinToken,
    /// Where the server will receive pods' packets.
    pub endpoint: SocketAddr,
    /// As in the plan.
    pub is_encrypted: bool,
    /// What the server sends to each node. A node sends the complement of its mark.
    pub marks: BTreeMap<String, u64>,
}

/// The answers of the nodes that have taken part.
pub(super) type RoundResponse = BTreeMap<String, Observation>;

/// A manager's request to one node.
#[derive(Serialize, Deserialize)]
pub struct Exchange {
    pub mark: u64,
    pub node: SocketAddr,
    pub server: SocketAddr,
    /// The server's address, as the manager sees it.
    pub seen_as: IpAddr,
    /// Whether both send from the ports at which they receive, like WireGuard and unlike VXLAN.
    pub is_symmetric: bool,
}

/// What a node has seen.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Observation {
    /// The source of the server's datagrams, if any has arrived.
    pub heard_from: Option<IpAddr>,
    /// Whether the node knew where to send its own.
    pub has_sent: bool,
    pub firewall: FirewallFindings,
    /// The node's other addresses, if nothing has arrived.
    pub other_addresses: Vec<IpAddr>,
}

/// What a host's own firewall does with the datagrams.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct FirewallFindings {
    pub inbound: FirewallFinding,
    pub outbound: FirewallFinding,
}
