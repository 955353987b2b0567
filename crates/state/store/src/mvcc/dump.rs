//! Copies the state for a snapshot, in chunks and while writes continue, and rebuilds the state
//! from a snapshot.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::history::{KeyChange, RevisionChanges};
use super::packed::{KeyBytes, PackedVersion, VersionMeta};
use super::session::{SessionImage, Sessions};
use super::versions::{KeyVersions, Version};
use super::{LeaseState, ReplicatedState};
use crate::lease::Lease;
use crate::member::MemberId;

/// Size at which a chunk ends. This keeps snapshot blocks well below the size limit of the reader,
/// and locks of the state short.
const CHUNK_BYTES: usize = 4 << 20;

/// A consistent copy of the state in progress. The small parts are copied at the beginning, and the
/// keys are read in chunks.
#[derive(Debug)]
pub(crate) struct Dump {
    pub(crate) head: DumpHead,
    pub(crate) protocol: u32,
    sessions: Sessions,
    history: Vec<RevisionChanges>,
    keys: KeyCursor,
}

/// A cursor over all keys at one revision, which reads them in chunks while writes continue.
#[derive(Debug)]
pub(crate) struct KeyCursor {
    revision: u64,
    compact_revision: u64,
    /// The last key that was read.
    last: Option<KeyBytes>,
    finished: bool,
    /// The state that is read; see [`ReplicatedState::instance`].
    instance: u64,
}

/// The small parts of a dump.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DumpHead {
    pub(crate) revision: u64,
    pub(crate) compact_revision: u64,
    leases: Vec<Lease>,
    /// Without the clients, which follow in separate blocks, except in snapshots of older versions.
    sessions: Sessions,
    former_members: BTreeSet<MemberId>,
}

/// A key with its versions, oldest first, as snapshots store it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyImage {
    key: Bytes,
    versions: Vec<VersionImage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum VersionImage {
    Live { value: Bytes, create_revision: u64, mod_revision: u64, version: u64, lease: i64 },
    Tombstone(u64),
}

/// A revision with the keys that it changed, in order, as snapshots store it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryImage {
    revision: u64,
    keys: Vec<Bytes>,
}

impl ReplicatedState {
    /// Starts a dump of the current state. The caller must pin the state.
    pub(crate) fn dump(&self) -> Dump {
        Dump {
            head: DumpHead {
                revision: self.revision,
                compact_revision: self.compact_revision,
                leases: self.leases(),
                sessions: self.sessions.head(),
                former_members: self.former_members.clone(),
            },
            protocol: self.protocol,
            sessions: self.sessions.clone(),
            history: self
                .history_from(self.compact_revision)
                .into_iter()
                .flatten()
                .cloned()
                .collect(),
            keys: self.cursor(self.revision),
        }
    }

    /// Creates a cursor over the keys at `revision`, each with its versions since the last
    /// compaction. The caller must pin the state.
    pub(crate) fn cursor(&self, revision: u64) -> KeyCursor {
        KeyCursor {
            revision,
            compact_revision: self.compact_revision,
            last: None,
            finished: false,
            instance: self.instance,
        }
    }
}

impl Dump {
    /// The keys at the dump's revision.
    pub(crate) fn keys(&mut self) -> &mut KeyCursor {
        &mut self.keys
    }

    /// True if `state` is the state that is dumped. A snapshot may have replaced it.
    pub(crate) fn belongs_to(&self, state: &ReplicatedState) -> bool {
        self.keys.belongs_to(state)
    }

    /// The client sessions with their responses.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = SessionImage> {
        self.sessions.images()
    }

    /// The history since the last compaction, in chunks of at most `limit` revisions and bounded
    /// size.
    pub(crate) fn history(&self, limit: usize) -> impl Iterator<Item = Vec<HistoryImage>> {
        let mut remaining = self.history.iter();
        std::iter::from_fn(move || {
            let (mut chunk, mut bytes) = (Vec::new(), 0);
            while chunk.len() < limit && bytes < CHUNK_BYTES {
                let Some(changes) = remaining.next() else { break };
                let image = HistoryImage::of(changes);
                bytes += image.keys.iter().map(Bytes::len).sum::<usize>();
                chunk.push(image);
            }
            (!chunk.is_empty()).then_some(chunk)
        })
    }
}

