//! What a node knows about its path to one other node.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use pontoon_model::tunnel::TunnelPeer;
use pontoon_network::wireguard::Peer;

use super::hints::Hint;
use super::reception::{Arrival, Contact, Reception};
use super::search::Search;
use super::way_back::WayBack;
use super::{FAST_PROBES, RELAYS_MAX};

/// A path is down after this many probes without an answer.
const LOST_PROBES_MAX: u32 = 6;
/// How long a path that comes into doubt has for an answer.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new session stands in for answers, which a firewall may drop.
const SESSION_CREDIT: Duration = Duration::from_secs(10);
/// How long one end tries a relay that leads to no answer. The other end waits until that one has
/// tried all, so they meet.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an endpoint that the device has learned may stay silent before the recorded one is back.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(15);
/// WireGuard repeats a handshake only after 5 s, and notices a lost session after 15 s. A peer that
/// is added again begins one at once.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1_500);
const QUICK_RESTARTS: u32 = 4;
/// After those, both ends still do so. A peer refuses handshakes with an earlier time than the last
/// one until it is added again, and a server may boot with its clock behind.
const RESTART_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Path {
    interval: Duration,
    /// `None` while the path waits for its turn among the slow ones.
    next_probe: Option<Instant>,
    /// Until when the direct path counts as up. A new path that should work begins so.
    up_until: Instant,
    /// The time and the round trip of the last answer on the direct path, and through a relay.
    direct: Option<(Instant, Duration)>,
    relayed: Option<(Instant, Duration)>,
    /// The relay's address, and since when it is used.
    relay: Option<(Ipv4Addr, Instant)>,
    /// A worker that was already relaying when this daemon started. It may be the pair's only path,
    /// so it stays a candidate until another path has answered.
    inherited_relay: Option<Ipv4Addr>,
    /// The endpoint that was tried last, and when.
    tried: Option<(SocketAddr, Instant)>,
    handshake_began: Instant,
    restarts: u32,
    /// From when to when the other daemon's probes have last arrived on the direct path.
    asked: Option<(Instant, Instant)>,
    reception: Reception,
    search: Option<Search>,
    way_back: Option<WayBack>,
}

impl Path {
    pub(super) fn new(
        now: Instant,
        interval: Duration,
        is_direct: bool,
        relay: Option<Ipv4Addr>,
    ) -> Self {
        Self {
            interval,
            next_probe: Some(now),
            up_until: if is_direct { now + interval * LOST_PROBES_MAX } else { now },
            direct: None,
            relayed: None,
            relay: relay.map(|relay| (relay, now)),
            inherited_relay: None,
            tried: None,
            handshake_began: now,
            restarts: 0,
            asked: None,
            reception: Reception::new(now),
            search: None,
            way_back: None,
        }
    }

    pub(super) fn inheriting(self, inherited_relay: Option<Ipv4Addr>) -> Self {
        Self { inherited_relay, ..self }
    }

    pub(super) fn inherited_relay(&self) -> Option<Ipv4Addr> {
        self.inherited_relay
    }

    pub(super) fn set_interval(&mut self, now: Instant, interval: Duration) {
        if std::mem::replace(&mut self.interval, interval) == interval {
            return;
        }

        if interval == FAST_PROBES {
            self.up_until = self.up_until.min(now + DOUBT_TIMEOUT);
            self.probe_at(now);
        } else if self.is_up(now) {
            self.up_until = now + interval * LOST_PROBES_MAX;
        }
    }

    pub(super) fn probe_at(&mut self, now: Instant) {
        self.next_probe = Some(now);
    }

    /// Whether to send a probe now. Until its first answer, every path is probed often for a while.
    pub(super) fn is_probe_due(&mut self, now: Instant) -> bool {
        // Probes that are almost due go along, so that one pass serves all paths.
        if self.next_probe.is_none_or(|due| now + FAST_PROBES / 2 < due) {
            return false;
        }

        let is_answered = self.direct.is_some_and(|(at, _)| at >= self.handshake_began);
        let is_new = now < self.handshake_began + HANDSHAKE_TIMEOUT * 2;
        let is_fast = self.interval == FAST_PROBES || (is_new && !is_answered);
        self.next_probe = is_fast.then_some(now + FAST_PROBES);
        true
    }

    pub(super) fn next_probe(&self) -> Option<Instant> {
        self.next_probe
    }

    pub(super) fn direct_answer(&mut self, now: Instant, round_trip: Duration) {
        self.up_until = now + self.interval * LOST_PROBES_MAX;
        (self.direct, self.restarts) = (Some((now, round_trip)), 0);
        self.inherited_relay.take_if(|_| self.relay.is_none());
    }

