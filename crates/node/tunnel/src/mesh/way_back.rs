//! Brings a pair back from another address, which may be slower or metered, to the recorded one.
//! WireGuard has one endpoint for each peer, so a failed attempt stalls the pair for a second.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::search::ATTEMPT;

const FIRST_PAUSE: Duration = Duration::from_secs(120);
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3_600);

pub(super) struct WayBack {
    due: Instant,
    pause: Duration,
    /// During an attempt, the endpoint that has worked.
    fallback: Option<SocketAddr>,
}

impl WayBack {
    pub(super) fn new(now: Instant, is_quick_end: bool) -> Self {
        let pause = if is_quick_end { FIRST_PAUSE } else { FIRST_PAUSE * 2 };
        Self { due: now + pause, pause, fallback: None }
    }

    /// Whether the pair has stayed at the recorded endpoint until the end of a pause.
    pub(super) fn is_over(&self, now: Instant, is_at_recorded: bool) -> bool {
        now >= self.due && self.fallback.is_none() && is_at_recorded
    }

    /// The endpoint at which to begin a handshake now, if any.
    pub(super) fn attempt(
        &mut self,
        now: Instant,
        present: SocketAddr,
        recorded: SocketAddr,
        has_session: bool,
    ) -> Option<SocketAddr> {
        if now < self.due {
            return None;
        }

        if let Some(fallback) = self.fallback.take() {
            self.pause = (self.pause * PAUSE_FACTOR).min(PAUSE_MAX);
            self.due = now + self.pause;
            return (!has_session).then_some(fallback);
        }
        (self.due, self.fallback) = (now + ATTEMPT, Some(present));
        Some(recorded)
    }
}
