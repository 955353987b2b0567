//! The pod ranges and addresses of the nodes, as the assignments give them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use pontoon_agent_state::Assignments;
use pontoon_model::node_state::internal_address;
use pontoon_network::OverlayPeer;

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
    peers_at(assignments, name, assignments.is_encrypted())
}

/// The same nodes at their addresses inside the tunnel, or outside.
pub(crate) fn peers_at(
    assignments: &Assignments,
    name: &str,
    is_encrypted: bool,
) -> Vec<OverlayPeer> {
    if is_encrypted && !assignments.tunnel.contains_key(name) {
        return Vec::new();
    }

    let others = assignments.nodes.iter().filter(|(other, _)| other.as_str() != name);
    others
        .filter_map(|(other, node)| {
            let underlay = assignments.underlay(other, is_encrypted)?;
            Some(OverlayPeer { underlay, subnet: pod_range(node)? })
        })
        .collect()
}

/// The source addresses of nodes that connect to pods: the addresses of the nodes, of their VXLAN
/// devices and of their bridges. Also returns the address of this node's DNS server; `name` is the
/// node's name. `None` if this node's pod range is not known yet.
pub(crate) fn guarded_addresses(
    assignments: &Assignments,
    name: &str,
) -> Option<(BTreeSet<Ipv4Addr>, Ipv4Addr)> {
    let gateway = |range: Ipv4Net| range.hosts().next();
    let dns_server = gateway(own_range(assignments, name)?)?;
    let mut addresses = BTreeSet::from([dns_server]);
    for node in assignments.nodes.values() {
        addresses.extend(internal_address(node));
        if let Some(range) = pod_range(node) {
            addresses.insert(range.network());
            addresses.extend(gateway(range));
        }
    }
    Some((addresses, dns_server))
}

#[cfg(test)]
mod tests;
