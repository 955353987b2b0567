//! A prober that follows the assignments, and what its measurements mean together with the tunnel's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Instant;

use pontoon_agent_state::old_and_new;
use pontoon_model::paths::{
    BadPath, FirewallFinding, PathFault, PathReport, PathRoute, PathState, PathStatus,
    PathStatuses, REPORTED_PATHS_MAX,
};
use pontoon_model::tunnel::{DEFAULT_PORT, TunnelLink, TunnelStatus};
use pontoon_paths::{Choices, Fault, Measurement, Prober};

use super::peers::Surroundings;
use crate::services::is_lost;

pub(super) struct PathView {
    name: String,
    endpoint: Ipv4Addr,
    pub prober: Prober,
    /// One of the peers' endpoints for each last byte, which is all that their filter looks at.
    pub sources: BTreeMap<u8, Ipv4Addr>,
    /// What the prober's peers were derived from.
    known: Surroundings,
}

impl PathView {
    /// A view without peers. `name` and `endpoint` are this node's.
    pub(super) fn new(name: &str, endpoint: Ipv4Addr, surroundings: &Surroundings) -> Self {
        let Surroundings { mtu, is_encrypted, .. } = *surroundings;
        Self {
            name: name.to_owned(),
            endpoint,
            prober: Prober::new(Instant::now(), endpoint, mtu),
            sources: BTreeMap::new(),
            known: Surroundings { mtu, is_encrypted, ..Surroundings::default() },
        }
    }

    /// Brings the peers up to date, and returns whether there are new sources. New paths go on from
    /// the `earlier` choices.
    pub(super) fn follow(&mut self, new: Surroundings, earlier: &Choices) -> bool {
        let has_same_port = new.is_encrypted == self.known.is_encrypted;
        if !has_same_port || new.mtu != self.known.mtu {
            *self = Self::new(&self.name, self.endpoint, &new);
        }

        let old = std::mem::replace(&mut self.known, new);
        let known_sources = self.sources.len();
        for name in changed_peers(&old, &self.known).into_iter().filter(|name| **name != self.name)
        {
            let choice = earlier.get(name).copied().filter(|_| has_same_port).unwrap_or_default();
            let node = self.known.assignments.nodes.get(name);
            match node.and_then(|node| self.known.peer(name, node, choice.is_direct)) {
                Some(peer) => {
                    self.sources.insert(peer.probe.octets()[3], peer.probe);
                    self.prober.set_peer(Instant::now(), name, peer, choice);
                }
                None => self.prober.remove_peer(name),
            }
        }
        self.sources.len() > known_sources
    }

    pub(super) fn statuses(&self, tunnel: Option<&TunnelStatus>) -> PathStatuses {
        let others = self.known.assignments.nodes.keys().filter(|name| **name != self.name);
        others.map(|name| (name.clone(), self.status(name, self.link(tunnel, name)))).collect()
    }

    fn status(&self, name: &str, link: Option<&TunnelLink>) -> PathStatus {
        let Measurement { choice, round_trip, mtu } =
            self.prober.measurement(name).unwrap_or_default();
        let state = match round_trip {
            _ if choice.is_unreachable => PathState::Down,
            Some(_) => PathState::Up,
            None => PathState::Unmeasured,
        };
        let route = match (self.known.is_encrypted, choice.is_direct) {
            (true, _) => PathRoute::WireGuard,
            (false, true) => PathRoute::Direct,
            (false, false) => PathRoute::Vxlan,
        };

        let address = match state {
            PathState::Up => link.and_then(|link| link.endpoint).map(|endpoint| endpoint.ip()),
            _ => None,
        };
        let other_address = choice.address.filter(|_| state == PathState::Up).map(IpAddr::V4);
        PathStatus {
            state,
            route,
            relay: link.and_then(|link| link.relay.clone()),
            address: address.or(other_address).or_else(|| self.recorded_address(name)),
            round_trip_ms: round_trip.map(|time| time.as_micros() as f64 / 1e3),
            mtu: mtu.filter(|_| state == PathState::Up),
            is_narrow: choice.mtu.is_some(),
        }
    }

    /// Fills in the round trips of links whose echoes a host drops. Pairs with NAT need the echoes.
    pub(super) fn complete(&self, tunnel: &mut TunnelStatus) {
        for (name, link) in &mut tunnel.links {
            if self.is_tunnelled_without_nat(name) {
                link.round_trip_ms = round_trip_ms(link, &self.status(name, None));
            }
        }
    }

