//! Whether pods' packets reach a peer without VXLAN.
//!
//! A filter between the nodes then sees the pods' own protocols and ports. It may admit ICMP and
//! nothing else, or drop a connection whose beginning it has not seen. So a route must pass probes
//! of all [kinds](Kind).

use std::time::{Duration, Instant};

use crate::packet::Kind;

/// How often a route in use gets all kinds of probes. In between, it gets small echoes.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A check fails after this many batches.
const BATCHES_MAX: u32 = 5;
/// The pause after a failure doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(600);

pub(crate) struct Direct {
    /// Since when the route is in use.
    since: Option<Instant>,
    /// The probes of the present check that lack an answer.
    open: Vec<Kind>,
    batches: u32,
    full_check_at: Instant,
    pause: Duration,
}

impl Direct {
    pub(crate) fn new(now: Instant, is_in_use: bool) -> Self {
        let since = is_in_use.then_some(now);
        Self { since, open: Vec::new(), batches: 0, full_check_at: now, pause: PAUSE_MIN }
    }

    /// Begins the check that is due, if any.
    pub(crate) fn visit(&mut self, now: Instant, mtu: u32) {
        if self.wants_retry() {
            return;
        }

        self.batches = 0;
        if now >= self.full_check_at {
            self.full_check_at = now + FULL_CHECK_INTERVAL;
            self.open = vec![Kind::Echo(mtu), Kind::Syn, Kind::Ack, Kind::Datagram];
        } else if self.is_in_use() {
            self.open = vec![Kind::SMALL_ECHO];
        }
    }

    /// The probes to send now.
    pub(crate) fn next_batch(&mut self, now: Instant) -> &[Kind] {
        if self.wants_retry() {
            self.batches += 1;
            if self.batches > BATCHES_MAX {
                self.fail(now);
            }
        }
        &self.open
    }

    fn fail(&mut self, now: Instant) {
        // Only a route that has lasted gets a fresh start, so that one which flaps is seldom used.
        if self.since.take().is_some_and(|since| now >= since + PAUSE_MAX) {
            self.pause = PAUSE_MIN;
        }

        self.open.clear();
        self.full_check_at = now + self.pause;
        self.pause = PAUSE_MAX.min(self.pause * 2);
    }

    pub(crate) fn answered(&mut self, now: Instant, kind: Kind) {
        if self.open == [kind] {
            self.since.get_or_insert(now);
        }
        self.open.retain(|open| *open != kind);
    }

    pub(crate) fn wants_retry(&self) -> bool {
        !self.open.is_empty()
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.since.is_some()
    }
}
