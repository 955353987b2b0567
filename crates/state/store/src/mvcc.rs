//! The replicated state, in memory and multi-versioned (MVCC): every key has its versions since the
//! last compaction.
//!
//! It is deterministic: nothing here reads a clock, a file or the network, so the same commands in
//! the same order give the same state on every member.

mod apply;
mod budget;
mod check;
mod cost;
mod dump;
mod growth;
mod history;
mod packed;
mod read;
mod replace;
mod session;
mod versions;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

pub use budget::RESPONSE_MAX;
pub(crate) use check::validate;
pub(crate) use dump::{Dump, DumpHead, HistoryImage, KeyImage, StateBuilder};
pub(crate) use growth::Growth;
pub(crate) use history::RevisionChanges;
pub(crate) use session::SessionImage;

use crate::lease::Lease;
use crate::member::MemberId;
use crate::protocol::FIRST_PROTOCOL;
use budget::ResponseBudget;
use packed::KeyBytes;
use session::Sessions;
use versions::KeyVersions;

/// The number of states created in this process; see [`ReplicatedState::instance`].
static INSTANCES: AtomicU64 = AtomicU64::new(0);

/// The replicated state.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    keys: BTreeMap<KeyBytes, KeyVersions>,
    /// Number of existing keys; `keys` also holds deleted ones until they are compacted.
    live: u64,
    /// Approximate size of the existing keys and their current versions.
    live_bytes: u64,
    /// The newest revision.
    revision: u64,
    /// The oldest readable revision.
    compact_revision: u64,
    /// The changes of every revision from `compact_revision` on, without a gap, and compacted ones
    /// that were not removed yet.
    history: VecDeque<RevisionChanges>,
    /// Approximate size of `history`.
    history_bytes: u64,
    /// The keys with replaced versions, each with the revision that replaced one, in order of
    /// revision.
    superseded: VecDeque<(u64, KeyBytes)>,
    leases: BTreeMap<i64, LeaseState>,
    /// The client sessions, which make commands idempotent.
    sessions: Sessions,
    /// The ids of removed members, which are never reused. They take a few bytes per membership
    /// change.
    former_members: BTreeSet<MemberId>,
    /// The protocol version that the members have agreed on.
    protocol: u32,
    /// Each dump in progress has a clone. While there are any, no version is removed.
    pins: VersionPin,
    /// Distinguishes this state from one that replaced it. Not replicated.
    instance: u64,
}

/// See [`ReplicatedState::pin`].
#[derive(Clone, Debug, Default)]
pub(crate) struct VersionPin(Arc<()>);

/// A lease and the keys that are attached to it.
#[derive(Clone, Debug, Default)]
struct LeaseState {
    ttl: i64,
    keys: BTreeSet<KeyBytes>,
}

/// A lease that a command granted or revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseChange {
    Granted(Lease),
    Revoked(i64),
}

/// What applying the commands of one log entry has changed, for watchers and lease timers.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The changes of each new revision.
    pub(crate) changes: Vec<RevisionChanges>,
    pub(crate) leases: Vec<LeaseChange>,
    /// The remaining budget for responses.
    budget: ResponseBudget,
}

/// Removed parts of the history. They may be large, so drop this after the state is unlocked.
#[derive(Debug)]
pub(crate) struct Garbage {
    /// There may be more to remove.
    pub(crate) more: bool,
    _history: Vec<RevisionChanges>,
}

