//! The pod ranges and addresses of the nodes, as the assignments give them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use imbl::OrdSet;
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::{Node, NodeAddress};
use pontoon_agent_state::{Assignments, NodeMap};
use pontoon_model::node_state::internal_address;
use pontoon_model::tunnel::TunnelPeers;
use pontoon_network::OverlayPeer;

use crate::node_set::NodeSet;

/// All addresses that a node reports.
pub(crate) fn node_addresses(node: &Node) -> &[NodeAddress] {
    node.status.as_ref().and_then(|status| status.addresses.as_deref()).unwrap_or_default()
}

/// The pod range of a node, if it has one.
pub(crate) fn pod_range(node: &Node) -> Option<Ipv4Net> {
    node.spec.as_ref()?.pod_cidr.as_deref()?.parse().ok()
}

/// The pod range of this node; `name` is the node's name.
pub(crate) fn own_range(assignments: &Assignments, name: &str) -> Option<Ipv4Net> {
    let node = assignments.node.as_ref().or_else(|| assignments.nodes.get(name))?;
    pod_range(node)
}

/// The overlay's peers: all nodes with a pod range and an address, except this node; `name` is its
/// name.
pub(crate) fn peers(assignments: &Assignments, name: &str) -> Vec<OverlayPeer> {
    let tunnel = assignments.is_encrypted().then_some(&*assignments.tunnel);
    assignments.nodes.iter().filter_map(|(other, node)| peer(name, tunnel, other, node)).collect()
}

/// A node as a peer: inside the tunnel if there is one, or else outside.
fn peer(
    own_name: &str,
    tunnel: Option<&TunnelPeers>,
    name: &str,
    node: &Node,
) -> Option<OverlayPeer> {
    let underlay = match tunnel {
        Some(tunnel) => tunnel.get(own_name).and(tunnel.get(name))?.address,
        None => internal_address(node)?,
    };
    (name != own_name).then_some(OverlayPeer { underlay, subnet: pod_range(node)? })
}

/// The overlay's peers at one moment. Cheap to clone and to compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peers {
    /// See [`peers`].
    pub overlay: OrdSet<OverlayPeer>,
    /// Their underlay addresses.
    pub senders: OrdSet<Ipv4Addr>,
    /// The same peers, and with encryption each again at its address outside of the tunnel.
    pub at_all_addresses: OrdSet<OverlayPeer>,
}

/// Derives the peers from the Nodes that have changed.
#[derive(Default)]
pub(crate) struct PeerSource {
    nodes: NodeMap,
    /// `None` without encryption.
    tunnel: Option<Arc<TunnelPeers>>,
    overlay: NodeSet<OverlayPeer>,
    senders: NodeSet<Ipv4Addr>,
    at_all_addresses: NodeSet<OverlayPeer>,
}

impl PeerSource {
    pub(crate) fn update(&mut self, assignments: &Assignments, own_name: &str) -> Peers {
        let tunnel = assignments.is_encrypted().then(|| assignments.tunnel.clone());
        if self.tunnel != tunnel {
            // The old peers of the other Nodes go first, while they can still be derived.
            self.nodes = self.unmoved_nodes(tunnel.as_deref(), own_name);
            self.derive(own_name);
        }
        (self.nodes, self.tunnel) = (assignments.nodes.clone(), tunnel);
        self.derive(own_name)
    }

    /// The Nodes that are the same peers with a new tunnel.
    fn unmoved_nodes(&self, new: Option<&TunnelPeers>, own_name: &str) -> NodeMap {
        let has_own = |tunnel: &&TunnelPeers| tunnel.contains_key(own_name);
        let Some((old, new)) = self.tunnel.as_deref().filter(has_own).zip(new.filter(has_own))
        else {
            return NodeMap::new();
        };

        let [old, new] = [old, new].map(|tunnel| {
            BTreeSet::from_iter(tunnel.iter().map(|(name, peer)| (name, peer.address)))
        });
        let mut nodes = self.nodes.clone();
        for (name, _) in old.symmetric_difference(&new) {
            nodes.remove(*name);
        }
        nodes
    }

    fn derive(&mut self, own_name: &str) -> Peers {
        let (nodes, tunnel) = (&self.nodes, self.tunnel.as_deref());
        let overlay = |name: &str, node: &Node| peer(own_name, tunnel, name, node);
        let both = |name: &str, node: &Node| {
            overlay(name, node).into_iter().chain(tunnel.and(peer(own_name, None, name, node)))
        };
        Peers {
            overlay: self.overlay.update(nodes, overlay),
            senders: self.senders.update(nodes, |name, node| Some(overlay(name, node)?.underlay)),
            at_all_addresses: self.at_all_addresses.update(nodes, both),
        }
    }
}

/// The source addresses of nodes that connect to pods: the addresses of the nodes, of their VXLAN
/// devices and of their bridges. Also returns the address of this node's DNS server; `name` is the
/// node's name. `None` if this node's pod range is not known yet.
pub(crate) fn guarded_addresses(
    known: &mut NodeSet<Ipv4Addr>,
    assignments: &Assignments,
    name: &str,
) -> Option<(OrdSet<Ipv4Addr>, Ipv4Addr)> {
    let gateway = |range: Ipv4Net| range.hosts().next();
    let dns_server = gateway(own_range(assignments, name)?)?;
    let mut addresses = known.update(&assignments.nodes, |_, node| {
        let range = pod_range(node);
        let vxlan = range.map(|range| range.network());
        [internal_address(node), vxlan, range.and_then(gateway)].into_iter().flatten()
    });
    addresses.insert(dns_server);
    Some((addresses, dns_server))
}

#[cfg(test)]
mod tests;
