//! The search for a way to a node without NAT, while its direct path is down: a handshake at each
//! of its addresses, and soon a relay.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long each endpoint has for its handshake.
pub(super) const ATTEMPT: Duration = Duration::from_secs(1);
/// The pause after the last endpoint, at which WireGuard goes on trying.
const PAUSE: Duration = Duration::from_secs(60);
/// After this time, a relay carries the traffic while the search goes on.
const RELAY_DELAY: Duration = Duration::from_millis(2_500);

pub(super) struct Search {
    began: Instant,
    next_attempt: Instant,
    /// The index of the next endpoint.
    position: usize,
}

impl Search {
    pub(super) fn new(now: Instant, is_quick_end: bool) -> Self {
        // Handshakes that cross each other both fail.
        let next_attempt = if is_quick_end { now } else { now + ATTEMPT / 2 };
        Self { began: now, next_attempt, position: 0 }
    }

    /// The endpoint at which to begin a handshake now, if any.
    pub(super) fn attempt(&mut self, now: Instant, endpoints: &[SocketAddr]) -> Option<SocketAddr> {
        if now < self.next_attempt {
            return None;
        }

        let endpoint = endpoints.get(self.position).or(endpoints.last()).copied();
        (self.position, self.next_attempt) = match self.position + 1 {
            next if next < endpoints.len() => (next, now + ATTEMPT),
            _ => (0, now + PAUSE),
        };
        endpoint
    }

    pub(super) fn needs_relay(&self, now: Instant) -> bool {
        now >= self.began + RELAY_DELAY
    }

    /// Does not count a time in which the daemon has stalled.
    pub(super) fn excuse(&mut self, delay: Duration) {
        self.began += delay;
    }
}