impl Default for ReplicatedState {
    fn default() -> ReplicatedState {
        ReplicatedState {
            keys: BTreeMap::new(),
            live: 0,
            live_bytes: 0,
            revision: 1,
            compact_revision: 0,
            history: VecDeque::new(),
            history_bytes: 0,
            superseded: VecDeque::new(),
            leases: BTreeMap::new(),
            sessions: Sessions::default(),
            former_members: BTreeSet::new(),
            protocol: FIRST_PROTOCOL,
            pins: VersionPin::default(),
            instance: INSTANCES.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl ReplicatedState {
    /// The newest revision; 1 before the first write.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The oldest readable revision; 0 if nothing was compacted.
    pub(crate) fn compact_revision(&self) -> u64 {
        self.compact_revision
    }

    /// The number of existing keys.
    pub(crate) fn live_keys(&self) -> u64 {
        self.live
    }

    /// Approximate size of the existing keys, without history.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Records the ids of removed members.
    pub(crate) fn add_former_members(&mut self, members: impl IntoIterator<Item = MemberId>) {
        self.former_members.extend(members);
    }

    /// Whether this id belongs to a removed member.
    pub(crate) fn is_former(&self, member: MemberId) -> bool {
        self.former_members.contains(&member)
    }

    /// The protocol version that the members have agreed on.
    pub(crate) fn protocol(&self) -> u32 {
        self.protocol
    }

    /// The number of leases.
    pub(crate) fn lease_count(&self) -> u64 {
        self.leases.len() as u64
    }

    /// The leases, ordered by id.
    pub(crate) fn leases(&self) -> Vec<Lease> {
        self.leases.iter().map(|(id, lease)| Lease { id: *id, ttl: lease.ttl }).collect()
    }

    /// A lease with its keys.
    pub(crate) fn lease(&self, id: i64) -> Option<(Lease, Vec<Bytes>)> {
        let lease = self.leases.get(&id)?;
        Some((
            Lease { id, ttl: lease.ttl },
            lease.keys.iter().map(|key| Bytes::copy_from_slice(key)).collect(),
        ))
    }

    /// The changes from `revision` on; `None` if some of them are compacted.
    pub(crate) fn history_from(
        &self,
        revision: u64,
    ) -> Option<impl Iterator<Item = &RevisionChanges>> {
        if revision < self.compact_revision {
            return None;
        }
        let first = self.history.front().map_or(self.revision + 1, |batch| batch.revision);
        let skip = usize::try_from(revision.saturating_sub(first)).unwrap_or(usize::MAX);
        Some(self.history.range(skip.min(self.history.len())..))
    }

    /// The oldest revision such that the history from there has at most `bytes` bytes; 0 if all of
    /// it fits.
    pub(crate) fn history_within(&self, bytes: u64) -> u64 {
        let mut excess = self.history_bytes.saturating_sub(bytes);
        let mut batches = self.history.iter();
        let mut oldest = 0;
        while excess > 0 {
            let Some(batch) = batches.next() else { break };
            excess = excess.saturating_sub(batch.weight() as u64);
            oldest = batch.revision + 1;
        }
        oldest.min(self.revision)
    }

    /// Approximate size of the history.
    pub(crate) fn history_bytes(&self) -> u64 {
        self.history_bytes
    }

    /// Appends the changes of a revision to the history.
    fn push_history(&mut self, changes: RevisionChanges) {
        self.history_bytes += changes.weight() as u64;
        self.history.push_back(changes);
    }

    /// Prevents the removal of old versions until the pin is dropped, which needs no lock.
    pub(crate) fn pin(&self) -> VersionPin {
        self.pins.clone()
    }

    /// Prepares a restored copy, which may lack the latest writes. Skips `gap` revisions, so that
    /// no revision that a client has seen is used again, and drops the history.
    pub(crate) fn skip_revisions(&mut self, gap: u64) {
        self.revision += gap;
        self.compact_revision = self.revision;
        self.history.clear();
        self.history_bytes = 0;
        self.superseded.clear();
        let revision = self.revision;
        self.keys.retain(|_, versions| !versions.compact_to(revision));
    }

    /// Garbage collection after a compaction: removes up to `limit` revisions of the history and up
    /// to `limit` versions of keys. It affects no response, so each member runs it at its own pace.
    pub(crate) fn remove_compacted(&mut self, limit: usize) -> Garbage {
        let compacted = self.compact_revision;
        let (mut removed, mut history) = (0, Vec::new());
        for _ in 0..limit {
            let is_before = |changes: &mut RevisionChanges| changes.revision < compacted;
            let Some(changes) = self.history.pop_front_if(is_before) else { break };
            self.history_bytes = self.history_bytes.saturating_sub(changes.weight() as u64);
            history.push(changes);
            removed += 1;
        }
        let max_versions = if Arc::strong_count(&self.pins.0) > 1 { 0 } else { limit };
        for _ in 0..max_versions {
            let is_due = |(revision, _): &mut (u64, KeyBytes)| *revision <= compacted;
            let Some((_, key)) = self.superseded.pop_front_if(is_due) else { break };
            removed += 1;
            let Some(versions) = self.keys.get_mut(&key) else { continue };
            if versions.compact_to(compacted) {
                self.keys.remove(&key);
            }
        }
        Garbage { more: removed >= limit, _history: history }
    }
}

type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The bounds of the range from `key` to `end` (see [`crate::Range::end`]); `None` if it is empty.
fn bounds<'a>(key: &'a [u8], end: Option<&'a Bytes>) -> Option<KeyBounds<'a>> {
    match end.map(|end| &end[..]) {
        None => Some((Bound::Included(key), Bound::Included(key))),
        Some(b"\0") => Some((Bound::Included(key), Bound::Unbounded)),
        Some(end) if key < end => Some((Bound::Included(key), Bound::Excluded(end))),
        Some(_) => None,
    }
}
