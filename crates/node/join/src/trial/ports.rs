//! The ports between nodes, beside that of pods: how they answer, and what this host's firewall
//! does with them. Joins and members share this.

use std::net::{IpAddr, SocketAddr};

use pontoon_cluster::address::unspecified;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::records::NodeRecord;
use pontoon_model::paths::FirewallFinding;
use pontoon_network::{Opener, TransportProtocol};
use serde::{Deserialize, Serialize};

use super::knock::{PortState, knock};
use super::member::judge_firewall;
pub use super::messages::Purpose;

/// How many ports a request may name: one for each purpose.
pub const PORTS_MAX: usize = 5;

/// A port of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub purpose: Purpose,
    pub address: SocketAddr,
}

/// How a port has answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reading {
    pub port: Port,
    pub state: PortState,
    /// The firewalls of the two hosts. They are evaluated only for a port that is not open.
    pub sender: FirewallFinding,
    pub receiver: FirewallFinding,
}

impl Reading {
    #[must_use]
    pub fn new(port: Port, state: PortState) -> Self {
        Self { port, state, sender: FirewallFinding::Unknown, receiver: FirewallFinding::Unknown }
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        self.state == PortState::Open
    }

    /// Whether the rules of either host drop the packets.
    pub(super) fn is_dropped(&self) -> bool {
        [&self.sender, &self.receiver].iter().any(|host| matches!(host, FirewallFinding::Drops(_)))
    }
}

/// Which end of a connection this host is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum End {
    Sender,
    ReceiverFrom(IpAddr),
}

impl Port {
    #[must_use]
    pub fn new(purpose: Purpose, host: IpAddr, number: u16) -> Self {
        Self { purpose, address: SocketAddr::new(host, number) }
    }

    /// The TCP ports of a member, where other members connect to them.
    #[must_use]
    pub fn all_of(node: &NodeRecord, kube_port: u16) -> Vec<Self> {
        let addresses = node.addresses();
        let mut ports = vec![
            Self::new(Purpose::NodeApi, addresses.tunnel, node.ports.node_api),
            Self::new(Purpose::Gossip, addresses.public, node.ports.gossip),
        ];
        if node.role == NodeRole::Manager {
            ports.push(Self::new(Purpose::Manager, addresses.public, node.ports.manager));
            ports.push(Self::new(Purpose::Kube, addresses.underlay, kube_port));
        }
        ports
    }

    async fn judge(self, end: End) -> Option<FirewallFinding> {
        let protocol = match self.purpose {
            Purpose::GossipDatagrams => TransportProtocol::Udp,
            _ => TransportProtocol::Tcp,
        };
        let at = |host| SocketAddr::new(host, self.address.port());
        let judge = |local, remote| judge_firewall(protocol, local, remote, Opener::Both);

        Some(match end {
            End::Sender => judge(at(unspecified(self.address.ip())), self.address).await?.outbound,
            End::ReceiverFrom(sender) => judge(self.address, at(sender)).await?.inbound,
        })
    }
}

/// Tries TCP ports, all at once.
pub async fn read(ports: Vec<Port>) -> Vec<Reading> {
    let read = |port: Port| async move { Reading::new(port, knock(port.address).await) };
    futures::future::join_all(ports.into_iter().map(read)).await
}

/// Adds the findings of this host's firewall.
pub async fn judge(mut readings: Vec<Reading>, end: End) -> Vec<Reading> {
    for reading in &mut readings {
        if reading.is_open() {
            continue;
        }

        let finding = reading.port.judge(end).await.unwrap_or_default();
        match end {
            End::Sender => reading.sender = finding,
            End::ReceiverFrom(_) => reading.receiver = finding,
        }
    }
    readings
}

/// Whether the port for this purpose was tried, and is open.
#[must_use]
pub fn is_open(readings: &[Reading], purpose: Purpose) -> bool {
    readings.iter().any(|reading| reading.port.purpose == purpose && reading.is_open())
}
