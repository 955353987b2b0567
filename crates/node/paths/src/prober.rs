//! Chooses the peers of each round, and matches answers with probes. The work of a round does not
//! depend on the number of peers.
//!
//! With 256 nodes, taking turns can delay the detection of one broken path by 16 seconds. A node
//! that is completely isolated is detected as quickly as in a small cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::packet::{Arrival, FIRST_ID, Probe};
use crate::path::{Path, Purpose};
use crate::{Choice, Choices, Fault, Measurement, Peer};

const ROUND: Duration = Duration::from_secs(2);
/// The interval of probes while an answer is missing.
const RETRY: Duration = Duration::from_millis(250);
/// An answer counts for this long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How many peers take their turn in a round.
const TURNS: usize = 32;
/// How many bad paths are followed. Each is probed in every round.
const BAD_PATHS_MAX: usize = 256;

/// A peer, by the address of its probe endpoint.
type PeerId = Ipv4Addr;

/// The paths from one node to all others.
pub struct Prober {
    own: PeerId,
    /// The MTU of the pods' devices.
    mtu: u32,
    ids: BTreeMap<String, PeerId>,
    paths: BTreeMap<PeerId, (String, Path)>,
    /// The paths that have probes to send before the next round.
    busy: BTreeSet<PeerId>,
    bad: BTreeSet<PeerId>,
    choices: Arc<Choices>,
    /// The peer that had the last turn.
    cursor: PeerId,
    next_round: Instant,
    next_retry: Instant,
    /// The probes without an answer, with the times at which they left.
    sent: BTreeMap<(PeerId, u16), (Purpose, Instant)>,
    last_id: u16,
    last_answer: Option<Instant>,
}

impl Prober {
    /// `own` is the address of this node's probe endpoint, and `mtu` that of its pods.
    #[must_use]
    pub fn new(now: Instant, own: Ipv4Addr, mtu: u32) -> Self {
        Self {
            own,
            mtu,
            ids: BTreeMap::new(),
            paths: BTreeMap::new(),
            busy: BTreeSet::new(),
            bad: BTreeSet::new(),
            choices: Arc::default(),
            // Each node begins elsewhere, so that all receive as many probes as they send.
            cursor: own,
            next_round: now,
            next_retry: now,
            sent: BTreeMap::new(),
            last_id: FIRST_ID,
            last_answer: None,
        }
    }

    /// Adds or changes a peer. A new path goes on from `earlier`, the choice of an earlier daemon.
    pub fn set_peer(&mut self, now: Instant, name: &str, peer: Peer, earlier: Choice) {
        let id = peer.probe;
        if self.ids.get(name) != Some(&id) {
            self.remove_peer(name);
            if let Some(former) = self.paths.get(&id).map(|(former, _)| former.clone()) {
                self.remove_peer(&former);
            }

            let path = Path::new(now, peer.clone(), self.own < id, self.mtu, earlier);
            self.ids.insert(name.to_owned(), id);
            self.paths.insert(id, (name.to_owned(), path));
        }
        self.change(id, |path| path.set_peer(now, peer));
    }

    pub fn remove_peer(&mut self, name: &str) {
        let Some(id) = self.ids.remove(name) else { return };
        self.paths.remove(&id);
        self.busy.remove(&id);
        self.bad.remove(&id);
        if self.choices.contains_key(name) {
            Arc::make_mut(&mut self.choices).remove(name);
        }
    }

    /// When [`Self::probes`] is due.
    #[must_use]
    pub fn due_at(&self) -> Instant {
        if self.busy.is_empty() { self.next_round.max(self.next_retry) } else { self.next_retry }
    }

    /// The probes to send now, in their order. Pass all that has arrived to [`Self::receive`] first.
    pub fn probes(&mut self, now: Instant) -> Vec<Probe> {
        if now < self.due_at() {
            return Vec::new();
        }

        self.next_retry = now + RETRY;
        if now >= self.next_round {
            self.begin_round(now);
        }

        let (mut probes, mut has_lost_route) = (Vec::new(), false);
        for to in self.busy.clone() {
            let mut wanted = Vec::new();
            self.change(to, |path| {
                let was_direct = path.measurement().choice.is_direct;
                wanted = path.probes(now);
                has_lost_route |= was_direct && !path.measurement().choice.is_direct;
            });

            for (kind, purpose) in wanted {
                self.last_id = self.last_id.checked_add(1).unwrap_or(FIRST_ID);
                self.sent.insert((to, self.last_id), (purpose, now));
                let is_direct = matches!(purpose, Purpose::Direct(_));
                probes.push(Probe { to, id: self.last_id, kind, is_direct });
            }
        }

        if has_lost_route {
            self.check_direct_routes(now);
        }
        probes
    }

