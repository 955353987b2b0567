//! Finds the nodes that are this host's neighbours on an Ethernet link, and their MACs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use crate::netlink::NetlinkSocket;
use crate::rtnl::lookup::{self, Flow, NextHop};
use crate::rtnl::neighbour::{self, Neighbour, NeighbourTable};
use crate::rtnl::{address, ipsec, link, route};
use crate::sysctl::Setting;
use crate::{Netns, Result};

/// With more nodes on the link, there are no direct routes: a node could not probe all of them
/// soon enough.
pub const DIRECT_PEERS_MAX: usize = 250;

/// The link with the node's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OuterLink {
    pub index: u32,
    pub name: String,
    /// The nodes to which VXLAN's packets go on this link, without a gateway and without IPsec.
    pub peers: BTreeSet<Ipv4Addr>,
    routers: BTreeSet<Ipv4Addr>,
}

/// Why a node has no direct routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DirectObstacle {
    #[error("no other node is on an Ethernet link with this node's address")]
    NoNeighbours,
    #[error("more than {DIRECT_PEERS_MAX} other nodes are on the link")]
    TooManyNodes,
    #[error("the link has a strict rp_filter; set it to 2")]
    StrictReversePath,
    #[error("they would bypass the host's IPsec")]
    Ipsec,
    #[error("the host's firewall may drop some packets between pods on the link or the overlay")]
    Firewall,
    #[error("a router answers ARP for the other nodes")]
    ProxyArp,
    #[error("the kernel has no routing rules, or that of another program comes first")]
    RoutingRules,
}

/// What ARP says about a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerMac {
    /// It has not answered, or the kernel has forgotten the answer.
    Unknown,
    Own([u8; 6]),
    /// A router or another node has the same MAC, as with proxy ARP. So it identifies no sender.
    Shared,
}

impl OuterLink {
    pub(super) fn find(
        netns: &Netns,
        socket: &mut NetlinkSocket,
        own: Ipv4Addr,
        mut nodes: BTreeSet<Ipv4Addr>,
    ) -> Result<Result<Self, DirectObstacle>> {
        let mut addresses = address::list(socket)?.into_iter();
        let Some(local) = addresses.find(|local| local.address.addr() == own) else {
            return Ok(Err(DirectObstacle::NoNeighbours));
        };
        nodes.retain(|node| local.address.contains(node));
        if nodes.is_empty() {
            return Ok(Err(DirectObstacle::NoNeighbours));
        }
        if nodes.len() > DIRECT_PEERS_MAX {
            return Ok(Err(DirectObstacle::TooManyNodes));
        }

        let mut links = link::list(socket)?.into_iter().map(|details| details.link);
        let Some(link) = links.find(|link| link.index == local.link && link.mac.is_some()) else {
            return Ok(Err(DirectObstacle::NoNeighbours));
        };
        if netns.run_inside(|| has_strict_reverse_path(&link.name))? {
            return Ok(Err(DirectObstacle::StrictReversePath));
        }

        // IPsec between hosts covers VXLAN, but packets with the pods' addresses would bypass it.
        let protected = netns.run_inside(ipsec::protected_ranges)??;
        nodes.retain(|node| !protected.iter().any(|range| range.contains(node)));
        if nodes.is_empty() {
            return Ok(Err(DirectObstacle::Ipsec));
        }

        let mut peers = BTreeSet::new();
        for node in nodes {
            let hop = lookup::next_hop(socket, Flow { from: own, to: node, mark: 0, tos: 0 })?;
            if hop == Some(NextHop { link: link.index, gateway: None }) {
                peers.insert(node);
            }
        }
        if peers.is_empty() {
            return Ok(Err(DirectObstacle::NoNeighbours));
        }

        let routes = route::list(socket)?.into_iter().filter(|route| route.link == link.index);
        let routers = routes.filter_map(|route| route.gateway).collect();
        Ok(Ok(Self { index: link.index, name: link.name, peers, routers }))
    }

    pub(super) fn macs(&self, socket: &mut NetlinkSocket) -> Result<BTreeMap<Ipv4Addr, PeerMac>> {
        Ok(self.macs_among(&neighbour::list(socket, NeighbourTable::Arp, self.index)?))
    }

    /// A node may itself be a router: it forwards no stranger's packets by a direct route.
    fn macs_among(&self, neighbours: &[Neighbour]) -> BTreeMap<Ipv4Addr, PeerMac> {
        let (mut macs, mut owners) = (BTreeMap::new(), BTreeMap::new());
        for neighbour in neighbours {
            if let IpAddr::V4(address) = neighbour.address
                && (self.peers.contains(&address) || self.routers.contains(&address))
            {
                macs.insert(address, neighbour.mac);
                *owners.entry(neighbour.mac).or_insert(0) += 1;
            }
        }

        let mac_of = |peer: &Ipv4Addr| match macs.get(peer) {
            None => PeerMac::Unknown,
            Some(mac) if owners[mac] > 1 => PeerMac::Shared,
            Some(mac) => PeerMac::Own(*mac),
        };
        self.peers.iter().map(|peer| (*peer, mac_of(peer))).collect()
    }
}

/// A strict `rp_filter` drops the packets of other nodes' pods, since the main table has them on
/// the overlay. The kernel takes the higher of two values: 1 is strict, and 2 is loose.
fn has_strict_reverse_path(link: &str) -> bool {
    let is_set = |value| {
        let setting = |name| Setting::new(format!("ipv4/conf/{name}/rp_filter"), value);
        setting("all").is_set() || setting(link).is_set()
    };
    is_set("1") && !is_set("2")
}

#[cfg(test)]
mod tests {
    use super::PeerMac::{Own, Shared, Unknown};
    use super::*;

    #[test]
    fn a_mac_counts_unless_a_router_or_another_node_has_it() {
        let host = |number| Ipv4Addr::new(192, 0, 2, number);
        let (peers, routers) = ((1..=6).map(host).collect(), [host(2), host(254)].into());
        // The host 200 is a second address of the first node.
        let neighbours = [(1, 1), (200, 1), (2, 2), (3, 3), (4, 3), (5, 9), (254, 9)]
            .map(|(number, mac)| Neighbour { address: host(number).into(), mac: [mac; 6] });

        let macs =
            OuterLink { index: 2, name: "eth0".into(), peers, routers }.macs_among(&neighbours);
        let expected = [Own([1; 6]), Own([2; 6]), Shared, Shared, Shared, Unknown];
        assert_eq!(Vec::from_iter(macs.into_values()), expected);
    }
}