    pub(super) fn relayed_answer(&mut self, now: Instant, round_trip: Duration) {
        self.relayed = Some((now, round_trip));
        let relay = self.relay();
        self.inherited_relay.take_if(|inherited| Some(*inherited) != relay);
    }

    pub(super) fn direct_request(&mut self, now: Instant) {
        let ongoing = self.asked.filter(|(_, last)| now < *last + RELAY_TIMEOUT);
        self.asked = Some((ongoing.map_or(now, |(first, _)| first), now));
    }

    /// Takes note of what the device has received from the peer.
    pub(super) fn count_received(&mut self, now: Instant, bytes: u64, hint: Hint<'_>) {
        let credit = match self.reception.read(now, bytes) {
            Arrival::Nothing => return,
            // If the other direction failed, the hint would say so.
            _ if hint.is_measured && !hint.is_lost && self.interval != FAST_PROBES => {
                self.interval * LOST_PROBES_MAX
            }
            Arrival::Session if self.search.is_some() || hint.is_cut => SESSION_CREDIT,
            Arrival::Session | Arrival::Packets => return,
        };
        self.up_until = self.up_until.max(now + credit);
    }

    pub(super) fn hears_peer(&self, now: Instant) -> Option<bool> {
        // In a large cluster, a good path can be silent for long.
        self.reception.hears_peer(now).filter(|hears| *hears || !self.is_up(now))
    }

    pub(super) fn contact(&self) -> Contact {
        let answer = if self.relay.is_some() { self.relayed } else { self.direct };
        Contact { answered: answer.map(|(at, _)| at), heard: self.reception.heard() }
    }

    /// Does not count this time without probes against the path.
    pub(super) fn excuse(&mut self, since: Instant, delay: Duration) {
        if self.is_up(since) {
            self.up_until += delay;
        }
        self.relayed = self.relayed.map(|(at, round_trip)| (at + delay, round_trip));
        if let Some(search) = &mut self.search {
            search.excuse(delay);
        }
    }

    /// Whether the direct path works.
    pub(super) fn is_up(&self, now: Instant) -> bool {
        now < self.up_until
    }

    /// The round trip of the chosen path, if it answers.
    pub(super) fn round_trip(&self, now: Instant) -> Option<Duration> {
        let (at, round_trip) = match self.relay {
            Some((_, since)) => self.relayed.filter(|(at, _)| *at >= since)?,
            None => self.direct.filter(|_| self.is_up(now))?,
        };
        (now < at + self.interval * LOST_PROBES_MAX).then_some(round_trip)
    }

    pub(super) fn relay(&self) -> Option<Ipv4Addr> {
        self.relay.map(|(relay, _)| relay)
    }

    pub(super) fn go_direct(&mut self) {
        self.relay = None;
    }

    /// Whether the direct path works again, and the other daemon is there to see that, too.
    pub(super) fn can_leave_relay(&self, now: Instant) -> bool {
        // One burst proves no daemon: WireGuard keeps old probes until it has a session.
        let is_asked = self.asked.is_some_and(|(first, last)| {
            last >= first + FAST_PROBES / 2 && now < last + RELAY_TIMEOUT
        });
        self.relay.is_some() && self.is_up(now) && is_asked
    }

    /// Chooses the path of a pair without NAT. While traffic passes, only both ends together move.
    pub(super) fn heal(
        &mut self,
        now: Instant,
        hint: Hint<'_>,
        usable: &[Ipv4Addr],
        is_quick_end: bool,
    ) {
        let is_up = self.is_up(now);
        if is_up || !(hint.is_cut || self.relay.is_some()) {
            self.search = None;
        } else if self.search.is_none() {
            self.search = Some(Search::new(now, is_quick_end));
            self.way_back.get_or_insert_with(|| WayBack::new(now, is_quick_end));
        }

        if let Some((_, since)) = self.relay {
            let is_hopeless = (hint.is_lost || (hint.is_cut && usable.is_empty()))
                && now >= since + RELAY_TIMEOUT;
            let is_useless = self.round_trip(now).is_none() && (is_up || is_hopeless);
            if !hint.may_relay || is_useless || self.can_leave_relay(now) {
                self.go_direct();
                // The other end follows when it hears the next probes.
                self.probe_at(now);
            }
        }

        let needs_relay = self.search.as_ref().is_some_and(|search| search.needs_relay(now));
        if needs_relay && hint.is_cut && hint.may_relay {
            self.choose_relay(now, usable, is_quick_end);
        }
    }

