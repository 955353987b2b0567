//! What the device's count of received bytes says about a peer. Unlike echoes, it does not depend
//! on the hosts' firewalls.

use std::time::{Duration, Instant};

/// A peer without a session begins a handshake every 5 s. One of them may get lost.
const SILENCE_MAX: Duration = Duration::from_secs(11);
/// The size of a handshake's first message.
pub(super) const INITIATION_BYTES: u64 = 148;

/// What has arrived between two readings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    Nothing,
    Packets,
    /// The first packets of a new session, whose handshake has needed both directions.
    Session,
}

/// When a peer was last in contact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// The time of its last answer to an echo.
    pub answered: Option<Instant>,
    /// Its last packet of any kind has arrived after this time.
    pub heard: Option<Instant>,
}

pub(super) struct Reception {
    since: Instant,
    /// The time and the count of the last reading.
    reading: Option<(Instant, u64)>,
    /// The last packet has arrived after this time.
    heard: Option<Instant>,
    awaits_session: bool,
}

impl Reception {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, reading: None, heard: None, awaits_session: false }
    }

    /// The device gets the peer anew, without a session.
    pub(super) fn reset(&mut self, now: Instant) {
        (self.reading, self.awaits_session) = (Some((now, 0)), true);
    }

    pub(super) fn read(&mut self, now: Instant, bytes: u64) -> Arrival {
        let last = self.reading.replace((now, bytes));
        let Some((read_at, _)) = last.filter(|(_, before)| bytes > *before) else {
            return Arrival::Nothing;
        };
        self.heard = Some(read_at);

        // A peer that hears nothing can send only initiations. The time of the last handshake would
        // not do: in user space, an initiation alone sets it.
        if self.awaits_session && !bytes.is_multiple_of(INITIATION_BYTES) {
            self.awaits_session = false;
            return Arrival::Session;
        }
        Arrival::Packets
    }

    pub(super) fn heard(&self) -> Option<Instant> {
        self.heard
    }

    pub(super) fn has_session(&self) -> bool {
        !self.awaits_session
    }

    /// `None` while it is too early to say no.
    pub(super) fn hears_peer(&self, now: Instant) -> Option<bool> {
        let is_recent = now < self.heard.unwrap_or(self.since) + SILENCE_MAX;
        (self.heard.is_some() || !is_recent).then_some(is_recent)
    }
}
