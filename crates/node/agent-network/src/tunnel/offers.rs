//! What the tunnel needs to know from the Nodes, read only from those that change.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use pontoon_agent_state::{Assignments, NodeMap, old_and_new};
use pontoon_model::node_state::NodeExt;
use pontoon_model::paths::PathOffer;
use pontoon_model::tunnel::is_tunnel_address;
use pontoon_tunnel::PathHints;

#[derive(Default)]
pub(super) struct Offers {
    nodes: NodeMap,
    hints: PathHints,
}

impl Offers {
    /// Hints with the nodes' other addresses, and with the lost nodes.
    pub(super) fn hints(&mut self, assignments: &Assignments, pods: Ipv4Net) -> PathHints {
        let PathHints { addresses, lost, .. } = &mut self.hints;
        for (name, _, node) in self.nodes.diff(&assignments.nodes).map(old_and_new) {
            let offered = node.and_then(|node| PathOffer::of(node)).map(|mut offer| {
                offer.addresses.retain(|address| can_be_endpoint(*address, pods));
                offer.addresses
            });
            if addresses.get(name) != offered.as_ref() {
                match offered {
                    Some(offered) => Arc::make_mut(addresses).insert(name.clone(), offered),
                    None => Arc::make_mut(addresses).remove(name),
                };
            }

            let is_lost = node.is_some_and(|node| node.is_recorded_lost());
            if lost.contains(name) != is_lost {
                match is_lost {
                    true => Arc::make_mut(lost).insert(name.clone()),
                    false => Arc::make_mut(lost).remove(name),
                };
            }
        }
        self.nodes = assignments.nodes.clone();
        self.hints.clone()
    }
}

/// Whether the address can be that of another host, and is not reached through the tunnel itself.
fn can_be_endpoint(address: IpAddr, pods: Ipv4Net) -> bool {
    let address = address.to_canonical();
    let is_special = match address {
        IpAddr::V4(address) => {
            address.is_link_local() || address.is_broadcast() || pods.contains(&address)
        }
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let is_no_peer = address.is_loopback() || address.is_unspecified() || address.is_multicast();
    !is_special && !is_no_peer && !is_tunnel_address(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_cannot_lead_the_tunnel_into_itself_or_to_this_host() {
        let pods = "10.244.0.0/16".parse().unwrap();
        let is_taken = |text: &str| can_be_endpoint(text.parse().unwrap(), pods);
        assert!(is_taken("10.0.0.2") && is_taken("2001:db8::2"));
        for address in ["10.244.1.1", "241.76.0.2", "::ffff:127.0.0.1", "224.0.0.1", "fe80::1"] {
            assert!(!is_taken(address), "{address}");
        }
    }
}