    fn begin_round(&mut self, now: Instant) {
        self.next_round = now + ROUND;
        self.sent.retain(|_, (_, left_at)| now < *left_at + ANSWER_TIMEOUT);

        let mut visited: Vec<PeerId> = self.ring_after(self.cursor).take(TURNS).collect();
        self.cursor = visited.last().copied().unwrap_or(self.own);
        visited.extend(self.neighbours().into_iter().flatten());
        visited.extend(&self.bad);
        for id in visited {
            self.change(id, |path| path.visit(now));
        }
    }

    /// What breaks one direct route has probably broken all, so none waits for its turn.
    fn check_direct_routes(&mut self, now: Instant) {
        let direct = self.choices.iter().filter(|(_, choice)| choice.is_direct);
        let ids: Vec<PeerId> = direct.filter_map(|(name, _)| self.ids.get(name).copied()).collect();
        for id in ids {
            self.change(id, |path| path.visit(now));
        }
    }

    /// All peers in the order of their addresses, from the first after `start`.
    fn ring_after(&self, start: PeerId) -> impl DoubleEndedIterator<Item = PeerId> {
        let after = self.paths.range((Excluded(start), Unbounded));
        after.chain(self.paths.range(..=start)).map(|(id, _)| *id)
    }

    /// The two peers that this node probes in every round, as they probe this node.
    fn neighbours(&self) -> [Option<PeerId>; 2] {
        let mut ring = self.ring_after(self.own);
        [ring.next(), ring.next_back()]
    }

    /// Takes note of a packet from a probe endpoint.
    pub fn receive(&mut self, now: Instant, from: Ipv4Addr, arrival: Arrival) {
        match arrival {
            Arrival::Probe => self.change(from, |path| path.heard_at = Some(now)),
            Arrival::Answer(id) => {
                let Some((purpose, left_at)) = self.sent.remove(&(from, id)) else { return };
                self.last_answer = Some(now);
                self.change(from, |path| path.answered(now, purpose, now - left_at));
            }
        }
    }

    /// Changes a path, and what is derived from it.
    fn change(&mut self, id: PeerId, change: impl FnOnce(&mut Path)) {
        let has_room = self.bad.len() < BAD_PATHS_MAX
            || self.bad.contains(&id)
            || self.neighbours().contains(&Some(id));
        let Some((name, path)) = self.paths.get_mut(&id) else { return };
        change(path);

        // A path that nobody follows would count as cut long after it has healed.
        if !has_room {
            path.forget_cut();
        }
        set_member(&mut self.bad, id, has_room && path.is_bad());
        set_member(&mut self.busy, id, path.is_busy());

        let choice = Some(path.measurement().choice).filter(|choice| *choice != Choice::default());
        if self.choices.get(name) != choice.as_ref() {
            let choices = Arc::make_mut(&mut self.choices);
            match choice {
                Some(choice) => choices.insert(name.clone(), choice),
                None => choices.remove(name),
            };
        }
    }

    #[must_use]
    pub fn choices(&self) -> &Arc<Choices> {
        &self.choices
    }

    #[must_use]
    pub fn measurement(&self, name: &str) -> Option<Measurement> {
        self.paths.get(self.ids.get(name)?).map(|(_, path)| path.measurement())
    }

    /// The faults with the names of their peers. The neighbours come first, since they know both
    /// directions soonest.
    #[must_use]
    pub fn faults(&self, now: Instant) -> Vec<(String, Fault)> {
        let neighbours = self.neighbours();
        let rounds = u32::try_from(self.paths.len().div_ceil(TURNS)).unwrap_or(u32::MAX);
        let peer_delay = |id: PeerId| match neighbours.contains(&Some(id)) {
            true => ROUND,
            false => ROUND * rounds,
        };

        let mut bad = Vec::from_iter(self.bad.iter().copied());
        bad.sort_by_key(|id| peer_delay(*id));
        let fault = |id: PeerId| {
            let (name, path) = self.paths.get(&id)?;
            Some((name.clone(), path.fault(now, peer_delay(id))?))
        };
        bad.into_iter().filter_map(fault).collect()
    }

    /// Whether paths are cut, and no peer has answered for some rounds.
    #[must_use]
    pub fn is_isolated(&self, now: Instant) -> bool {
        let has_answers = self.last_answer.is_some_and(|last| now < last + ANSWER_TIMEOUT);
        !self.bad.is_empty() && !has_answers
    }
}

fn set_member(set: &mut BTreeSet<PeerId>, id: PeerId, is_member: bool) {
    match is_member {
        true => set.insert(id),
        false => set.remove(&id),
    };
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
