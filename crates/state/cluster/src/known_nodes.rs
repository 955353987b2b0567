//! The nodes whose certificates this node accepts, as received from the managers. A certificate
//! alone does not prove membership: it stays valid for months after a node's removal.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::identity::NodeRole;
use crate::identity::certificate::CertifiedPeer;
use crate::ports::GOSSIP_PORT;

/// Where to reach a manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerAddress {
    pub name: String,
    /// The manager's node id, which is in its certificate.
    #[serde(rename = "member")]
    pub node_id: u64,
    /// The address of its manager port.
    pub address: SocketAddr,
    /// Its gossip port, at the same IP address.
    #[serde(default = "default_gossip_port")]
    pub gossip_port: u16,
}

fn default_gossip_port() -> u16 {
    GOSSIP_PORT
}

impl ManagerAddress {
    /// Its gossip address.
    #[must_use]
    pub fn gossip_address(&self) -> SocketAddr {
        SocketAddr::new(self.address.ip(), self.gossip_port)
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownNode {
    pub name: String,
    /// The node's id, which is in its certificate. An earlier node may have had the same name.
    #[serde(rename = "member")]
    pub node_id: u64,
}

impl KnownNode {
    /// Whether the certificate identifies this node.
    #[must_use]
    pub fn matches_certificate(&self, peer: &CertifiedPeer) -> bool {
        peer.role.is_some() && self.name == peer.name && Some(self.node_id) == peer.node_id
    }
}

/// The nodes of the cluster, as last received from a manager.
#[derive(Clone, Debug, Default)]
pub struct KnownNodes {
    /// The managers. After a start they are those in the membership file.
    managers: Vec<KnownNode>,
    /// All nodes by name, also the managers. Empty until a manager has sent them.
    all: BTreeMap<String, KnownNode>,
}

impl KnownNodes {
    /// Replaces the managers.
    pub fn set_managers(&mut self, managers: &[ManagerAddress]) {
        let node = |m: &ManagerAddress| KnownNode { name: m.name.clone(), node_id: m.node_id };
        self.managers = managers.iter().map(node).collect();
    }

    /// Replaces the list of all nodes.
    pub fn set_nodes(&mut self, nodes: Vec<KnownNode>) {
        self.all.clear();
        self.change_nodes(nodes, &[]);
    }

    /// Adds or replaces some nodes, and removes those with the names in `gone`.
    pub fn change_nodes(&mut self, put: Vec<KnownNode>, gone: &[String]) {
        for name in gone {
            self.all.remove(name);
        }
        self.all.extend(put.into_iter().map(|node| (node.name.clone(), node)));
    }

    /// The node of this name, and its role.
    pub fn find(&self, name: &str) -> Option<(&KnownNode, NodeRole)> {
        let managers = self.managers.iter().map(|node| (node, NodeRole::Manager));
        // Managers in this list do not become workers, as they are found in the first one.
        let others = self.all.get(name).map(|node| (node, NodeRole::Worker));
        managers.chain(others).find(|(node, _)| node.name == name)
    }

    /// Whether the certificate is that of a node of the cluster.
    #[must_use]
    pub fn accepts(&self, peer: &CertifiedPeer) -> bool {
        let mut candidates = self.managers.iter().chain(self.all.get(&peer.name));
        candidates.any(|node| node.matches_certificate(peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str, node_id: u64) -> CertifiedPeer {
        let (role, groups) = (Some(NodeRole::Worker), Vec::new());
        CertifiedPeer {
            name: name.to_owned(),
            serial: String::new(),
            groups,
            role,
            node_id: Some(node_id),
        }
    }

    #[test]
    fn only_certificates_of_known_nodes_are_accepted() {
        let mut known = KnownNodes::default();
        let address = "192.0.2.1:2377".parse().unwrap();
        known.set_managers(&[ManagerAddress {
            name: "m".to_owned(),
            node_id: 1,
            address,
            gossip_port: 7946,
        }]);
        assert!(known.accepts(&peer("m", 1)) && !known.accepts(&peer("w", 2)));
        known.set_nodes(vec![KnownNode { name: "w".to_owned(), node_id: 2 }]);
        assert!(known.accepts(&peer("w", 2)));
        assert!(!known.accepts(&peer("w", 3)), "an earlier node of the same name");
        let user = CertifiedPeer { role: None, ..peer("w", 2) };
        assert!(!known.accepts(&user), "the certificate of a user, not of a node");
        assert_eq!(known.find("m").map(|(_, role)| role), Some(NodeRole::Manager));
        assert_eq!(known.find("w").map(|(_, role)| role), Some(NodeRole::Worker));
        known.set_nodes(Vec::new());
        assert!(!known.accepts(&peer("w", 2)), "the node was removed");
    }
}