impl KeyCursor {
    /// The next chunk of keys, at most `limit` and of bounded size; empty at the end. `None` if
    /// another state has replaced the state that this cursor reads.
    pub(crate) fn next(&mut self, state: &ReplicatedState, limit: usize) -> Option<Vec<KeyImage>> {
        if !self.belongs_to(state) {
            return None;
        }
        let (mut images, mut bytes) = (Vec::new(), 0);
        while images.is_empty() && !self.finished {
            let from = self.last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut last = None;
            for (key, key_versions) in
                state.keys.range::<[u8], _>((from, Bound::Unbounded)).take(limit)
            {
                last = Some(KeyBytes::clone(key));
                let Some(image) = self.image(key, key_versions) else { continue };
                bytes += image.bytes();
                images.push(image);
                if bytes >= CHUNK_BYTES {
                    break;
                }
            }
            self.finished = last.is_none();
            self.last = last;
        }
        Some(images)
    }

    /// Restarts the iteration.
    pub(crate) fn rewind(&mut self) {
        self.last = None;
        self.finished = false;
    }

    /// True if `state` is the state that is read. A snapshot may have replaced it.
    fn belongs_to(&self, state: &ReplicatedState) -> bool {
        state.instance == self.instance
    }

    /// A key with the versions that a read between the two revisions can see; `None` without any.
    fn image(&self, key: &[u8], key_versions: &KeyVersions) -> Option<KeyImage> {
        let (revision, compacted) = (self.revision, self.compact_revision);
        let mut versions: Vec<&Version> =
            key_versions.iter().filter(|version| version.revision() <= revision).collect();
        // A read at the compaction revision sees the newest version at or before it. A tombstone
        // there need not be kept.
        let first = versions.iter().rposition(|version| version.revision() <= compacted);
        let first = first.map_or(0, |at| if versions[at].live().is_some() { at } else { at + 1 });
        versions.drain(..first);
        if versions.is_empty() {
            return None;
        }
        let versions = versions.into_iter().map(VersionImage::of).collect();
        Some(KeyImage { key: Bytes::copy_from_slice(key), versions })
    }
}

impl KeyImage {
    /// Bytes of the key and of its values.
    fn bytes(&self) -> usize {
        let value = |version: &VersionImage| match version {
            VersionImage::Live { value, .. } => value.len(),
            VersionImage::Tombstone(_) => 0,
        };
        self.key.len() + self.versions.iter().map(value).sum::<usize>()
    }

