//! The VXLAN overlay: one device, which does not learn addresses from packets. Instead, each peer
//! has a static route, ARP entry and FDB entry.

use super::bridge::LOOSE_REVERSE_PATH;
use super::{Links, check_mtu, check_name};
use crate::netlink::NetlinkSocket;
use crate::rtnl::link::{self, VxlanParameters};
use crate::rtnl::neighbour::{self, Neighbour, NeighbourTable};
use crate::rtnl::{address, route};
use crate::{NetworkError, OverlayPeer, PeerChange, Result, Vxlan, mac};
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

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

    pub(crate) fn set_peers(&self, name: &str, peers: &[OverlayPeer]) -> Result<PeerChange> {
        let desired: BTreeMap<Ipv4Net, OverlayPeer> =
            peers.iter().map(|peer| (peer.subnet.trunc(), *peer)).collect();
        let mut socket = self.socket();
        let index = link::index(&mut socket, name)?;
        let overlay = Overlay::read(&mut socket, index)?;
        let removed = overlay.remove_others(&mut socket, index, &desired)?;
        let mut added = 0;
        for peer in desired.values().filter(|peer| !overlay.has(peer)) {
            add_peer(&mut socket, index, peer)?;
            added += 1;
        }
        Ok(PeerChange { added, removed })
    }
}

/// Adds a peer's entries. The route is last, because packets use it as soon as it exists.
fn add_peer(socket: &mut NetlinkSocket, index: u32, peer: &OverlayPeer) -> Result<()> {
    let [arp, fdb] = entries(peer);
    neighbour::add(socket, NeighbourTable::Fdb, index, fdb)?;
    neighbour::add(socket, NeighbourTable::Arp, index, arp)?;
    route::add(socket, peer.subnet.trunc(), index, Some(peer.subnet.network()))
}

/// A peer's ARP entry and FDB entry.
fn entries(peer: &OverlayPeer) -> [Neighbour; 2] {
    let mac = mac::of(peer.subnet.network());
    [Neighbour { address: peer.subnet.network(), mac }, Neighbour { address: peer.underlay, mac }]
}

/// The overlay's routes and neighbours in the kernel. Sets, since there can be thousands of peers.
struct Overlay {
    /// Each destination with its gateway.
    routes: BTreeSet<(Ipv4Net, Ipv4Addr)>,
    arp: BTreeSet<Neighbour>,
    fdb: BTreeSet<Neighbour>,
}

impl Overlay {
    fn read(socket: &mut NetlinkSocket, index: u32) -> Result<Self> {
        let routes = route::list(socket)?.into_iter().filter(|route| route.link == index);
        Ok(Self {
            routes: routes.filter_map(|route| Some((route.destination, route.gateway?))).collect(),
            arp: neighbour::list(socket, NeighbourTable::Arp, index)?.into_iter().collect(),
            fdb: neighbour::list(socket, NeighbourTable::Fdb, index)?.into_iter().collect(),
        })
    }

    fn has(&self, peer: &OverlayPeer) -> bool {
        let [arp, fdb] = entries(peer);
        let route = (peer.subnet.trunc(), peer.subnet.network());
        self.routes.contains(&route) && self.arp.contains(&arp) && self.fdb.contains(&fdb)
    }

    /// Deletes the entries of all other peers; returns the number of those peers.
    fn remove_others(
        &self,
        socket: &mut NetlinkSocket,
        index: u32,
        desired: &BTreeMap<Ipv4Net, OverlayPeer>,
    ) -> Result<usize> {
        let mut removed_macs = BTreeSet::new();
        for (destination, _) in self.routes.iter().filter(|(range, _)| !desired.contains_key(range))
        {
            route::delete(socket, *destination, index)?;
            removed_macs.insert(mac::of(destination.network()));
        }
        let macs: BTreeSet<[u8; 6]> =
            desired.values().map(|peer| mac::of(peer.subnet.network())).collect();
        for (table, entries) in [(NeighbourTable::Arp, &self.arp), (NeighbourTable::Fdb, &self.fdb)]
        {
            for entry in entries.iter().filter(|entry| !macs.contains(&entry.mac)) {
                neighbour::delete(socket, table, index, *entry)?;
                removed_macs.insert(entry.mac);
            }
        }
        Ok(removed_macs.len())
    }
}
