//! The gossip protocol as a state machine without I/O, clock or threads: it takes the time,
//! messages and commands, and returns actions. The crate `foca` implements SWIM; the rest is ours.
//!
//! For the same seed and inputs it always behaves the same, so tests can simulate whole clusters.

mod distance;
mod filter;
mod merge;
mod publish;
mod rounds;
mod suspicion;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foca::{AccumulatingRuntime, Foca, Message, OwnedNotification, PostcardCodec, Timer};
use pontoon_backoff::Schedule;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use self::distance::Ping;
use self::publish::PublishedMembers;
use self::suspicion::Suspicion;
pub(crate) use self::suspicion::{ConnectResult, SuspicionKey};
use crate::clock::{LocalHealth, Timers};
use crate::coordinate::LocalCoordinate;
use crate::identity::Id;
use crate::member::{GossipMember, MemberMeta};
use crate::record::{Broadcast, GossipRecord, SharedRecords};
use crate::tuning::{GossipTuning, REAP_INTERVAL_MS};

/// An action to be performed by the runtime.
#[derive(Debug, Clone)]
pub(crate) enum EngineAction {
    /// Send a datagram.
    Send { to: SocketAddr, data: Bytes },
    /// Exchange full states with this address over TCP (push/pull).
    Exchange { with: SocketAddr },
    /// Open a test connection to a suspect, and report with [`GossipEngine::handle_connect_result`]
    /// whether its kernel accepts it.
    TestConnection { suspect: SuspicionKey },
    /// Publish the new list of members to the rest of this process.
    Publish(Arc<Vec<GossipMember>>),
}

/// What to do when a timer fires.
#[derive(Debug)]
enum EngineTimer {
    /// A timer of foca.
    Protocol(Timer<Id>),
    /// The suspicion timeout: declare the suspect dead.
    Suspicion(SuspicionKey),
    /// Tell a suspect again that it is suspected.
    NotifySuspect(SuspicionKey),
    /// Exchange states with a random member.
    Exchange,
    /// Try to reach a failed member.
    Reconnect,
    /// Try a seed.
    Seeds,
    /// Publish the list of members to the rest of this process.
    Publish,
    /// Remove members that failed long ago.
    Reap,
}

/// The initial values of an engine.
pub(crate) struct EngineConfig {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) meta: MemberMeta,
    pub(crate) slowdown: u32,
    /// The time since the Unix epoch. All later times must be from a monotonic clock that starts
    /// here.
    pub(crate) now: Duration,
    /// The seed of the random number generators.
    pub(crate) seed: u64,
}

/// The first and the maximum pause between attempts to reach a seed.
const SEED_BACKOFF: Schedule = Schedule::new(Duration::from_millis(500), Duration::from_secs(10));
/// How long to collect changes before the list of members is published.
const PUBLISH_MS: u64 = 100;
/// If no member has failed within this time, failed members are retried at a tenth of the rate.
const RECENT_FAILURE_MS: u64 = 600_000;
/// The number of members with which a leaving node exchanges states.
const LEAVE_EXCHANGES: usize = 3;

/// The state machine. After each call, the runtime must perform all actions of
/// [`GossipEngine::take_action`].
pub(crate) struct GossipEngine {
    /// The SWIM protocol.
    foca: Foca<Id, PostcardCodec, SmallRng, SharedRecords>,
    /// The messages, timers and notifications that foca has produced.
    effects: AccumulatingRuntime<Id>,
    /// What all nodes say about themselves. foca adds the records that it receives.
    records: SharedRecords,
    timers: Timers<EngineTimer>,
    /// When foca's next round of gossip is due, and its timer, which [`Self::resume_rounds`] sets
    /// once there is news.
    next_round: Option<(u64, Timer<Id>)>,
    health: LocalHealth,
    suspicions: BTreeMap<SuspicionKey, Suspicion>,
    /// Addresses of members to join, tried while no other member is alive.
    seeds: Vec<SocketAddr>,
    /// The attempts since this member began to try them.
    seed_attempts: u32,
    has_seed_timer: bool,
    /// The list of members that the rest of this process has.
    published: PublishedMembers,
    tuning: GossipTuning,
    /// The size of the cluster for which foca is configured.
    configured_size: usize,
    rng: SmallRng,
    actions: VecDeque<EngineAction>,
    /// The time in milliseconds, which is precise enough for everything except round trips.
    now: u64,
    exact_now: Duration,
    /// The ping whose round trip is being measured, if any.
    last_ping: Option<Ping>,
    local_coordinate: LocalCoordinate,
    /// When a message was last received from any member.
    last_received_at: u64,
    has_publish_timer: bool,
    /// Whether this node has left the cluster.
    has_left: bool,
}

