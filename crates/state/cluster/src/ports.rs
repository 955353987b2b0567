//! Port numbers: those of each node, which are in its record, and the cluster-wide ones.

use serde::{Deserialize, Serialize};

/// Port for joins and traffic between managers.
pub const MANAGER_PORT: u16 = 2377;
/// Port of gossip, UDP and TCP.
pub const GOSSIP_PORT: u16 = 7946;
/// Port of the Kubernetes API.
pub const KUBE_PORT: u16 = 6443;
/// Port of a node's own API.
pub const NODE_PORT: u16 = 10250;
/// UDP port of the VXLAN overlay.
pub const VXLAN_PORT: u16 = 4789;

/// The ports that can differ between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ports {
    /// Joins and traffic between managers, TCP; managers only.
    pub manager: u16,
    /// Gossip, UDP and TCP.
    pub gossip: u16,
    /// The node API, TCP.
    pub node_api: u16,
}

impl Default for Ports {
    fn default() -> Self {
        Self { manager: MANAGER_PORT, gossip: GOSSIP_PORT, node_api: NODE_PORT }
    }
}

impl Ports {
    /// Whether they are the default ones.
    #[must_use]
    pub fn are_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The ports that are the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPorts {
    /// The Kubernetes API, TCP; managers only.
    pub kube: u16,
    /// The VXLAN overlay, UDP.
    pub vxlan: u16,
}

impl Default for ClusterPorts {
    fn default() -> Self {
        Self { kube: KUBE_PORT, vxlan: VXLAN_PORT }
    }
}

impl ClusterPorts {
    /// Whether they are the default ones.
    #[must_use]
    pub fn are_default(&self) -> bool {
        *self == Self::default()
    }
}
