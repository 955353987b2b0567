//! The three addresses of a node.
//!
//! A node advertises one address, and its record stores only that, so all three are the same. A node
//! behind NAT advertises its address in the tunnel. Code that uses an address still says which one
//! it means.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;

/// The addresses of a node, by who uses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// Where the node is reached from outside, without the help of the cluster: by users and their
    /// clients, by gossip, and by nodes that look for a manager.
    pub public: IpAddr,
    /// Where other members reach the node, once they know the cluster.
    pub tunnel: IpAddr,
    /// What the node's own network device has, and so do pods in the host's network.
    pub underlay: IpAddr,
}

impl NodeAddresses {
    /// The addresses of a node that advertises this one.
    #[must_use]
    pub fn advertised(address: IpAddr) -> Self {
        Self { public: address, tunnel: address, underlay: address }
    }

    /// The addresses in a node's last status report. Unlike its record, nobody has verified them.
    #[must_use]
    pub fn reported(node: &Node) -> Option<Self> {
        let addresses = node.status.as_ref()?.addresses.as_ref()?;
        let internal = addresses.iter().find(|address| address.type_ == "InternalIP")?;
        internal.address.parse().ok().map(Self::advertised)
    }
}
