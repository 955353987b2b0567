//! Chooses the path to each node, and says what the device must change for that. Pure.
//!
//! WireGuard accepts an address only from the peer to which it would send it, so both ends of a
//! pair must choose the same path. They don't negotiate. Each probes the paths, and both draw the
//! same conclusions, because an answer needs both directions.

mod hints;
mod path;
mod reception;
mod search;
mod way_back;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use pontoon_model::tunnel::{TunnelLink, TunnelPeer, TunnelPeers, probe_address};
use pontoon_network::wireguard::{Peer, Update};

use hints::Hint;
pub use hints::PathHints;
use path::Path;
pub use reception::Contact;

/// The interval of the probes that choose a path. They also keep a NAT's mapping, and announce a
/// new one.
const FAST_PROBES: Duration = Duration::from_millis(500);
/// The interval of those that only measure.
pub(crate) const SLOW_PROBES: Duration = Duration::from_secs(5);
/// How many paths get such a probe in each interval. They take turns.
const SLOW_PROBES_MAX: usize = 32;
/// How many relays a pair can choose from.
const RELAYS_MAX: usize = 3;

/// What to do now.
pub(crate) struct Plan {
    pub(crate) update: Update,
    pub(crate) probes: Vec<Ipv4Addr>,
    /// When to plan again.
    pub(crate) next: Instant,
}

pub(crate) struct Mesh {
    name: String,
    peers: Arc<TunnelPeers>,
    /// By the nodes' addresses, which they keep while they are members.
    paths: BTreeMap<Ipv4Addr, Path>,
    /// When the last plan wanted the next one.
    expected: Option<Instant>,
    /// When the next slow probes are due, and the index of the first path that gets one.
    turn: Option<(Instant, usize)>,
    /// The peers of a device that this daemon has replaced, until the first plan.
    former_device: Vec<Peer>,
}

/// Another node, and the hints for the path to it.
type Other<'a> = (&'a TunnelPeer, Hint<'a>);

/// The peers of the device, by each of their addresses.
type Routes<'a> = BTreeMap<Ipv4Addr, &'a Peer>;

