//! The three addresses of a node.
//!
//! For most nodes, all three are the advertised one. A worker behind NAT advertises its address in
//! the tunnel. A node that advertises an address of IPv6, or one that its cloud translates, has its
//! other two in the tunnel.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Node;

/// The addresses of a node, by who uses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// Where the node is reached from outside, without the help of the cluster: by users and their
    /// clients, by gossip, and by nodes that look for a manager.
    pub public: IpAddr,
    /// Where other members reach the node, once they know the cluster.
    pub tunnel: IpAddr,
    /// The IPv4 address that a device of the node has, and so do pods in the host's network.
    pub underlay: IpAddr,
}

impl NodeAddresses {
    /// The addresses of a node that advertises this one, and may have another in the tunnel.
    #[must_use]
    pub fn new(public: IpAddr, internal: Option<Ipv4Addr>) -> Self {
        let internal = internal.map_or(public, IpAddr::V4);
        Self { public, tunnel: internal, underlay: internal }
    }

    /// The addresses in a node's last status report. Unlike its record, nobody has verified them.
    #[must_use]
    pub fn reported(node: &Node) -> Option<Self> {
        let addresses = node.status.as_ref()?.addresses.as_ref()?;
        let internal = addresses.iter().find(|address| address.type_ == "InternalIP")?;
        internal.address.parse().ok().map(|address| Self::new(address, None))
    }
}
