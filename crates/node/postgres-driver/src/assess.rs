//! Turns a series of facts into what the protocol wants to know. Forgetting the series, as in a
//! restart of the daemon, only causes a delay.

use std::time::{Duration, Instant};

use pontoon_failover::Sender;

use crate::facts::{ReadOnly, SenderFacts, Writable};
use crate::wal;

/// How long a link's standby may take to connect for the first time, and to connect again.
const FIRST_CONNECTION: Duration = Duration::from_secs(5);
const RECONNECTION: Duration = Duration::from_secs(1);
/// A standby replies every second. A frozen sender doesn't notice its own timeout.
const SENDER_SILENCE: Duration = Duration::from_secs(3);
/// The backlog with which commits start to wait for the standby.
const CAUGHT_UP_BYTES: u64 = 16 << 20;
/// Longer than two of the startup process's attempts to read more WAL.
const REPLAY_SETTLES: Duration = Duration::from_millis(500);
/// How long a primary may make no progress.
const STALL: Duration = Duration::from_secs(30);
/// How often a standby that gets no WAL asks whether its primary would send some.
const ASKING_INTERVAL: Duration = Duration::from_secs(1);
/// After this many answers of yes in a row, the primary doesn't have the WAL.
const FUTILE_OFFERS: u32 = 4;
/// How long the warning stays after another role has connected with the standby's application name.
const INTRUDER_WARNING: Duration = Duration::from_secs(3600);

/// How long a value has stayed the same.
#[derive(Debug)]
struct Steady<T>(Option<(T, Instant)>);

impl<T> Default for Steady<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: PartialEq> Steady<T> {
    /// `None` ends the series.
    fn see(&mut self, value: Option<T>, now: Instant) -> Duration {
        if self.0.as_ref().map(|(known, _)| known) != value.as_ref() {
            self.0 = value.map(|value| (value, now));
        }
        self.age(now)
    }

    fn age(&self, now: Instant) -> Duration {
        self.0.as_ref().map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(*since))
    }
}

/// What is remembered about one run.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    run: u64,
    link: LinkMemory,
    /// The newest end of a record that is known to be flushed, and the next one to wait for.
    flushed_end: u64,
    pending_end: u64,
    /// The positions of a read-only server, and those at which it had nothing left to replay.
    positions: Steady<(Option<u64>, u64)>,
    drained_at: Option<(Option<u64>, u64)>,
    idle_replay: Steady<()>,
    /// The end of the WAL by `pg_waldump`, and whether no more can have arrived since.
    pub(crate) dumped_end: Option<(u64, bool)>,
    /// The flush position, while the server can't move it or can't start sessions.
    stuck: Steady<u64>,
    silence: Steady<()>,
    /// The slots of earlier links aren't needed any more.
    pub(crate) oldest_needed_link: u64,
    /// The last such role, and when it was seen.
    intruder: Option<(String, Instant)>,
}

#[derive(Debug, Default)]
struct LinkMemory {
    link: u64,
    has_connected: bool,
    /// Another role may have acknowledged commits that the standby lacks, so the link's mark proves
    /// nothing. The link counts as lost, and the next one gets a new mark.
    had_intruder: bool,
    reply: Steady<Option<String>>,
    absence: Steady<()>,
    asked_at: Option<Instant>,
    futile_offers: u32,
}

/// What follows from the facts of a writable server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Primary {
    pub(crate) position: u64,
    pub(crate) sender: Option<Sender>,
    pub(crate) is_standby_overdue: bool,
    pub(crate) lag_bytes: Option<u64>,
}

impl Memory {
    /// Forgets what was about another run or link.
    pub(crate) fn of(&mut self, run: u64, link: u64) -> &mut Self {
        if self.run != run {
            *self = Self { run, ..Self::default() };
        }
        if self.link.link != link {
            self.link = LinkMemory { link, ..LinkMemory::default() };
        }
        self
    }