impl GossipEngine {
    pub(crate) fn new(config: EngineConfig) -> Self {
        let tuning = GossipTuning::new(config.slowdown);
        let now = milliseconds(config.now);
        let records = SharedRecords::new(&config.name);
        records.lock().accept_generations_until(now);
        // Of several identities with the same name the one with the highest generation counts, so
        // the time of day makes this one supersede those of earlier starts.
        let id = Id { name: config.name.into(), generation: now, address: config.address };
        let rng = SmallRng::seed_from_u64(config.seed);
        let initial_size = 1;
        // The constant only makes it another sequence than `rng`.
        let foca_rng = SmallRng::seed_from_u64(config.seed ^ 0x5357_494d);
        let foca = Foca::with_custom_broadcast(
            id,
            tuning.foca_config(initial_size),
            foca_rng,
            PostcardCodec,
            records.clone(),
        );
        let mut engine = Self {
            foca,
            effects: AccumulatingRuntime::new(),
            records,
            timers: Timers::new(tuning.slack_ms),
            next_round: None,
            health: LocalHealth::default(),
            suspicions: BTreeMap::new(),
            seeds: Vec::new(),
            seed_attempts: 0,
            has_seed_timer: false,
            published: PublishedMembers::default(),
            tuning,
            configured_size: initial_size,
            rng,
            actions: VecDeque::new(),
            now,
            exact_now: config.now,
            last_ping: None,
            local_coordinate: LocalCoordinate::default(),
            last_received_at: now,
            has_publish_timer: false,
            has_left: false,
        };
        engine.broadcast_own_record(config.meta.into());
        engine.set_timer(tuning.exchange_ms, EngineTimer::Exchange);
        engine.set_timer(tuning.reconnect_ms, EngineTimer::Reconnect);
        engine.set_timer(REAP_INTERVAL_MS, EngineTimer::Reap);
        engine.publish();
        engine
    }

    pub(crate) fn take_action(&mut self) -> Option<EngineAction> {
        self.actions.pop_front()
    }

    /// The time in milliseconds at which `tick` must be called next.
    pub(crate) fn next_tick(&self) -> Option<u64> {
        self.timers.next()
    }

