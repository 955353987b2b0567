//! Suspicions, and how long each suspect has to refute them. A test connection over TCP shows
//! whether the suspect is dead or only slow. If its kernel accepts the connection, the process
//! exists and gets more time; if it refuses, there is no process, and the timeout is shortened.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use foca::{Codec, Header, Message, PostcardCodec, Timer};

use super::{EngineAction, EngineTimer, GossipEngine};
use crate::identity::Id;
use crate::tuning::MAX_EXTENSIONS;

/// A suspicion against one identity of a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SuspicionKey {
    pub(crate) id: Id,
    pub(crate) incarnation: u16,
}

/// The result of a test connection to a suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectResult {
    /// Accepted: the process exists.
    Accepted,
    /// Refused: there is no such process.
    Refused,
    /// No response.
    NoAnswer,
}

/// The state of a suspicion.
pub(super) struct Suspicion {
    /// foca's timer, which declares the suspect dead. It is held back until the suspicion ends.
    timer: Timer<Id>,
    /// The end of the suspicion on the active clock. Timers that fire earlier are ignored.
    deadline: u64,
    /// The time to refute, in milliseconds. Each extension adds it again.
    timeout: u64,
    /// The result of the last test connection; `None` while there is none. A message from the
    /// suspect counts as an accepted connection.
    connect_result: Option<ConnectResult>,
    /// How often the suspicion was extended.
    extensions: u8,
}

impl GossipEngine {
    /// A probe failed: starts a suspicion, or continues the existing one.
    pub(super) fn suspect(&mut self, timeout: u64, timer: Timer<Id>) {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer else { return };
        let key = SuspicionKey { id: member_id.clone(), incarnation: *incarnation };
        if let Some(existing) = self.suspicions.get_mut(&key) {
            existing.timer = timer;
            return;
        }
        let timeout = self.health.scale(timeout);
        let deadline = self.timers.active_time(self.now) + timeout;
        let suspicion = Suspicion { timer, deadline, timeout, connect_result: None, extensions: 0 };
        self.suspicions.insert(key.clone(), suspicion);
        self.set_timer(timeout, EngineTimer::Suspicion(key.clone()));
        self.actions.push_back(EngineAction::TestConnection { suspect: key.clone() });
        self.notify_suspect(key);
        self.publish_soon();
    }

    /// Tells the suspect that it is suspected, and repeats this until the suspicion ends. Gossip
    /// alone may not reach it in time to refute.
    pub(super) fn notify_suspect(&mut self, key: SuspicionKey) {
        if !self.is_suspect(&key) {
            // It has refuted the suspicion, for example.
            self.suspicions.remove(&key);
        }
        if !self.suspicions.contains_key(&key) {
            return;
        }
        match self.suspect_message(&key) {
            Ok(data) => self.actions.push_back(EngineAction::Send { to: key.id.address, data }),
            Err(error) => tracing::debug!(%error, "cannot encode a message to a suspect"),
        }
        self.set_timer(self.tuning.probe_ms, EngineTimer::NotifySuspect(key));
    }

    fn is_suspect(&self, key: &SuspicionKey) -> bool {
        self.foca.iter_membership_state().any(|member| {
            *member.id() == key.id
                && member.state() == foca::State::Suspect
                && member.incarnation() == key.incarnation
        })
    }

    /// A gossip message with a single update, which says that its receiver is suspected.
    fn suspect_message(
        &self,
        key: &SuspicionKey,
    ) -> Result<bytes::Bytes, <PostcardCodec as Codec<Id>>::Error> {
        let header = Header {
            src: self.foca.identity().clone(),
            // The lowest incarnation is always valid. It says nothing about this node except that
            // it is alive.
            src_incarnation: 0,
            dst: key.id.clone(),
            message: Message::Gossip,
        };
        let update = foca::Member::new(key.id.clone(), key.incarnation, foca::State::Suspect);
        let mut out = BytesMut::with_capacity(crate::tuning::MAX_MESSAGE);
        PostcardCodec.encode_header(&header, &mut out)?;
        let number_of_updates = 1;
        out.put_u16(number_of_updates);
        PostcardCodec.encode_member(&update, &mut out)?;
        Ok(out.freeze())
    }

    /// Notes that a message from this member was received. A suspect is then alive, even if it has
    /// not refuted the suspicion yet.
    pub(super) fn note_alive(&mut self, from: &Id) {
        for (key, suspicion) in &mut self.suspicions {
            if key.id == *from {
                suspicion.connect_result = Some(ConnectResult::Accepted);
            }
        }
    }

    /// Handles the result of an [`EngineAction::TestConnection`].
    pub(crate) fn handle_connect_result(
        &mut self,
        now: Duration,
        key: &SuspicionKey,
        connect_result: ConnectResult,
    ) {
        self.advance_to(now);
        let active_now = self.timers.active_time(self.now);
        let Some(suspicion) = self.suspicions.get_mut(key) else { return };
        // A message that was received in the meantime counts more than a connection without a
        // response.
        if connect_result != ConnectResult::NoAnswer || suspicion.connect_result.is_none() {
            suspicion.connect_result = Some(connect_result);
        }
        let refused_timeout = self.tuning.refused_timeout_ms;
        if connect_result == ConnectResult::Refused
            && active_now + refused_timeout < suspicion.deadline
        {
            suspicion.deadline = active_now + refused_timeout;
            self.set_timer(refused_timeout, EngineTimer::Suspicion(key.clone()));
        }
    }

    /// Declares the suspect dead, or extends the suspicion if its process exists.
    pub(super) fn end_suspicion(&mut self, key: SuspicionKey) {
        let active_now = self.timers.active_time(self.now);
        if self.suspicions.get(&key).is_none_or(|suspicion| active_now < suspicion.deadline) {
            return;
        }
        let Some(mut suspicion) = self.suspicions.remove(&key) else { return };
        if !self.is_suspect(&key) {
            return;
        }
        if suspicion.connect_result == Some(ConnectResult::Accepted)
            && suspicion.extensions < MAX_EXTENSIONS
        {
            tracing::debug!(member = %key.id.name, "a suspect accepts connections; extending the suspicion");
            suspicion.extensions += 1;
            suspicion.connect_result = None;
            suspicion.deadline = active_now + suspicion.timeout;
            self.set_timer(suspicion.timeout, EngineTimer::Suspicion(key.clone()));
            self.suspicions.insert(key.clone(), suspicion);
            self.actions.push_back(EngineAction::TestConnection { suspect: key });
            return;
        }
        let result = self.foca.handle_timer(suspicion.timer, &mut self.effects);
        self.log_error(result);
    }
}