    /// The bad paths, without what the host's firewall and routes have to do with them.
    pub(super) fn bad_paths(&self, tunnel: Option<&TunnelStatus>, vxlan_port: u16) -> PathReport {
        let now = Instant::now();
        let mut faults = Vec::new();
        for (name, fault) in self.prober.faults(now) {
            let is_direct = self.prober.choices().get(&name).is_some_and(|choice| choice.is_direct);
            let (fault, hears_peer) = interpret(fault, is_direct, self.link(tunnel, &name));
            faults.push((name, fault, hears_peer));
        }
        for (name, link) in tunnel.iter().flat_map(|tunnel| &tunnel.links) {
            if let Some(relay) = link.relay.as_ref().filter(|_| self.is_tunnelled_without_nat(name))
            {
                faults.push((name.clone(), PathFault::Relayed(relay.clone()), link.hears_peer));
            }
        }

        let mut paths = BTreeMap::new();
        for (name, fault, hears_peer) in faults.into_iter().take(REPORTED_PATHS_MAX) {
            let is_encrypted = self.known.is_encrypted;
            let peer = self.known.assignments.tunnel.get(&name);
            let tunnel_port = peer.map_or(DEFAULT_PORT, |peer| peer.offer.port);
            let path = BadPath {
                fault,
                address: self.recorded_address(&name),
                port: if is_encrypted { tunnel_port } else { vxlan_port },
                is_encrypted,
                hears_peer,
                firewall: FirewallFinding::Unknown,
                routing: None,
            };
            paths.entry(name).or_insert(path);
        }

        // A node without an offer may well be in reach.
        let probes_all = || {
            self.known.assignments.nodes.iter().all(|(name, node)| {
                *name == self.name || is_lost(node) || self.prober.measurement(name).is_some()
            })
        };
        PathReport { paths, is_isolated: self.prober.is_isolated(now) && probes_all() }
    }

    /// Whether the tunnel carries the pods' traffic to this peer, and neither end is behind NAT.
    fn is_tunnelled_without_nat(&self, name: &str) -> bool {
        let peers = &self.known.assignments.tunnel;
        let is_public = |name: &str| peers.get(name).is_some_and(|peer| !peer.is_behind_nat);
        let is_up = self.prober.measurement(name).is_some_and(|path| path.round_trip.is_some());
        self.known.is_encrypted && is_up && is_public(name) && is_public(&self.name)
    }

    /// The tunnel's link to a peer, if it carries the pod network.
    fn link<'a>(&self, tunnel: Option<&'a TunnelStatus>, name: &str) -> Option<&'a TunnelLink> {
        tunnel.filter(|_| self.known.is_encrypted)?.links.get(name)
    }

    /// Where the managers say that the peer takes packets.
    fn recorded_address(&self, name: &str) -> Option<IpAddr> {
        let assignments = &self.known.assignments;
        match self.known.is_encrypted {
            true => assignments.tunnel.get(name)?.endpoint.as_ref().map(SocketAddr::ip),
            false => assignments.underlay(name, false).map(IpAddr::V4),
        }
    }
}

/// The names of the nodes whose peers may differ.
fn changed_peers<'a>(old: &'a Surroundings, new: &'a Surroundings) -> BTreeSet<&'a String> {
    let nodes = &new.assignments.nodes;
    let changed = old.assignments.nodes.diff(nodes).map(|item| old_and_new(item).0);
    match (old.host == new.host, &old.direct, &new.direct) {
        (true, None, None) => changed.collect(),
        (true, Some(old), Some(new)) => changed.chain(old.symmetric_difference(new)).collect(),
        _ => changed.chain(nodes.keys()).collect(),
    }
}

/// The round trip of a link's echoes, or else that of the pods' probes inside the link.
fn round_trip_ms(link: &TunnelLink, pods: &PathStatus) -> Option<f64> {
    link.round_trip_ms.or(pods.round_trip_ms.filter(|_| pods.state == PathState::Up))
}

/// The fault to report, and whether the peer's packets arrive. A tunnel that is closed in one
/// direction has no session, and carries no probe in the other. So it must tell the direction.
fn interpret(
    fault: Fault,
    is_direct: bool,
    link: Option<&TunnelLink>,
) -> (PathFault, Option<bool>) {
    let Fault::Cut { hears_peer } = fault else { return (PathFault::TooNarrow, Some(true)) };
    match link {
        Some(link) if link.round_trip_ms.is_some() => (PathFault::CutInsideTunnel, hears_peer),
        Some(link) => (PathFault::Cut, link.hears_peer),
        None if is_direct => (PathFault::OverlayCut, hears_peer),
        None => (PathFault::Cut, hears_peer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probes_of_pods_stand_in_for_lost_echoes() {
        let mut pods = PathStatus {
            state: PathState::Up,
            route: PathRoute::WireGuard,
            relay: None,
            address: None,
            round_trip_ms: Some(2.0),
            mtu: None,
            is_narrow: false,
        };
        assert_eq!(round_trip_ms(&TunnelLink::default(), &pods), Some(2.0));
        pods.state = PathState::Down;
        assert_eq!(round_trip_ms(&TunnelLink::default(), &pods), None);
    }

    #[test]
    fn a_cut_is_placed_by_what_still_works() {
        let cut = Fault::Cut { hears_peer: Some(false) };
        assert_eq!(interpret(cut, false, None), (PathFault::Cut, Some(false)));
        assert_eq!(interpret(cut, true, None), (PathFault::OverlayCut, Some(false)));

        let mut link = TunnelLink { hears_peer: Some(true), ..TunnelLink::default() };
        assert_eq!(interpret(cut, false, Some(&link)), (PathFault::Cut, Some(true)));
        link.round_trip_ms = Some(1.0);
        assert_eq!(interpret(cut, false, Some(&link)), (PathFault::CutInsideTunnel, Some(false)));
    }
}
