//! Direct routes: packets between pods cross a link that their nodes share, without VXLAN.
//!
//! The routes have a table of their own, which only packets with the mark of a
//! [`DirectBorder`](crate::DirectBorder) use. Whatever finds no route there takes the overlay.

mod outer_link;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use pontoon_ip_family::IpFamily;

use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::network::blocking;
use crate::nft::DIRECT_MARK;
use crate::rtnl::lookup::{self, Flow, NextHop};
use crate::rtnl::route::{self, RouteEntry, RouteKind};
use crate::rtnl::rule::{self, RoutedPackets, RoutingAction, RoutingRule};
use crate::{Netns, Result};

pub use outer_link::{DIRECT_PEERS_MAX, DirectObstacle, OuterLink, PeerMac};

/// The type of service of the probes that take the direct route. All other probes take the overlay.
pub const DIRECT_PROBE_TOS: u8 = 0x10;

const TABLE: u32 = 2380;
const RULE: RoutingRule = RoutingRule {
    priority: 2380,
    packets: RoutedPackets::Marked { mark: DIRECT_MARK, mask: u32::MAX },
    action: RoutingAction::Table(TABLE),
};
/// The first two addresses of a pod range are those of the node's VXLAN device and bridge.
const NODE_PREFIX: u8 = 31;

/// A node on a link of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DirectPeer {
    /// The link's index, and the node's address there.
    pub link: u32,
    pub address: Ipv4Addr,
    /// Its pod range, and the address in it that answers probes.
    pub subnet: Ipv4Net,
    pub probe: Ipv4Addr,
    /// Whether pods take the direct route, or only probes.
    pub is_chosen: bool,
    /// A lower MTU for the pods' packets.
    pub mtu: Option<u32>,
}

/// The direct routes of the namespace in which this was created, whatever thread calls it. Cheap to
/// clone.
#[derive(Debug, Clone)]
pub struct DirectRoutes(Arc<Mutex<DirectTable>>);

#[derive(Debug)]
struct DirectTable {
    netns: Netns,
    socket: NetlinkSocket,
    /// The peers in the kernel; `None` if they are unknown.
    applied: Option<Vec<DirectPeer>>,
}

impl DirectRoutes {
    /// Opens the calling thread's namespace.
    pub fn new() -> Result<Self> {
        let (netns, socket) = (Netns::current()?, NetlinkSocket::open(NetlinkFamily::Route)?);
        Ok(Self(Arc::new(Mutex::new(DirectTable { netns, socket, applied: None }))))
    }

    /// The link with the node's address, if it allows direct routes to some of these nodes.
    pub async fn outer_link(
        &self,
        own: Ipv4Addr,
        peers: BTreeSet<Ipv4Addr>,
    ) -> Result<Result<OuterLink, DirectObstacle>> {
        self.run("find the nodes on this link", move |table| {
            OuterLink::find(&table.netns, &mut table.socket, own, peers)
        })
        .await
    }

    /// The MACs of the nodes on that link, by their addresses.
    pub async fn macs(&self, link: OuterLink) -> Result<BTreeMap<Ipv4Addr, PeerMac>> {
        self.run("find the MACs of nodes", move |table| link.macs(&mut table.socket)).await
    }

    /// Sets the routes; no peers removes all. If the peers are the same as before, it checks only
    /// one route, unless `resync` is set. Returns whether the kernel uses the routes: another
    /// program's rule may come first.
    pub async fn set(&self, peers: Vec<DirectPeer>, resync: bool) -> Result<bool> {
        self.run("set the direct routes", move |table| table.set(peers, resync)).await
    }

    fn run<T: Send + 'static>(
        &self,
        what: &'static str,
        f: impl FnOnce(&mut DirectTable) -> Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        let table = Arc::clone(&self.0);
        blocking(what, move || f(&mut table.lock()))
    }
}

impl DirectTable {
    fn set(&mut self, peers: Vec<DirectPeer>, resync: bool) -> Result<bool> {
        if !resync && self.applied.as_ref() == Some(&peers) && self.is_used(&peers)? {
            return Ok(true);
        }

        self.applied = None;
        match self.write(&peers) {
            // The kernel has no routing rules.
            Err(error) if error.is_unsupported() => return Ok(false),
            result => result?,
        }

        let is_used = self.is_used(&peers)?;
        self.applied = Some(peers);
        Ok(is_used)
    }

    fn write(&mut self, peers: &[DirectPeer]) -> Result<()> {
        let socket = &mut self.socket;
        if peers.is_empty() {
            rule::delete(socket, RULE)?;
        } else {
            rule::add(socket, RULE)?;
        }

        let wanted: Vec<_> = peers.iter().flat_map(routes).collect();
        let existing = BTreeSet::from_iter(route::list_table(socket, IpFamily::V4, TABLE)?);
        for route in wanted.iter().filter(|route| !existing.contains(route)) {
            route::replace(socket, route)?;
        }

        // A route to a whole range sorts first, and so goes before its exceptions.
        let place = |route: &RouteEntry| (route.destination, route.tos, route.metric);
        let places: BTreeSet<_> = wanted.iter().map(place).collect();
        let mut stale = existing.iter().filter(|route| !places.contains(&place(route)));
        stale.try_for_each(|route| route::remove(socket, route))
    }

    /// Whether a probe of the first peer would take its direct route.
    fn is_used(&mut self, peers: &[DirectPeer]) -> Result<bool> {
        let Some(peer) = peers.first() else { return Ok(true) };
        let from = Ipv4Addr::UNSPECIFIED;
        let probe = Flow { from, to: peer.probe, mark: DIRECT_MARK, tos: DIRECT_PROBE_TOS };
        let direct = NextHop { link: peer.link, gateway: Some(peer.address) };
        Ok(lookup::next_hop(&mut self.socket, probe)? == Some(direct))
    }
}

/// The routes for a peer, the exceptions first. The node itself is one of them: its own connections
/// and those that it masquerades come by the overlay, and are answered there.
fn routes(peer: &DirectPeer) -> Vec<RouteEntry> {
    let direct = |to: Ipv4Net| RouteEntry {
        table: TABLE,
        ..RouteEntry::new(to, peer.link, Some(peer.address.into()))
    };
    let overlay = |to| RouteEntry { kind: RouteKind::Throw, link: 0, gateway: None, ..direct(to) };

    let mut routes = vec![RouteEntry { tos: DIRECT_PROBE_TOS, ..direct(peer.probe.into()) }];
    if peer.is_chosen {
        routes.push(overlay(peer.probe.into()));
        routes.push(overlay(Ipv4Net::new_assert(peer.subnet.network(), NODE_PREFIX)));
        routes.push(RouteEntry { mtu: peer.mtu, ..direct(peer.subnet) });
    }
    routes
}
