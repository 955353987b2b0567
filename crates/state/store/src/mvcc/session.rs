//! Client sessions, which make commands idempotent: a command that is logged twice is applied once.
//!
//! A client numbers its commands, and with each it sends the lowest number that it still waits for.
//! Outcomes from there on are remembered, so the table holds only what is in flight. Of a large
//! response only the fact that there was one is remembered, since it would take space in memory and
//! snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{CommandOutcome, Proposal};
use crate::error::WriteError;

/// Most sessions. Each time a member starts it is a new client, so 256 are many restarts. The least
/// recently used session is evicted.
const MAX_SESSIONS: usize = 256;

/// The largest encoded outcome that is remembered.
const MAX_OUTCOME_BYTES: usize = 4 << 10;

/// Most outcomes in one image, which bounds it to 4 MiB.
const MAX_IMAGE_OUTCOMES: usize = 1024;

/// The sessions of all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    /// By client id.
    clients: BTreeMap<u64, ClientSession>,
    /// Counts commands, for the LRU eviction.
    clock: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ClientSession {
    /// The lowest sequence number that the client still waits for.
    floor: u64,
    /// The clock at the last command.
    used: u64,
    /// Outcomes of applied commands, by sequence number.
    done: BTreeMap<u64, Arc<CommandOutcome>>,
}

/// A part of a session, as snapshots store it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionImage {
    client: u64,
    floor: u64,
    used: u64,
    done: Vec<(u64, Arc<CommandOutcome>)>,
}

/// The status of a command before it is applied.
pub(super) enum CommandStatus {
    /// New: apply it.
    New,
    /// A duplicate: it was applied with this outcome.
    Done(Arc<CommandOutcome>),
    /// The client does not wait for it any more. It may have been applied before, so it must not be
    /// applied again.
    Stale,
}

impl Sessions {
    /// Checks whether a command was applied before.
    pub(super) fn look_up(&mut self, proposal: &Proposal) -> CommandStatus {
        self.clock += 1;
        if !self.clients.contains_key(&proposal.client) {
            self.evict_if_full();
        }
        let session = self.clients.entry(proposal.client).or_default();
        session.used = self.clock;
        if proposal.floor > session.floor {
            session.floor = proposal.floor;
            session.done = session.done.split_off(&proposal.floor);
        }
        if proposal.seq < session.floor {
            return CommandStatus::Stale;
        }
        match session.done.get(&proposal.seq) {
            Some(outcome) => CommandStatus::Done(Arc::clone(outcome)),
            None => CommandStatus::New,
        }
    }

    /// Remembers the outcome of an applied command.
    pub(super) fn record(&mut self, proposal: &Proposal, outcome: Arc<CommandOutcome>) {
        if let Some(session) = self.clients.get_mut(&proposal.client) {
            session.done.insert(proposal.seq, without_large_parts(outcome));
        }
    }

    /// A copy without the clients; see [`Sessions::images`].
    pub(super) fn head(&self) -> Sessions {
        Sessions { clients: BTreeMap::new(), clock: self.clock }
    }

    /// All clients, in images of a bounded size.
    pub(super) fn images(&self) -> impl Iterator<Item = SessionImage> {
        self.clients.iter().flat_map(|(client, session)| {
            let mut done = session.done.iter();
            let mut images = session.done.len().div_ceil(MAX_IMAGE_OUTCOMES).max(1);
            std::iter::from_fn(move || {
                images = images.checked_sub(1)?;
                let done = done.by_ref().take(MAX_IMAGE_OUTCOMES);
                Some(SessionImage {
                    client: *client,
                    floor: session.floor,
                    used: session.used,
                    done: done.map(|(seq, outcome)| (*seq, Arc::clone(outcome))).collect(),
                })
            })
        })
    }

    /// Adds a part of a session from a snapshot.
    pub(super) fn add(&mut self, image: SessionImage) {
        let session = self.clients.entry(image.client).or_default();
        (session.floor, session.used) = (image.floor, image.used);
        session.done.extend(image.done);
    }

    /// Evicts the least recently used session if there is no space for another one.
    fn evict_if_full(&mut self) {
        if self.clients.len() < MAX_SESSIONS {
            return;
        }
        let oldest = self.clients.iter().min_by_key(|(_, session)| session.used);
        if let Some(id) = oldest.map(|(id, _)| *id) {
            self.clients.remove(&id);
        }
    }
}

/// The outcome to remember, which a retry gets. It must depend only on the original outcome, to be
/// the same on every member.
fn without_large_parts(outcome: Arc<CommandOutcome>) -> Arc<CommandOutcome> {
    let bytes = postcard::serialized_size(&*outcome).unwrap_or(usize::MAX);
    if bytes <= MAX_OUTCOME_BYTES {
        return outcome;
    }
    let shorten =
        |key: &Bytes| Bytes::copy_from_slice(&key[..key.len().min(MAX_OUTCOME_BYTES / 2)]);
    Arc::new(Err(match &*outcome {
        Ok(_) => WriteError::ResponseLost,
        // Errors are remembered. Only a key in them can be large, so it is shortened.
        Err(WriteError::DuplicateKey { key }) => WriteError::DuplicateKey { key: shorten(key) },
        Err(WriteError::KeyNotFound { key }) => WriteError::KeyNotFound { key: shorten(key) },
        Err(error) => error.clone(),
    }))
}
