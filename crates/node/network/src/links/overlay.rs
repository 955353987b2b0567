//! The VXLAN overlay: one device, which does not learn addresses from packets. Instead, each peer
//! has a static route, neighbour and FDB entry.

use super::bridge::LOOSE_REVERSE_PATH;
use super::{Links, check_mtu, check_name};
use crate::netlink::NetlinkSocket;
use crate::rtnl::address;
use crate::rtnl::link::{self, VxlanParameters};
use crate::rtnl::neighbour::{self, Neighbour, NeighbourTable};
use crate::rtnl::route::{self, MainRoutes, RouteEntry};
use crate::{IPV6_MTU_MIN, NetworkError, OverlayPeer, PeerChange, PeerPaths, Result, Vxlan, mac};
use ipnet::{IpNet, Ipv4Net};
use pontoon_ip_family::{Ipv6Prefix, Stack, last_bits};
use std::collections::{BTreeMap, BTreeSet};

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
        paths: &PeerPaths,
    ) -> Result<PeerChange> {
        let mut socket = self.socket();
        let index = link::index(&mut socket, name)?;
        let entries =
            |peer: &OverlayPeer| (peer.subnet, PeerEntries::of(stack, index, peer, paths));
        let desired: BTreeMap<_, _> = peers.iter().map(entries).collect();
        let overlay = Overlay::read(&mut socket, stack, index)?;

        let mut added = 0;
        for peer in desired.values() {
            added += usize::from(overlay.set(&mut socket, peer)?);
        }
        Ok(PeerChange { added, removed: overlay.remove_others(&mut socket, &desired)? })
    }

    pub(crate) fn add_peers(
        &self,
        name: &str,
        stack: Stack,
        peers: &[OverlayPeer],
        paths: &PeerPaths,
    ) -> Result<bool> {
        let mut socket = self.socket();
        let index = link::index(&mut socket, name)?;
        let mut are_new = true;
        for peer in peers {
            let entries = PeerEntries::of(stack, index, peer, paths);
            neighbour::add(&mut socket, NeighbourTable::Fdb, index, entries.fdb)?;
            neighbour::add(&mut socket, gateway_table(stack), index, entries.gateway)?;
            for route in &entries.routes {
                are_new &= MainRoutes::add(&mut socket, route)?;
            }
        }
        Ok(are_new)
    }

    pub(crate) fn update_peers(
        &self,
        name: &str,
        peers: &[OverlayPeer],
        paths: &PeerPaths,
    ) -> Result<()> {
        let mut socket = self.socket();
        let index = link::index(&mut socket, name)?;
        let overlay = Overlay::read(&mut socket, Stack::Ipv4, index)?;
        for peer in peers {
            overlay.set(&mut socket, &PeerEntries::of(Stack::Ipv4, index, peer, paths))?;
        }
        Ok(())
    }
}

fn gateway_table(stack: Stack) -> NeighbourTable {
    if stack == Stack::Ipv4 { NeighbourTable::Arp } else { NeighbourTable::Ndp }
}

/// What leads to the pods of a peer in one family.
struct PeerEntries {
    routes: Vec<RouteEntry>,
    /// The gateway of the routes.
    gateway: Neighbour,
    fdb: Neighbour,
}

impl PeerEntries {
    fn of(stack: Stack, link: u32, peer: &OverlayPeer, paths: &PeerPaths) -> Self {
        let path = paths.get(&peer.underlay).copied().unwrap_or_default();
        let network = peer.subnet.network();
        let (address, mtu, probe) = match stack {
            Stack::Ipv4 => (network.into(), path.mtu, path.probe),
            Stack::Ipv6(_) => {
                let mtu = path.mtu.map(|mtu| mtu.max(IPV6_MTU_MIN));
                (Ipv6Prefix::LINK_LOCAL.address(network).into(), mtu, None)
            }
        };

        let route = |range: Ipv4Net| RouteEntry::new(stack.range(range), link, Some(address));
        let probe = probe.filter(|probe| peer.subnet.contains(probe));
        let to_probe = probe.map(|probe| route(probe.into()));
        let to_pods = RouteEntry { mtu, ..route(peer.subnet.trunc()) };
        let mac = mac::of(network);
        Self {
            routes: to_probe.into_iter().chain([to_pods]).collect(),
            gateway: Neighbour { address, mac },
            fdb: Neighbour { address: path.address.unwrap_or(peer.underlay).into(), mac },
        }
    }
}

/// The overlay's routes and neighbours in the kernel. Sets, since there can be thousands of peers.
struct Overlay {
    index: u32,
    routes: MainRoutes,
    gateway_table: NeighbourTable,
    gateways: BTreeSet<Neighbour>,
    fdb: BTreeSet<Neighbour>,
}

impl Overlay {
    fn read(socket: &mut NetlinkSocket, stack: Stack, index: u32) -> Result<Self> {
        let gateway_table = gateway_table(stack);
        Ok(Self {
            index,
            routes: MainRoutes::read(socket, stack.family())?,
            gateway_table,
            gateways: neighbour::list(socket, gateway_table, index)?.into_iter().collect(),
            fdb: neighbour::list(socket, NeighbourTable::Fdb, index)?.into_iter().collect(),
        })
    }

    /// Returns whether anything was missing. Routes are last, because packets use them at once.
    fn set(&self, socket: &mut NetlinkSocket, peer: &PeerEntries) -> Result<bool> {
        let mut is_changed =
            !self.fdb.contains(&peer.fdb) || !self.gateways.contains(&peer.gateway);
        if is_changed {
            neighbour::add(socket, NeighbourTable::Fdb, self.index, peer.fdb)?;
            neighbour::add(socket, self.gateway_table, self.index, peer.gateway)?;
        }

        for route in &peer.routes {
            is_changed |= self.routes.set(socket, route)?;
        }
        Ok(is_changed)
    }

    /// Deletes the entries of all other peers; returns the number of those peers.
    fn remove_others(
        &self,
        socket: &mut NetlinkSocket,
        desired: &BTreeMap<Ipv4Net, PeerEntries>,
    ) -> Result<usize> {
        let mut removed_macs = BTreeSet::new();
        let wanted = desired.values().flat_map(|peer| &peer.routes);
        let wanted: BTreeSet<IpNet> = wanted.map(|route| route.destination).collect();
        for route in self.routes.through(self.index) {
            let is_stale =
                route.destination.prefix_len() > 0 && !wanted.contains(&route.destination);
            if let Some(gateway) = route.gateway.filter(|_| is_stale) {
                route::remove(socket, route)?;
                removed_macs.insert(mac::of(last_bits(gateway)));
            }
        }

        let macs: BTreeSet<[u8; 6]> = desired.values().map(|peer| peer.fdb.mac).collect();
        let tables = [(self.gateway_table, &self.gateways), (NeighbourTable::Fdb, &self.fdb)];
        for (table, entries) in tables {
            for entry in entries.iter().filter(|entry| !macs.contains(&entry.mac)) {
                neighbour::delete(socket, table, self.index, *entry)?;
                removed_macs.insert(entry.mac);
            }
        }
        Ok(removed_macs.difference(&macs).count())
    }
}