    pub(crate) fn primary(&mut self, facts: &Writable, is_frozen: bool, now: Instant) -> Primary {
        self.stuck.see((is_frozen || facts.waits_for_disk).then_some(facts.flushed), now);

        // Without fsync, the primary's positions promise nothing, so its standby is never confirmed.
        let sender = facts.sender.as_ref().filter(|_| facts.has_fsync);
        let silence = self.link.reply.see(sender.map(|sender| sender.reply_time.clone()), now);
        let sender = sender.filter(|_| silence < SENDER_SILENCE);
        self.link.has_connected |= sender.is_some();
        let absence = self.link.absence.see(sender.is_none().then_some(()), now);
        let patience = if self.link.has_connected { RECONNECTION } else { FIRST_CONNECTION };

        if let Some(role) = &facts.intruder {
            self.link.had_intruder = true;
            self.intruder = Some((role.clone(), now));
        }

        let is_caught_up = |sender: &SenderFacts| {
            sender.is_streaming && facts.flushed.saturating_sub(sender.flushed) <= CAUGHT_UP_BYTES
        };
        Primary {
            position: self.flushed_end(facts),
            sender: sender
                .map(|it| Sender { replayed: it.replayed, is_caught_up: is_caught_up(it) }),
            is_standby_overdue: absence >= patience || self.link.had_intruder,
            lag_bytes: sender.map(|sender| facts.flushed.saturating_sub(sender.replayed)),
        }
    }

    pub(crate) fn recent_intruder(&self, now: Instant) -> Option<String> {
        let (role, seen) = self.intruder.as_ref()?;
        (now.saturating_duration_since(*seen) < INTRUDER_WARNING).then(|| role.clone())
    }

    /// The flush position itself can be inside a record.
    fn flushed_end(&mut self, facts: &Writable) -> u64 {
        let inserted = wal::end_before(facts.inserted, facts.segment_bytes);
        let ends = [self.pending_end, inserted, facts.promoted_at.unwrap_or(0)];
        let flushed = ends.into_iter().filter(|&end| end <= facts.flushed);
        self.flushed_end = flushed.fold(self.flushed_end, u64::max);
        if self.pending_end <= self.flushed_end {
            self.pending_end = inserted;
        }
        self.flushed_end
    }

    /// Whether a read-only server has replayed all that it has. The startup process also waits
    /// before it reads what an ending receiver has written. That may be half of a record.
    pub(crate) fn is_drained(&mut self, facts: &ReadOnly, now: Instant) -> bool {
        let positions = (facts.received, facts.replayed);
        let has_settled = self.positions.see(Some(positions), now) >= REPLAY_SETTLES;
        let has_all = facts.received.is_none_or(|received| facts.replayed >= received);
        if facts.waits_for_wal && (has_all || has_settled) {
            self.drained_at = Some(positions);
        }
        self.drained_at == Some(positions)
    }

    /// Whether a server that refuses connections has finished its replay, and so will go on refusing.
    pub(crate) fn waits_without_sql(&mut self, is_replay_idle: bool, now: Instant) -> bool {
        let idle = self.idle_replay.see(is_replay_idle.then_some(()), now);
        self.dumped_end.is_some() || idle >= REPLAY_SETTLES
    }

    /// Whether it's time to ask the primary, for a standby that has a link to follow.
    pub(crate) fn should_ask(&mut self, is_streaming: bool, now: Instant) -> bool {
        if is_streaming {
            self.link.futile_offers = 0;
            self.link.asked_at = None;
            return false;
        }
        let asked_at = *self.link.asked_at.get_or_insert(now);
        !self.lacks_wal() && now.saturating_duration_since(asked_at) >= ASKING_INTERVAL
    }

    /// Notes whether the primary has accepted the login, and has the link's slot free.
    pub(crate) fn note_answer(&mut self, is_offer: bool, now: Instant) {
        self.link.asked_at = Some(now);
        self.link.futile_offers = if is_offer { self.link.futile_offers + 1 } else { 0 };
    }

    pub(crate) fn lacks_wal(&self) -> bool {
        self.link.futile_offers >= FUTILE_OFFERS
    }

    /// Notes whether an observation has timed out. Any other result shows that the server reacts.
    pub(crate) fn note_silence(&mut self, is_silent: bool, now: Instant) {
        self.silence.see(is_silent.then_some(()), now);
    }

    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.silence.age(now).max(self.stuck.age(now)) >= STALL
    }
}

#[cfg(test)]
mod tests;