    /// The endpoint at which to begin a handshake now, if any. A search tries the present one
    /// first, since only the session may be lost, and the recorded one last.
    pub(super) fn attempt(
        &mut self,
        now: Instant,
        peer: &TunnelPeer,
        hint: Hint<'_>,
        present: &Peer,
    ) -> Option<SocketAddr> {
        let (present, recorded) = present.endpoint.zip(peer.endpoint)?;
        let endpoint = if let Some(search) = &mut self.search {
            let others = hint.addresses.iter().map(|ip| SocketAddr::new(*ip, recorded.port()));
            let endpoints = [present].into_iter().chain(others).chain([recorded]);
            search.attempt(now, &Vec::from_iter(endpoints))?
        } else {
            self.way_back.take_if(|way_back| way_back.is_over(now, present == recorded));
            self.way_back.as_mut()?.attempt(now, present, recorded, self.reception.has_session())?
        };

        (self.tried, self.handshake_began) = (Some((recorded, now)), now);
        self.probe_at(now);
        Some(endpoint)
    }

    /// Keeps another address of the peer, which an earlier daemon has found, while that works.
    pub(super) fn adopt_endpoint(
        &mut self,
        now: Instant,
        peer: &TunnelPeer,
        hint: Hint<'_>,
        present: &Peer,
    ) {
        let is_offered = present.endpoint.is_some_and(|endpoint| {
            endpoint.port() == peer.offer.port && hint.addresses.contains(&endpoint.ip())
        });
        if self.tried.is_none() && is_offered {
            self.tried = peer.endpoint.map(|recorded| (recorded, now));
        }
    }

    /// Keeps a relay that works, and otherwise tries those that this node reaches, in their order.
    pub(super) fn choose_relay(&mut self, now: Instant, usable: &[Ipv4Addr], is_quick_end: bool) {
        let turns = if is_quick_end { 1 } else { RELAYS_MAX as u32 + 1 };
        let position = usable.iter().position(|relay| Some(*relay) == self.relay());
        let chosen = match self.relay.zip(position) {
            None => usable.first(),
            Some(((_, since), position)) => {
                // One more interval, so that a dead relay is known as such before its turn ends.
                let heard = self.relayed.map_or(since, |(at, _)| at.max(since)) + FAST_PROBES * 2;
                let is_over = now >= heard + RELAY_TIMEOUT * turns + FAST_PROBES * 2 * (turns - 1);
                usable.get((position + usize::from(is_over)) % usable.len())
            }
        };

        // Without any relay, the fault is probably on this side, and the other end stays, too.
        if let Some(chosen) = chosen.filter(|chosen| Some(**chosen) != self.relay()) {
            self.relay = Some((*chosen, now));
        }
    }

    /// The endpoint to set, if any. One that the device has learned stays while it works.
    pub(super) fn new_endpoint(
        &mut self,
        now: Instant,
        peer: &TunnelPeer,
        candidate: Option<SocketAddr>,
        present: Option<&Peer>,
    ) -> Option<SocketAddr> {
        let (candidate, present) = (candidate?, present.and_then(|peer| peer.endpoint));
        let tried = self.tried.filter(|(tried, _)| *tried == candidate).map(|(_, at)| at);
        let is_due = match tried {
            _ if present.is_none_or(|present| present == candidate) => true,
            None => !peer.is_behind_nat || !self.is_up(now),
            Some(at) => !self.is_up(now) && now >= at + ENDPOINT_TIMEOUT,
        };
        if !is_due {
            return None;
        }

        if tried.is_none() {
            self.restarts = 0;
        }
        self.tried = Some((candidate, now));
        (present != Some(candidate)).then_some(candidate)
    }

    pub(super) fn begin_handshake(&mut self, now: Instant) {
        (self.handshake_began, self.next_probe, self.restarts) = (now, Some(now), 0);
    }

    /// The device gets the peer anew.
    pub(super) fn forget_session(&mut self, now: Instant) {
        self.reception.reset(now);
    }

    /// Whether to add the peer again now.
    pub(super) fn restarts_handshake(
        &mut self,
        now: Instant,
        present: &Peer,
        is_quick: bool,
    ) -> bool {
        let timeout = match is_quick {
            true if self.restarts < QUICK_RESTARTS => HANDSHAKE_TIMEOUT,
            true => RESTART_INTERVAL,
            false => RESTART_INTERVAL + HANDSHAKE_TIMEOUT * 2,
        };
        // The slow end counts from the last answer, so that it does not cross the quick one.
        let heard = self.direct.map(|(at, _)| at).filter(|_| !is_quick);
        let is_due =
            now >= heard.unwrap_or(self.handshake_began).max(self.handshake_began) + timeout;

        let is_stuck = present.handshake_age.is_none() || !self.is_up(now);
        let restarts = is_stuck && is_due && present.endpoint.is_some();
        if restarts {
            (self.handshake_began, self.restarts) = (now, self.restarts.saturating_add(1));
        }
        restarts
    }
}
