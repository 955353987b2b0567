//! The VXLAN overlay: one device, which does not learn addresses from packets. Instead, each peer
//! has a static route, neighbour and FDB entry.

use super::bridge::LOOSE_REVERSE_PATH;
use super::{Links, check_mtu, check_name};
use crate::netlink::NetlinkSocket;
use crate::rtnl::link::{self, VxlanParameters};
use crate::rtnl::neighbour::{self, Neighbour, NeighbourTable};
use crate::rtnl::{address, route};
use crate::{NetworkError, OverlayPeer, PeerChange, Result, Vxlan, mac};
use ipnet::{IpNet, Ipv4Net};
use pontoon_ip_family::{Ipv6Prefix, Stack, last_bits};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// VXLAN identifiers have 24 bits.
const VNI_END: u32 = 1 << 24;

impl Links {
    pub(crate) fn ensure_vxlan(&self, vxlan: &Vxlan) -> Result<()> {
        check_name(&vxlan.name)?;
        check_mtu(vxlan.mtu)?;
        if vxlan.vni >= VNI_END {
            let problem = format!("{} does not fit in 24 bits", vxlan.vni);
            return Err(NetworkError::Invalid { field: "vni", problem });
        }
        let parameters = VxlanParameters { vni: vxlan.vni, local: vxlan.local, port: vxlan.port };
        let mac = mac::of(vxlan.subnet.network());
        let mut socket = self.socket();
        match link::find(&mut socket, &vxlan.name)? {
            Some(existing) if existing.vxlan == Some(parameters) => {
                link::correct(&mut socket, &existing.link, mac, vxlan.mtu)?;
            }
            existing => {
                if let Some(existing) = existing {
                    // These parameters cannot be changed on an existing device.
                    link::delete(&mut socket, existing.link.index, &vxlan.name)?;
                }
                link::add_vxlan(&mut socket, &vxlan.name, mac, vxlan.mtu, parameters)?;
            }
        }
        let index = self.claim(&mut socket, &vxlan.name)?;
        address::set(&mut socket, index, &[Ipv4Net::from(vxlan.subnet.network())])?;
        drop(socket);
        self.set_sysctls(&vxlan.name, LOOSE_REVERSE_PATH)
    }

    pub(crate) fn set_peers(
        &self,
        name: &str,
        stack: Stack,
        peers: &[OverlayPeer],
    ) -> Result<PeerChange> {
        let entries = peers.iter().map(|peer| PeerEntries::of(stack, peer));
        let desired: BTreeMap<_, _> = entries.map(|peer| (peer.subnet, peer)).collect();
        let mut socket = self.socket();
        let index = link::index(&mut socket, name)?;
        let overlay = Overlay::read(&mut socket, stack, index)?;
        let removed = overlay.remove_others(&mut socket, &desired)?;

        let mut added = 0;
        for peer in desired.values().filter(|peer| !overlay.has(peer)) {
            overlay.add(&mut socket, peer)?;
            added += 1;
        }
        Ok(PeerChange { added, removed })
    }
}

/// What leads to the pods of a peer in one family.
struct PeerEntries {
    subnet: IpNet,
    /// The gateway of the route to `subnet`.
    gateway: Neighbour,
    fdb: Neighbour,
}

impl PeerEntries {
    fn of(stack: Stack, peer: &OverlayPeer) -> Self {
        let network = peer.subnet.network();
        let address = match stack {
            Stack::Ipv4 => network.into(),
            Stack::Ipv6(_) => Ipv6Prefix::LINK_LOCAL.address(network).into(),
        };
        let mac = mac::of(network);
        Self {
            subnet: stack.range(peer.subnet.trunc()),
            gateway: Neighbour { address, mac },
            fdb: Neighbour { address: peer.underlay.into(), mac },
        }
    }
}

/// The overlay's routes and neighbours in the kernel. Sets, since there can be thousands of peers.
struct Overlay {
    index: u32,
    /// Each destination with its gateway.
    routes: BTreeSet<(IpNet, IpAddr)>,
    gateway_table: NeighbourTable,
    gateways: BTreeSet<Neighbour>,
    fdb: BTreeSet<Neighbour>,
}

impl Overlay {
    fn read(socket: &mut NetlinkSocket, stack: Stack, index: u32) -> Result<Self> {
        let gateway_table =
            if stack == Stack::Ipv4 { NeighbourTable::Arp } else { NeighbourTable::Ndp };
        Ok(Self {
            index,
            routes: route::list_via(socket, stack.family(), index)?.into_iter().collect(),
            gateway_table,
            gateways: neighbour::list(socket, gateway_table, index)?.into_iter().collect(),
            fdb: neighbour::list(socket, NeighbourTable::Fdb, index)?.into_iter().collect(),
        })
    }

    fn has(&self, peer: &PeerEntries) -> bool {
        self.routes.contains(&(peer.subnet, peer.gateway.address))
            && self.gateways.contains(&peer.gateway)
            && self.fdb.contains(&peer.fdb)
    }

    /// The route is last, because packets use it as soon as it exists.
    fn add(&self, socket: &mut NetlinkSocket, peer: &PeerEntries) -> Result<()> {
        neighbour::add(socket, NeighbourTable::Fdb, self.index, peer.fdb)?;
        neighbour::add(socket, self.gateway_table, self.index, peer.gateway)?;
        route::add(socket, peer.subnet, self.index, Some(peer.gateway.address))
    }

    /// Deletes the entries of all other peers; returns the number of those peers.
    fn remove_others(
        &self,
        socket: &mut NetlinkSocket,
        desired: &BTreeMap<IpNet, PeerEntries>,
    ) -> Result<usize> {
        let mut removed_macs = BTreeSet::new();
        for (destination, _) in self.routes.iter().filter(|(range, _)| !desired.contains_key(range))
        {
            route::delete(socket, *destination, self.index)?;
            removed_macs.insert(mac::of(last_bits(destination.network())));
        }

        let macs: BTreeSet<[u8; 6]> = desired.values().map(|peer| peer.fdb.mac).collect();
        let tables = [(self.gateway_table, &self.gateways), (NeighbourTable::Fdb, &self.fdb)];
        for (table, entries) in tables {
            for entry in entries.iter().filter(|entry| !macs.contains(&entry.mac)) {
                neighbour::delete(socket, table, self.index, *entry)?;
                removed_macs.insert(entry.mac);
            }
        }
        Ok(removed_macs.len())
    }
}
