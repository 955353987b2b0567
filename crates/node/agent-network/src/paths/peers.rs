//! Turns Nodes into a prober's peers, and the host's addresses into this node's offer.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use pontoon_agent_state::Assignments;
use pontoon_model::paths::{ADDRESSES_MAX, PathOffer};
use pontoon_model::tunnel::is_tunnel_address;
use pontoon_network::{LinkKind, Network, NetworkError};
use pontoon_paths::Peer;

use crate::config::NetworkConfig;
use crate::network::NodeNetwork;
use crate::pod_network::PodNetworkError;
use crate::services::is_lost;

/// The addresses by which other servers may reach this host.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HostAddresses {
    /// With the subnets of their links. Empty if the owner's VPN carries VXLAN, which must then not
    /// go around it.
    ipv4: Vec<Ipv4Net>,
    pub offered: Vec<IpAddr>,
}

impl HostAddresses {
    /// # Errors
    /// When the kernel does not list them.
    pub async fn read(config: &NetworkConfig, kernel: &Network) -> Result<Self, NetworkError> {
        // The owner has confined the cluster to one network.
        if config.listen_address.is_some() {
            return Ok(Self::default());
        }

        // A bridge that has only veths, such as Docker's, leads to no other server.
        let links = kernel.links().await?;
        let uplinks = links.iter().filter(|link| link.kind != LinkKind::Veth);
        let bridges: BTreeSet<u32> = uplinks.filter_map(|link| link.master).collect();
        let outward: BTreeSet<&str> = links
            .iter()
            .filter(|link| link.up && !link.loopback && link.name != config.vxlan)
            .filter(|link| link.kind != LinkKind::Bridge || bridges.contains(&link.index))
            .map(|link| link.name.as_str())
            .collect();

        let mut ipv4 = kernel.addresses().await?;
        ipv4.retain(|own| outward.contains(own.link.as_str()));
        let mut ipv6 = kernel.ipv6_addresses().await.unwrap_or_default();
        ipv6.retain(|own| outward.contains(own.link.as_str()));

        let advertised = ipv4.iter().find(|own| own.address.addr() == config.node_address);
        let link = advertised.and_then(|own| links.iter().find(|link| link.name == own.link));
        let is_plain = link.is_some_and(|link| is_cable(&link.kind)) && !kernel.has_ipsec().await?;

        let ipv4: Vec<Ipv4Net> = ipv4.iter().map(|own| own.address).collect();
        let advertised = config.advertised_ipv6.map_or(config.node_address.into(), IpAddr::V6);
        let mut offered: Vec<IpAddr> = ipv4.iter().map(|own| own.addr().into()).collect();
        offered.extend(ipv6.iter().map(|own| IpAddr::V6(own.address.addr())));
        offered.retain(|address| *address != advertised && !is_tunnel_address(*address));
        offered.sort_by_key(|address| (private(*address).is_none(), *address));
        offered.truncate(ADDRESSES_MAX);
        Ok(Self { ipv4: if is_plain { ipv4 } else { Vec::new() }, offered })
    }

    pub(super) fn offer(&self, probe: Ipv4Addr) -> PathOffer {
        PathOffer { probe, addresses: self.offered.clone() }
    }

    /// The offered addresses to which VXLAN may go in plain text: those in a private network on a
    /// link of this host. Any other address could take the traffic across the internet.
    #[must_use]
    pub fn alternatives(&self, offered: &[IpAddr]) -> Vec<Ipv4Addr> {
        let is_neighbour = |address: &Ipv4Addr| {
            self.ipv4.iter().any(|own| own.contains(address))
                && self.ipv4.iter().all(|own| own.addr() != *address)
        };
        offered.iter().copied().filter_map(private).filter(is_neighbour).collect()
    }
}

/// Whether a link of this kind sends packets as they are, unlike that of a VPN.
fn is_cable(kind: &LinkKind) -> bool {
    match kind {
        LinkKind::Device | LinkKind::Veth | LinkKind::Bridge => true,
        LinkKind::Vxlan => false,
        LinkKind::Other(name) => ["bond", "team", "vlan", "macvlan", "ipvlan"].contains(&&**name),
    }
}

fn private(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) if address.is_private() => Some(address),
        _ => None,
    }
}

/// All that the peers are derived from.
#[derive(Default)]
pub(super) struct Surroundings {
    pub assignments: Arc<Assignments>,
    pub host: Arc<HostAddresses>,
    /// The nodes to which probes can take a direct route; `None` while that is unknown.
    pub direct: Option<BTreeSet<String>>,
    pub is_encrypted: bool,
    /// The MTU of the pods' devices.
    pub mtu: u32,
}

impl Surroundings {
    pub(super) fn of(
        network: &NodeNetwork,
        assignments: Arc<Assignments>,
        host: Arc<HostAddresses>,
    ) -> Result<Self, PodNetworkError> {
        let mtu = network.pod_mtu().ok_or(PodNetworkError::NoRange)?;
        let direct = network.direct_candidates.borrow().clone();
        Ok(Self { is_encrypted: assignments.is_encrypted(), assignments, host, direct, mtu })
    }

    /// `None` if the node cannot be probed. A route that `was_direct` stays until more is known.
    pub(super) fn peer(&self, name: &str, node: &Node, was_direct: bool) -> Option<Peer> {
        let offer = PathOffer::of(node)?;
        // The tunnel chooses its own addresses.
        let offered = if self.is_encrypted { &[] } else { offer.addresses.as_slice() };
        let is_candidate = self.direct.as_ref().map_or(was_direct, |nodes| nodes.contains(name));
        Some(Peer {
            probe: offer.probe,
            alternatives: self.host.alternatives(offered),
            may_go_direct: is_candidate && !self.is_encrypted,
            is_lost: is_lost(node),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_goes_only_to_a_private_neighbour() {
        let own = ["10.0.0.1/24", "192.168.122.1/24", "203.0.113.1/24"];
        let ipv4 = own.map(|address| address.parse().unwrap()).into();
        let host = HostAddresses { ipv4, offered: Vec::new() };

        let offered = ["10.9.0.2", "192.168.122.1", "10.0.0.2", "203.0.113.2", "fd00::2"];
        let offered = offered.map(|address| address.parse().unwrap());
        assert_eq!(host.alternatives(&offered), [Ipv4Addr::new(10, 0, 0, 2)]);
    }
}
