//! Return paths: if a client connects to a pod through another node, which forwards the connection
//! without masquerading it, the pod's replies must go back through that node.
//!
//! Such a connection gets a mark by the MAC of the other node's VXLAN device ([`ReturnMarks`]). The
//! mark leads the replies to a routing table, which has a default route to that node.

use super::Links;
use crate::netlink::NetlinkSocket;
use crate::nft::{MARK, MARK_MASK, PeerMarks, ReturnMarks};
use crate::rtnl::link;
use crate::rtnl::route::{self, RouteEntry};
use crate::rtnl::rule::{self, RoutedPackets, RoutingAction, RoutingRule};
use crate::{OverlayPeer, PeerPaths, Result, mac};
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};

/// The priority of the rules, of which there is one for each peer.
pub(crate) const RETURN_PATHS: u32 = 2377;
/// The priority of a rule that lets packets without a mark skip the others.
const FIRST: u32 = RETURN_PATHS - 1;
const LAST: u32 = RETURN_PATHS + 1;
/// The high half of our routing tables' numbers; the low half is the peer's number.
const TABLES: u32 = 0x2377_0000;
const NUMBER_MASK: u32 = 0xffff;

impl Links {
    /// Sets the peers that have a return path. Correct entries are not touched.
    pub(crate) fn set_return_paths(
        &self,
        vxlan: &str,
        peers: &[OverlayPeer],
        paths: &PeerPaths,
    ) -> Result<()> {
        if peers.is_empty() {
            return self.remove_return_paths(vxlan);
        }

        let mut socket = self.socket();
        let index = link::index(&mut socket, vxlan)?;
        // This table is created before the rules and removed after them: by it,
        // `clean_up_return_paths` knows whether there are rules.
        self.with_return_marks(|table| table.set(marks(index, peers)))?;
        let mut rules = write_routes(&mut socket, index, peers, paths)?;
        rules.extend(fixed_rules());

        let existing = list(&mut socket)?;
        for rule in rules.difference(&existing) {
            rule::add(&mut socket, *rule)?;
        }
        for rule in existing.difference(&rules) {
            remove(&mut socket, *rule, Some(index))?;
        }
        Ok(())
    }

    pub(crate) fn add_return_paths(
        &self,
        vxlan: &str,
        peers: &[OverlayPeer],
        paths: &PeerPaths,
    ) -> Result<()> {
        let mut socket = self.socket();
        let index = link::index(&mut socket, vxlan)?;
        self.with_return_marks(|table| table.add(marks(index, peers)))?;
        let rules = write_routes(&mut socket, index, peers, paths)?;
        rules.into_iter().try_for_each(|rule| rule::add(&mut socket, rule))
    }

    fn remove_return_paths(&self, vxlan: &str) -> Result<()> {
        let mut socket = self.socket();
        let index = link::find(&mut socket, vxlan)?.map(|details| details.link.index);
        let rules = match list(&mut socket) {
            // The kernel has no routing rules.
            Err(error) if error.is_unsupported() => BTreeSet::new(),
            rules => rules?,
        };
        for rule in rules {
            remove(&mut socket, rule, index)?;
        }
        drop(socket);
        self.with_return_marks(ReturnMarks::remove).map(drop)
    }

    /// Removes the return paths if this owner has made them. The routes go with the VXLAN device.
    pub(crate) fn clean_up_return_paths(&self) -> Result<()> {
        match self.with_return_marks(ReturnMarks::exists) {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) if error.is_unsupported() => return Ok(()),
            Err(error) => return Err(error),
        }
        let mut socket = self.socket();
        for rule in list(&mut socket)? {
            rule::delete(&mut socket, rule)?;
        }
        drop(socket);
        self.with_return_marks(ReturnMarks::remove).map(drop)
    }

    /// Runs `f` with the table of marks, which is opened in this namespace by the first call.
    fn with_return_marks<T>(&self, f: impl FnOnce(&mut ReturnMarks) -> Result<T>) -> Result<T> {
        let mut slot = self.return_marks.lock();
        let table = match slot.take() {
            Some(table) => table,
            None => self.run_inside(|| ReturnMarks::new(&format!("{}-return", self.owner)))??,
        };
        f(slot.insert(table))
    }
}