impl Mesh {
    /// `name` is this node's.
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            peers: Arc::default(),
            paths: BTreeMap::new(),
            expected: None,
            turn: None,
            former_device: Vec::new(),
        }
    }

    /// Keeps the relays of a device that is about to be replaced. The other ends still use them.
    pub(crate) fn take_over(self, former_device: Vec<Peer>) -> Self {
        Self { former_device, ..self }
    }

    /// Takes note of another node's probe or, with a round trip, of the answer to one of this
    /// node's. Returns whether that is news, for which the next plan should not wait.
    pub(crate) fn hear(
        &mut self,
        now: Instant,
        from: Ipv4Addr,
        round_trip: Option<Duration>,
    ) -> bool {
        let address = from & !probe_address(Ipv4Addr::UNSPECIFIED);
        let Some(path) = self.paths.get_mut(&address) else { return false };
        let state = |path: &Path| (path.round_trip(now).is_some(), path.can_leave_relay(now));

        let before = state(path);
        match (round_trip, from == address) {
            (Some(round_trip), true) => path.relayed_answer(now, round_trip),
            (Some(round_trip), false) => path.direct_answer(now, round_trip),
            (None, false) => path.direct_request(now),
            (None, true) => {}
        }
        state(path) != before
    }

    /// `device` has the present peers. With `has_new_key`, their sessions are of no use any more.
    pub(crate) fn plan(
        &mut self,
        now: Instant,
        peers: &Arc<TunnelPeers>,
        hints: &PathHints,
        device: &[Peer],
        has_new_key: bool,
    ) -> Plan {
        self.peers = Arc::clone(peers);
        let mut plan =
            Plan { update: Update::default(), probes: Vec::new(), next: now + SLOW_PROBES };
        let Some(own) = peers.get(&self.name) else { return plan };
        let others = peers.iter().filter(|(name, _)| **name != self.name);
        let others: Vec<Other<'_>> = others
            .map(|(name, peer)| match own.is_behind_nat || peer.is_behind_nat {
                true => (peer, Hint::default()),
                false => (peer, hints.between(&self.name, name)),
            })
            .collect();
        let routes = routes(device);

        // Probes that this process was too slow to send are not lost.
        if let Some(expected) = self.expected {
            let delay = now.saturating_duration_since(expected);
            self.paths.values_mut().for_each(|path| path.excuse(expected, delay));
        }
        self.follow_members(now, own, &others, &routes);
        self.choose_relays(now, own, &others);
        plan.next = self.take_turn(now);

        let keys: BTreeSet<_> = others.iter().map(|(peer, _)| peer.offer.public_key.0).collect();
        let present = device.iter().map(|peer| peer.public_key);
        plan.update.removed = present.filter(|key| !keys.contains(key)).collect();

        let mut addresses = self.addresses();
        for (peer, hint) in others {
            let Some(path) = self.paths.get_mut(&peer.address) else { continue };
            let present = routes.get(&probe_address(peer.address)).copied();
            let attempt = present.and_then(|present| path.attempt(now, peer, hint, present));
            let wanted = Peer {
                public_key: peer.offer.public_key.0,
                endpoint: attempt
                    .or_else(|| path.new_endpoint(now, peer, candidate(own, peer), present)),
                addresses: addresses.remove(&peer.address).unwrap_or_default(),
                ..Peer::default()
            };

            let kept = present.filter(|present| present.public_key == wanted.public_key);
            if kept.is_none() || has_new_key {
                path.begin_handshake(now);
            }
            let restarts = kept.is_some_and(|kept| {
                has_new_key
                    || attempt.is_some()
                    || path.restarts_handshake(now, kept, initiates(own, peer))
            });
            plan.update.removed.extend(restarts.then_some(wanted.public_key));

            match kept.filter(|_| !restarts) {
                Some(kept) if kept.addresses == wanted.addresses && wanted.endpoint.is_none() => {}
                Some(_) => plan.update.peers.push(wanted),
                None => {
                    let endpoint = wanted.endpoint.or(present.and_then(|old| old.endpoint));
                    plan.update.peers.push(Peer { endpoint, ..wanted });
                    path.forget_session(now);
                }
            }

            if path.is_probe_due(now) {
                plan.probes.push(probe_address(peer.address));
                plan.probes.extend(path.relay().map(|_| peer.address));
            }
            plan.next = path.next_probe().map_or(plan.next, |due| due.min(plan.next));
        }
        self.expected = Some(plan.next);
        plan
    }

    /// Makes the next slow probes due if it is time. Returns when to do that again.
    fn take_turn(&mut self, now: Instant) -> Instant {
        let (due, first) = *self.turn.get_or_insert((now, 0));
        if now + FAST_PROBES / 2 < due {
            return due;
        }

        let paths = self.paths.values_mut().skip(first).take(SLOW_PROBES_MAX);
        paths.for_each(|path| path.probe_at(now));
        let next = Some(first + SLOW_PROBES_MAX).filter(|next| *next < self.paths.len());
        self.turn = Some((now + SLOW_PROBES, next.unwrap_or(0)));
        now + SLOW_PROBES
    }

    /// Adds and removes paths, sets how often each is probed, and shows each what the device has.
    fn follow_members(
        &mut self,
        now: Instant,
        own: &TunnelPeer,
        others: &[Other<'_>],
        routes: &Routes<'_>,
    ) {
        let members: BTreeMap<_, _> =
            others.iter().map(|(peer, _)| (peer.offer.public_key.0, peer.address)).collect();
        let addresses: BTreeSet<Ipv4Addr> = members.values().copied().collect();
        self.paths.retain(|address, _| addresses.contains(address));

        let has_nat = self.peers.values().any(|peer| peer.is_behind_nat);
        let mut relays = relays(others);
        relays.extend(self.paths.values().filter_map(Path::inherited_relay));
        let former_device = std::mem::take(&mut self.former_device);
        let former_routes = self::routes(&former_device);
        let slow = SLOW_PROBES * others.len().div_ceil(SLOW_PROBES_MAX) as u32;
        for &(peer, hint) in others {
            let decides = hint.is_cut
                || own.is_behind_nat
                || peer.is_behind_nat
                || (has_nat && relays.contains(&peer.address));
            let interval = if decides { FAST_PROBES } else { slow };

            let path = self.paths.entry(peer.address).or_insert_with(|| {
                // The other end still uses the path that an earlier daemon has chosen.
                let hop_in = |routes: &Routes<'_>| {
                    members.get(&routes.get(&peer.address)?.public_key).copied()
                };
                let next_hop = hop_in(routes);
                let relay = next_hop.or_else(|| hop_in(&former_routes));
                let relay = relay.filter(|hop| *hop != peer.address);
                let has_nat_at_both_ends = own.is_behind_nat && peer.is_behind_nat;
                let is_direct = relay.is_none() && (next_hop.is_some() || !has_nat_at_both_ends);
                let worker = relay.filter(|relay| !is_manager(others, *relay));
                Path::new(now, interval, is_direct, relay).inheriting(worker)
            });
            path.set_interval(now, if path.relay().is_some() { FAST_PROBES } else { interval });

            if let Some(present) = routes.get(&probe_address(peer.address)) {
                path.adopt_endpoint(now, peer, hint, present);
                path.count_received(now, present.received_bytes, hint);
            }
        }
    }

    fn choose_relays(&mut self, now: Instant, own: &TunnelPeer, others: &[Other<'_>]) {
        let managers = relays(others);
        let up = self.paths.iter().filter(|(_, path)| path.is_up(now));
        let up: BTreeSet<Ipv4Addr> = up.map(|(address, _)| *address).collect();

        for &(peer, hint) in others {
            let Some(path) = self.paths.get_mut(&peer.address) else { continue };
            let inherited = path.inherited_relay().filter(|relay| !managers.contains(relay));
            let room = RELAYS_MAX - usize::from(inherited.is_some());
            let candidates = managers.iter().copied().take(room).chain(inherited);
            let usable = Vec::from_iter(candidates.filter(|relay| up.contains(relay)));

            // A manager that was demoted or removed loses the traffic, even if nothing replaces it.
            if path.relay().is_some_and(|it| Some(it) != inherited && !is_manager(others, it)) {
                path.go_direct();
            }

            let is_quick_end = own.address < peer.address;
            if !(own.is_behind_nat || peer.is_behind_nat) {
                path.heal(now, hint, &usable, is_quick_end);
            } else if path.is_up(now) {
                path.go_direct();
            } else {
                path.choose_relay(now, &usable, is_quick_end);
            }
        }
    }

    /// The addresses to send to each peer, by the peer's own.
    fn addresses(&self) -> BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>> {
        let mut all: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (address, path) in &self.paths {
            let relay = path.relay().filter(|relay| self.paths.contains_key(relay));
            all.entry(relay.unwrap_or(*address)).or_default().insert(*address);
            all.entry(*address).or_default().insert(probe_address(*address));
        }
        all
    }

    /// The last contacts with these nodes.
    pub(crate) fn contacts(&self, nodes: &BTreeSet<String>) -> BTreeMap<String, Contact> {
        let path = |node: &String| self.paths.get(&self.peers.get(node)?.address);
        nodes.iter().filter_map(|node| Some((node.clone(), path(node)?.contact()))).collect()
    }

    /// The paths of the last plan, by the nodes' names.
    pub(crate) fn links(&self, now: Instant, device: &[Peer]) -> BTreeMap<String, TunnelLink> {
        let routes = routes(device);
        let name = |address: Ipv4Addr| {
            let relay = self.peers.iter().find(|(_, peer)| peer.address == address);
            relay.map(|(name, _)| name.clone())
        };

        // A node behind NAT may hear nothing just because its own packets are lost.
        let is_behind_nat = self.peers.get(&self.name).is_some_and(|own| own.is_behind_nat);
        let link = |(node, peer): (&String, &TunnelPeer)| {
            let path = self.paths.get(&peer.address)?;
            let handshake = routes.get(&peer.address).and_then(|hop| hop.handshake_age);
            let link = TunnelLink {
                relay: path.relay().and_then(name),
                round_trip_ms: path.round_trip(now).map(|time| time.as_micros() as f64 / 1e3),
                last_handshake_seconds: handshake.map(|age| age.as_secs()),
                endpoint: routes.get(&probe_address(peer.address)).and_then(|own| own.endpoint),
                hears_peer: path.hears_peer(now).filter(|hears| *hears || !is_behind_nat),
            };
            Some((node.clone(), link))
        };
        self.peers.iter().filter_map(link).collect()
    }
}

