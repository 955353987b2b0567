//! What the tunnel needs to know from the Nodes, read again only when one of them changes.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use pontoon_agent_state::Assignments;
use pontoon_model::node_state::NodeExt;
use pontoon_model::paths::PathOffer;
use pontoon_model::tunnel::is_tunnel_address;
use pontoon_tunnel::PathHints;

#[derive(Default)]
pub(super) struct Offers {
    nodes: Vec<Arc<Node>>,
    hints: PathHints,
}

impl Offers {
    /// Hints with the nodes' other addresses, and with the lost nodes.
    pub(super) fn hints(&mut self, assignments: &Assignments, pods: Ipv4Net) -> PathHints {
        let nodes = &assignments.nodes;
        if !nodes.values().map(Arc::as_ptr).eq(self.nodes.iter().map(Arc::as_ptr)) {
            let offers = nodes.iter().filter_map(|(name, node)| {
                let mut addresses = PathOffer::of(node)?.addresses;
                addresses.retain(|address| can_be_endpoint(*address, pods));
                Some((name.clone(), addresses))
            });
            let lost = nodes.iter().filter(|(_, node)| node.is_recorded_lost());

            self.hints.addresses = Arc::new(offers.collect());
            self.hints.lost = Arc::new(lost.map(|(name, _)| name.clone()).collect());
            self.nodes = nodes.values().cloned().collect();
        }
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