    /// True if the key exists at the revision of the cursor.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self.versions.last(), Some(VersionImage::Live { .. }))
    }

    /// Adds the key and its versions to a checksum, each field prefixed with its length.
    pub(crate) fn hash_into(&self, hash: &mut crc32fast::Hasher) {
        let mut bytes = |bytes: &[u8]| {
            hash.update(&(bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        };
        bytes(&self.key);
        for version in &self.versions {
            let mut meta = [0; 32];
            let parts = match version {
                VersionImage::Tombstone(revision) => {
                    bytes(&revision.to_le_bytes());
                    continue;
                }
                VersionImage::Live { value, create_revision, mod_revision, version, lease } => {
                    bytes(value);
                    [*create_revision, *mod_revision, *version, lease.cast_unsigned()]
                }
            };
            for (field, part) in meta.as_chunks_mut().0.iter_mut().zip(parts) {
                *field = part.to_le_bytes();
            }
            bytes(&meta);
        }
    }
}

impl HistoryImage {
    fn of(changes: &RevisionChanges) -> HistoryImage {
        let keys = changes.keys().map(Bytes::copy_from_slice).collect();
        HistoryImage { revision: changes.revision, keys }
    }
}

impl VersionImage {
    fn of(version: &Version) -> VersionImage {
        let packed = match version {
            Version::Tombstone(revision) => return VersionImage::Tombstone(*revision),
            Version::Live(packed) => packed,
        };
        let VersionMeta { create_revision, mod_revision, version, lease } = packed.meta();
        let value = packed.shared_value();
        VersionImage::Live { value, create_revision, mod_revision, version, lease }
    }

    fn into_version(self) -> Version {
        match self {
            VersionImage::Tombstone(revision) => Version::Tombstone(revision),
            VersionImage::Live { value, create_revision, mod_revision, version, lease } => {
                let meta = VersionMeta { create_revision, mod_revision, version, lease };
                Version::Live(PackedVersion::new(meta, &value))
            }
        }
    }
}

/// Rebuilds a state from the chunks of a dump.
#[derive(Debug)]
pub(crate) struct StateBuilder {
    state: ReplicatedState,
}

impl StateBuilder {
    pub(crate) fn new(head: DumpHead) -> StateBuilder {
        let leases: BTreeMap<_, _> = head
            .leases
            .iter()
            .map(|lease| (lease.id, LeaseState { ttl: lease.ttl, ..LeaseState::default() }))
            .collect();
        StateBuilder {
            state: ReplicatedState {
                revision: head.revision,
                compact_revision: head.compact_revision,
                leases,
                sessions: head.sessions,
                former_members: head.former_members,
                ..ReplicatedState::default()
            },
        }
    }

    pub(crate) fn set_protocol(&mut self, protocol: u32) {
        self.state.protocol = protocol;
    }

    pub(crate) fn add_session(&mut self, image: SessionImage) {
        self.state.sessions.add(image);
    }

    pub(crate) fn add_key(&mut self, image: KeyImage) {
        let key = KeyBytes::from(&image.key[..]);
        let mut versions = image.versions.into_iter().map(VersionImage::into_version);
        let Some(first) = versions.next() else { return };
        let mut key_versions = KeyVersions::new(first);
        for version in versions {
            self.state.superseded.push_back((version.revision(), KeyBytes::clone(&key)));
            key_versions.push(version);
        }
        if let Some(packed) = key_versions.live() {
            self.state.live += 1;
            self.state.live_bytes += packed.weight(&key) as u64;
            if let Some(lease) = self.state.leases.get_mut(&packed.lease()) {
                lease.keys.insert(KeyBytes::clone(&key));
            }
        }
        self.state.keys.insert(key, key_versions);
    }

    /// Adds the changes of a revision, after all its keys were added. Returns false if history and
    /// keys do not match.
    pub(crate) fn add_history(&mut self, image: HistoryImage) -> bool {
        // Nested transactions can change a key repeatedly at one revision: its nth occurrence in
        // the list is its nth version at this revision.
        let mut occurrences: HashMap<&[u8], usize> = HashMap::new();
        let mut nth = |key| {
            let count = occurrences.entry(key).or_default();
            *count += 1;
            *count - 1
        };
        let changes: Option<Vec<KeyChange>> =
            image.keys.iter().map(|key| self.change(key, image.revision, nth(key))).collect();
        let Some(changes) = changes else { return false };
        self.state.push_history(RevisionChanges::new(image.revision, changes));
        true
    }

    /// The `nth` change of a key at a revision, counted from 0.
    fn change(&self, key: &[u8], revision: u64, nth: usize) -> Option<KeyChange> {
        let Some((key, versions)) = self.state.keys.get_key_value(key) else {
            // A key that was deleted at the compaction revision is still in the history, but may be
            // removed from the keys.
            return self.compacted_delete(KeyBytes::from(key), revision);
        };
        let mut of_revision =
            versions.iter().filter(|version| version.revision() == revision).skip(nth);
        let Some(now) = of_revision.next() else {
            return self.compacted_delete(KeyBytes::clone(key), revision);
        };
        let earlier = versions.iter().take_while(|version| version.revision() < revision).last();
        let before = earlier.and_then(Version::live);
        // As in the original event: a put after a delete at the same revision has no previous
        // version.
        let before = before.filter(|_| nth == 0 || now.live().is_none()).cloned();
        Some(KeyChange { key: KeyBytes::clone(key), now: now.clone(), before })
    }

    /// The deletion of a key whose tombstone was removed. This is only possible up to the
    /// compaction revision.
    fn compacted_delete(&self, key: KeyBytes, revision: u64) -> Option<KeyChange> {
        let is_old = revision <= self.state.compact_revision;
        is_old.then_some(KeyChange { key, now: Version::Tombstone(revision), before: None })
    }

    /// The complete state.
    pub(crate) fn finish(mut self) -> ReplicatedState {
        let mut superseded: Vec<_> = self.state.superseded.drain(..).collect();
        superseded.sort_by_key(|(revision, _)| *revision);
        self.state.superseded = superseded.into();
        self.state
    }
}