fn routes(device: &[Peer]) -> Routes<'_> {
    let all = device.iter().flat_map(|peer| peer.addresses.iter().map(move |one| (*one, peer)));
    all.collect()
}

/// The nodes that may relay for this one, in an order that all nodes agree on. A relay can read and
/// forge what it forwards, so only managers are trusted with that.
fn relays(others: &[Other<'_>]) -> Vec<Ipv4Addr> {
    let managers = others.iter().filter(|(peer, _)| peer.is_manager && !peer.is_behind_nat);
    let addresses: BTreeSet<Ipv4Addr> = managers.map(|(peer, _)| peer.address).collect();
    addresses.into_iter().take(RELAYS_MAX).collect()
}

fn is_manager(others: &[Other<'_>], address: Ipv4Addr) -> bool {
    others.iter().any(|(peer, _)| peer.address == address && peer.is_manager)
}

/// Where to try the direct path. Few routers send a packet to their own public address back in.
fn candidate(own: &TunnelPeer, peer: &TunnelPeer) -> Option<SocketAddr> {
    let public = |node: &TunnelPeer| node.endpoint.map(|endpoint| endpoint.ip());
    let is_neighbour = own.is_behind_nat && public(own).is_some() && public(own) == public(peer);
    let local = peer.offer.local_address.filter(|_| is_neighbour);
    local.map(|address| SocketAddr::new(address, peer.offer.port)).or(peer.endpoint)
}

/// Which end of a pair is quick to restart handshakes. Two that cross each other both fail.
fn initiates(own: &TunnelPeer, peer: &TunnelPeer) -> bool {
    (!own.is_behind_nat, own.address) < (!peer.is_behind_nat, peer.address)
}

#[cfg(test)]
mod tests;