    /// Fires the timers that are due. Pending datagrams must be handled first, so that an ack
    /// counts before its timeout.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.advance_to(now);
        while let Some(timer) = self.timers.pop(self.now) {
            self.fire(timer);
        }
        self.process_effects();
    }

    /// Handles a decrypted datagram.
    pub(crate) fn handle_datagram(&mut self, now: Duration, data: &[u8]) {
        self.advance_to(now);
        if self.has_left {
            return;
        }
        let Some((header, data)) = self.filter_datagram(data) else {
            tracing::debug!("ignoring an invalid gossip message");
            return;
        };
        self.note_alive(&header.src);
        if header.message == Message::TurnUndead && header.dst == *self.foca.identity() {
            // The sender regards this node as dead. The exchange returns the generation that it
            // knows, and this node rejoins with a higher one.
            self.actions.push_back(EngineAction::Exchange { with: header.src.address });
        }
        match self.foca.handle_data(&data, &mut self.effects) {
            Ok(()) => {
                self.last_received_at = self.now;
                self.measure_round_trip(&header);
            }
            // It may be from a node with another version.
            Err(error) => tracing::debug!(%error, "cannot decode a gossip message"),
        }
        self.publish_soon();
        self.process_effects();
    }

    /// Notes the system's time of day, to check the generations of other members: they are times of
    /// day, too. Unlike the engine's clock, it may have been corrected since the start.
    pub(crate) fn note_time_of_day(&mut self, time: Duration) {
        self.records.lock().accept_generations_until(milliseconds(time));
    }

    /// Adds seeds, which are tried while no other member is known to be alive.
    pub(crate) fn add_seeds(&mut self, now: Duration, seeds: &[SocketAddr]) {
        self.advance_to(now);
        for seed in seeds {
            if !self.seeds.contains(seed) && *seed != self.foca.identity().address {
                self.seeds.push(*seed);
            }
        }
        self.start_trying_seeds();
    }

    pub(crate) fn set_meta(&mut self, now: Duration, meta: MemberMeta) {
        self.advance_to(now);
        self.broadcast_own_record(meta.into());
        self.process_effects();
    }

    /// Leaves the cluster. Returns the addresses of a few members with which to exchange states
    /// once more.
    pub(crate) fn leave(&mut self, now: Duration) -> Vec<SocketAddr> {
        self.advance_to(now);
        if self.has_left {
            return Vec::new();
        }
        self.has_left = true;
        let peers =
            self.choose_members(LEAVE_EXCHANGES, |member| member.state() != foca::State::Down);
        // The new record says that this node has left. It must be gossiped before foca leaves.
        let meta = self.own_meta();
        self.broadcast_own_record(meta);
        let result = self.foca.gossip(&mut self.effects);
        self.log_error(result);
        let result = self.foca.leave_cluster(&mut self.effects);
        self.log_error(result);
        self.process_effects();
        self.publish();
        peers.into_iter().map(|id| id.address).collect()
    }

    /// Marks a member as left. Returns false if there is no other member with this name.
    pub(crate) fn force_leave(&mut self, now: Duration, name: &str) -> bool {
        self.advance_to(now);
        let member = self.foca.iter_membership_state().find(|member| *member.id().name == *name);
        let Some(id) = member.map(|member| member.id().clone()) else { return false };
        if *name == *self.foca.identity().name {
            return false;
        }
        // Of two records with the same generation, the one that says `left` wins.
        let existing = self.records.lock().get(name).cloned();
        let (version, meta) = existing.map_or((0, Arc::default()), |r| (r.version, r.meta));
        let record = GossipRecord {
            name: name.to_owned(),
            generation: id.generation,
            version,
            left: true,
            meta,
        };
        self.broadcast(&Broadcast::Record(record));
        let down = std::iter::once(foca::Member::down(id));
        let is_gossiped = true;
        let result = self.foca.apply_many(down, is_gossiped, &mut self.effects);
        self.log_error(result);
        self.process_effects();
        self.publish();
        true
    }

    /// Whether no other member is known to be alive.
    pub(crate) fn is_alone(&self) -> bool {
        self.foca.num_members() == 0
    }

    /// Updates the time. Every input starts with this.
    fn advance_to(&mut self, now: Duration) {
        self.exact_now = now.max(self.exact_now);
        self.now = milliseconds(self.exact_now);
        self.records.lock().accept_generations_until(self.now);
        if let Some(delay) = self.timers.detect_delay(self.now) {
            tracing::debug!(late_ms = delay, "gossip was not scheduled in time");
            self.health.note_delay(delay);
            // The round trip of the last ping would include this delay.
            self.last_ping = None;
        }
    }

    fn set_timer(&mut self, after: u64, timer: EngineTimer) {
        self.timers.set(self.now, after, timer);
    }

    fn fire(&mut self, timer: EngineTimer) {
        match timer {
            EngineTimer::Protocol(timer) => self.fire_protocol_timer(timer),
            EngineTimer::Suspicion(key) => self.end_suspicion(key),
            EngineTimer::NotifySuspect(key) => self.notify_suspect(key),
            EngineTimer::Exchange => self.exchange_with_random_member(),
            EngineTimer::Reconnect => self.reconnect_to_failed_member(),
            EngineTimer::Seeds => self.try_seed(),
            EngineTimer::Publish => {
                self.has_publish_timer = false;
                self.publish();
            }
            EngineTimer::Reap => {
                self.reap();
                self.set_timer(REAP_INTERVAL_MS, EngineTimer::Reap);
            }
        }
        self.process_effects();
    }

    fn fire_protocol_timer(&mut self, timer: Timer<Id>) {
        let is_probe = matches!(timer, Timer::ProbeRandomMember(_));
        let result = self.foca.handle_timer(timer, &mut self.effects);
        self.log_error(result);
        // Before foca probes the next member, it suspects the previous one if that did not respond.
        let has_failed_probe = self.process_effects();
        if is_probe && !has_failed_probe {
            self.health.note_success();
        }
    }

    fn exchange_with_random_member(&mut self) {
        if self.has_left {
            return;
        }
        let interval = self.tuning.exchange_interval(self.foca.num_members());
        let wait = interval + self.rng.random_range(0..=interval);
        self.set_timer(wait, EngineTimer::Exchange);
        for id in self.choose_members(1, |member| member.state() != foca::State::Down) {
            self.actions.push_back(EngineAction::Exchange { with: id.address });
        }
    }

    /// Tries to exchange states with a failed member. This heals partitions.
    fn reconnect_to_failed_member(&mut self) {
        if self.has_left {
            return;
        }
        let has_recent_failure = self.published.any_failed_within(self.now, RECENT_FAILURE_MS);
        // All members do this, so each can do it less often in a large cluster.
        let size_factor = (self.foca.num_members() as u64 / 16).max(1);
        let age_factor = if has_recent_failure { 1 } else { 10 };
        let wait = self.tuning.reconnect_ms * size_factor * age_factor;
        let jitter = self.rng.random_range(0..=wait / 4);
        self.set_timer(wait + jitter, EngineTimer::Reconnect);
        let records = self.records.clone();
        let has_failed = |member: &foca::Member<Id>| {
            member.state() == foca::State::Down && !records.lock().has_left(member.id())
        };
        for id in self.choose_members(1, has_failed) {
            self.actions.push_back(EngineAction::Exchange { with: id.address });
        }
    }

    /// Starts to try the seeds, from the shortest backoff.
    fn start_trying_seeds(&mut self) {
        self.seed_attempts = 0;
        if !self.has_seed_timer {
            self.has_seed_timer = true;
            self.set_timer(SEED_BACKOFF.first().as_millis() as u64, EngineTimer::Seeds);
        }
    }

    /// Tries a random seed, unless other members are known.
    fn try_seed(&mut self) {
        self.has_seed_timer = false;
        if self.has_left || !self.is_alone() || self.seeds.is_empty() {
            return;
        }
        let index = self.rng.random_range(0..self.seeds.len());
        self.actions.push_back(EngineAction::Exchange { with: self.seeds[index] });
        self.seed_attempts = self.seed_attempts.saturating_add(1);
        let wait = SEED_BACKOFF.delay(self.seed_attempts).as_millis() as u64;
        // From the engine's own generator, which a simulation seeds.
        let jitter = self.rng.random_range(0..=wait / 2);
        self.has_seed_timer = true;
        self.set_timer(wait + jitter, EngineTimer::Seeds);
    }

    /// Chooses up to `count` random other members that match the filter.
    fn choose_members(
        &mut self,
        count: usize,
        filter: impl Fn(&foca::Member<Id>) -> bool,
    ) -> Vec<Id> {
        let me = &self.foca.identity().name;
        let mut candidates: Vec<Id> = self
            .foca
            .iter_membership_state()
            .filter(|member| member.id().name != *me && filter(member))
            .map(|member| member.id().clone())
            .collect();
        let mut chosen = Vec::new();
        while chosen.len() < count && !candidates.is_empty() {
            let index = self.rng.random_range(0..candidates.len());
            chosen.push(candidates.swap_remove(index));
        }
        chosen
    }

    fn own_meta(&self) -> Arc<MemberMeta> {
        let name = &self.foca.identity().name;
        self.records.lock().get(name).map(|record| record.meta.clone()).unwrap_or_default()
    }

    /// Broadcasts a new version of this node's record.
    fn broadcast_own_record(&mut self, meta: Arc<MemberMeta>) {
        let id = self.foca.identity();
        let previous_version = self.records.lock().get(&id.name).map_or(0, |record| record.version);
        let version = previous_version + 1;
        let record = GossipRecord {
            name: id.name.to_string(),
            generation: id.generation,
            version,
            left: self.has_left,
            meta,
        };
        self.records.lock().set_own_record(record.clone());
        self.broadcast(&Broadcast::Record(record));
        self.publish_soon();
    }

    fn broadcast(&mut self, broadcast: &Broadcast) {
        if let Err(error) = self.foca.add_broadcast(&broadcast.encode()) {
            tracing::debug!(%error, "cannot broadcast a gossip record");
        }
    }

    /// Rejoins with a new identity and a generation higher than this, after others have declared
    /// the current identity dead.
    fn rejoin(&mut self, generation: u64) {
        if self.has_left {
            return;
        }
        let identity = self.foca.identity().renewed_after(generation);
        let result = self.foca.change_identity(identity, &mut self.effects);
        self.log_error(result);
        self.after_rejoin();
    }

    /// Announces the new identity, with a new record.
    fn after_rejoin(&mut self) {
        tracing::info!(
            generation = self.foca.identity().generation,
            "declared dead by other members; rejoining"
        );
        let meta = self.own_meta();
        self.broadcast_own_record(meta);
        let result = self.foca.gossip(&mut self.effects);
        self.log_error(result);
    }

    /// Turns foca's effects into actions and timers, until there are none left. Returns whether a
    /// probe failed.
    fn process_effects(&mut self) -> bool {
        let mut has_failed_probe = false;
        loop {
            let requested = self.records.lock().take_rejoin();
            // This node may have exceeded the generation already, by another rejoin.
            let current = self.foca.identity().generation;
            if let Some(generation) = requested.filter(|generation| *generation >= current) {
                self.rejoin(generation);
            }
            if self.effects.backlog() == 0 {
                break;
            }
            while let Some((to, data)) = self.effects.to_send() {
                let data = self.prepare_outgoing(data);
                self.actions.push_back(EngineAction::Send { to: to.address, data });
            }
            while let Some((after, timer)) = self.effects.to_schedule() {
                has_failed_probe |= self.schedule(after, timer);
            }
            let mut is_notified = false;
            while let Some(notification) = self.effects.to_notify() {
                self.handle_notification(&notification);
                is_notified = true;
            }
            // Once for all: publishing visits every member, and a merge may add thousands.
            if is_notified {
                self.publish();
            }
        }
        self.resume_rounds();
        has_failed_probe
    }

    /// Sets a timer for foca. Returns whether it is a suspicion timeout, which means that a probe
    /// has failed.
    fn schedule(&mut self, after: Duration, timer: Timer<Id>) -> bool {
        let after = milliseconds(after);
        match timer {
            Timer::ChangeSuspectToDown { .. } => {
                self.check_isolation();
                self.suspect(after, timer);
                return true;
            }
            // If this node itself is slow, it probes less often, and waits longer for acks.
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                let after = self.health.scale(after);
                self.set_timer(after, EngineTimer::Protocol(timer));
            }
            Timer::PeriodicGossip(_) => self.next_round = Some((self.now + after, timer)),
            other => self.set_timer(after, EngineTimer::Protocol(other)),
        }
        false
    }

    /// After a failed probe: if no member has sent a message for two probe intervals, the fault may
    /// be local. With a single other member, its own failure explains the silence.
    fn check_isolation(&mut self) {
        let is_isolated = self.now.saturating_sub(self.last_received_at) > 2 * self.tuning.probe_ms;
        let has_several_peers = self.foca.num_members() > 1;
        if is_isolated && has_several_peers {
            self.health.note_isolation();
        }
    }

    fn handle_notification(&mut self, notification: &OwnedNotification<Id>) {
        match notification {
            // foca has already changed the identity.
            OwnedNotification::Rejoin(_) => self.after_rejoin(),
            // No other member is alive.
            OwnedNotification::Idle => self.start_trying_seeds(),
            _ => {}
        }
        self.update_config();
    }

    /// Adapts foca's configuration to the size of the cluster.
    fn update_config(&mut self) {
        let members = self.foca.num_members() + 1;
        if members != self.configured_size {
            self.configured_size = members;
            let result = self.foca.set_config(self.tuning.foca_config(members));
            self.log_error(result);
        }
    }

    /// Publishes the members after [`PUBLISH_MS`] if they have changed.
    fn publish_soon(&mut self) {
        if !self.has_publish_timer && self.has_news() {
            self.has_publish_timer = true;
            self.set_timer(PUBLISH_MS, EngineTimer::Publish);
        }
    }

    fn log_error(&self, result: Result<(), foca::Error>) {
        if let Err(error) = result {
            tracing::debug!(%error, "gossip protocol error");
        }
    }
}

/// The whole milliseconds of a time, with a limit that leaves room for additions.
fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX / 4)
}

#[cfg(test)]
mod tests;