fn marks(vxlan: u32, peers: &[OverlayPeer]) -> PeerMarks {
    let marks = peers.iter().map(|peer| (mac::of(peer.subnet.network()), mark(peer.subnet)));
    let nodes = peers.iter().map(|peer| peer.underlay).collect();
    PeerMarks { vxlan, marks: marks.collect(), nodes }
}

/// Writes the routing table of each peer. Returns the rules that must lead there.
fn write_routes(
    socket: &mut NetlinkSocket,
    vxlan: u32,
    peers: &[OverlayPeer],
    paths: &PeerPaths,
) -> Result<BTreeSet<RoutingRule>> {
    let mtu = |peer: &OverlayPeer| Some((peer.subnet, paths.get(&peer.underlay)?.mtu?));
    let mtus: BTreeMap<_, _> = peers.iter().filter_map(mtu).collect();

    let mut rules = BTreeSet::new();
    for subnet in BTreeSet::from_iter(peers.iter().map(|peer| peer.subnet)) {
        let (table, mtu) = (TABLES | number(subnet), mtus.get(&subnet).copied());
        let back = RouteEntry::new(Ipv4Net::default(), vxlan, Some(subnet.network().into()));
        route::replace(socket, &RouteEntry { table, mtu, ..back })?;

        let packets = RoutedPackets::Marked { mark: mark(subnet), mask: u32::MAX };
        let action = RoutingAction::Table(table);
        rules.insert(RoutingRule { priority: RETURN_PATHS, packets, action });
    }
    Ok(rules)
}

fn mark(subnet: Ipv4Net) -> u32 {
    number(subnet) << 16 | MARK
}

/// The number of a peer: the last 16 bits of the number of its subnet, since the subnets of a
/// cluster have the same size. Marks outlive the daemon, so it must not depend on the other peers.
fn number(subnet: Ipv4Net) -> u32 {
    let host_bits = u32::from(subnet.max_prefix_len() - subnet.prefix_len());
    u32::from(subnet.network()).checked_shr(host_bits).unwrap_or(0) & NUMBER_MASK
}

fn fixed_rules() -> [RoutingRule; 2] {
    let unmarked = RoutedPackets::NotMarked { mark: MARK, mask: MARK_MASK };
    let (all, past_peers) = (RoutedPackets::All, RoutingAction::GoTo(LAST));
    [
        RoutingRule { priority: FIRST, packets: unmarked, action: past_peers },
        RoutingRule { priority: LAST, packets: all, action: RoutingAction::Continue },
    ]
}

/// The existing rules for return paths.
fn list(socket: &mut NetlinkSocket) -> Result<BTreeSet<RoutingRule>> {
    let is_ours = |rule: &RoutingRule| match rule.action {
        RoutingAction::Table(table) => table & !NUMBER_MASK == TABLES,
        _ => fixed_rules().contains(rule),
    };
    Ok(rule::list(socket)?.into_iter().filter(is_ours).collect())
}

/// Removes a rule, and the route to which it leads.
fn remove(socket: &mut NetlinkSocket, rule: RoutingRule, vxlan: Option<u32>) -> Result<()> {
    rule::delete(socket, rule)?;
    match (rule.action, vxlan) {
        (RoutingAction::Table(table), Some(vxlan)) => {
            route::delete_in(socket, table, Ipv4Net::default(), vxlan)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn peers_have_different_numbers() {
        let numbers = ["10.244.1.0/24", "10.244.255.0/24", "10.0.0.64/26", "0.0.0.0/0"]
            .map(|subnet| number(subnet.parse().unwrap()));
        assert_eq!(numbers, [0xf401, 0xf4ff, 1, 0]);
    }
}
