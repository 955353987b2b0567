//! In-memory index of the log: the location of every entry, and a cache of the newest payloads.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::Position;
use super::record::{LogRecord, RecordHeader, RecordKind};
use crate::disk::StoreFile;

/// Payload bytes cached for followers that are only slightly behind.
const CACHE_BYTES: usize = 4 << 20;

/// Location of an entry on disk.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(super) file: Arc<StoreFile>,
    /// The segment's number.
    pub(super) seq: u64,
    pub(super) offset: u64,
}

/// What the index knows about one entry.
#[derive(Clone, Debug)]
struct IndexedEntry {
    term: u64,
    kind: RecordKind,
    len: usize,
    /// `None` until it is durable.
    location: Option<Location>,
    /// `None` once it is durable and evicted from the cache.
    payload: Option<Bytes>,
}

/// Index of all log entries.
#[derive(Debug, Default)]
pub(super) struct EntryIndex {
    /// The last purged entry; `slots` begins after it.
    purged: Option<Position>,
    slots: VecDeque<IndexedEntry>,
    /// Number of slots at the front whose payload was evicted.
    evicted: usize,
    /// Bytes of the cached payloads.
    cached: usize,
    /// Raft's hard state. It is here because readers need it together with the entries.
    pub(super) vote: Option<Bytes>,
}

/// An entry from the index. Its payload may still have to be read from disk.
pub(crate) enum EntryRef {
    Cached(LogRecord),
    OnDisk { index: u64, term: u64, kind: RecordKind, len: usize, location: Location },
}

impl EntryIndex {
    /// An empty log that begins after `purged`.
    pub(super) fn after(purged: Option<Position>) -> EntryIndex {
        EntryIndex { purged, ..EntryIndex::default() }
    }

    pub(super) fn purged(&self) -> Option<Position> {
        self.purged
    }

    pub(super) fn last(&self) -> Option<Position> {
        match self.slots.back() {
            Some(slot) => Some(Position { term: slot.term, index: self.next() - 1 }),
            None => self.purged,
        }
    }

    /// The index of the first entry, also if the log is empty.
    fn first(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }

    /// The index after the last entry.
    pub(super) fn next(&self) -> u64 {
        self.first() + self.slots.len() as u64
    }

    /// Adds entries that are not durable yet.
    pub(super) fn extend(&mut self, records: &[LogRecord]) {
        for record in records {
            debug_assert_eq!(record.index, self.next(), "entries follow each other");
            self.cached += record.payload.len();
            self.slots.push_back(IndexedEntry {
                term: record.term,
                kind: record.kind,
                len: record.payload.len(),
                location: None,
                payload: Some(record.payload.clone()),
            });
        }
    }

    /// Adds an entry that recovery found on disk.
    pub(super) fn add_recovered(&mut self, header: &RecordHeader, location: Location) {
        self.slots.push_back(IndexedEntry {
            term: header.term,
            kind: header.kind,
            len: header.len as usize,
            location: Some(location),
            payload: None,
        });
        self.evicted = self.slots.len();
    }

    /// Marks an entry as durable.
    pub(super) fn mark_durable(&mut self, index: u64, location: Location) {
        if let Some(slot) = self.slot_mut(index) {
            slot.location = Some(location);
        }
    }

    /// Bytes of payloads in memory.
    #[cfg(test)]
    pub(super) fn cached(&self) -> usize {
        self.cached
    }

    /// Evicts the oldest payloads until the cache is within its limit.
    pub(super) fn evict(&mut self) {
        self.evict_while(|entries| entries.cached > CACHE_BYTES);
    }

    /// Evicts the payloads of the entries before `index`.
    pub(super) fn evict_before(&mut self, index: u64) {
        self.evict_while(|entries| entries.first() + (entries.evicted as u64) < index);
    }

    /// Evicts the oldest payloads while `condition` holds, as far as they are durable.
    fn evict_while(&mut self, condition: impl Fn(&Self) -> bool) {
        while condition(self) {
            let Some(slot) = self.slots.get_mut(self.evicted) else { return };
            if slot.location.is_none() {
                return;
            }
            slot.payload = None;
            self.cached -= slot.len;
            self.evicted += 1;
        }
    }

    /// Location of the entry, if it exists and is durable.
    pub(super) fn location(&self, index: u64) -> Option<&Location> {
        let at = usize::try_from(index.checked_sub(self.first())?).ok()?;
        self.slots.get(at)?.location.as_ref()
    }

    /// Position of an entry, or of the last purged one.
    pub(super) fn position(&self, index: u64) -> Option<Position> {
        if let Some(purged) = self.purged
            && purged.index == index
        {
            return Some(purged);
        }
        let at = usize::try_from(index.checked_sub(self.first())?).ok()?;
        self.slots.get(at).map(|slot| Position { term: slot.term, index })
    }

    /// Removes the entries from `next` on.
    pub(super) fn truncate(&mut self, next: u64) {
        while self.next() > next {
            let Some(slot) = self.slots.pop_back() else { return };
            if slot.payload.is_some() {
                self.cached -= slot.len;
            }
        }
        self.evicted = self.evicted.min(self.slots.len());
    }

    /// Purges the entries up to `upto`.
    pub(super) fn purge(&mut self, upto: Position) {
        while self.first() <= upto.index {
            let Some(slot) = self.slots.pop_front() else { break };
            if slot.payload.is_some() {
                self.cached -= slot.len;
            }
            self.evicted = self.evicted.saturating_sub(1);
            let index = self.first();
            self.purged = Some(Position { term: slot.term, index });
        }
        self.purged = self.purged.max(Some(upto));
    }

    /// Looks up the entries in `start..end`, up to about `max_bytes` but at least one.
    pub(super) fn look_up(&self, start: u64, end: u64, max_bytes: usize) -> Vec<EntryRef> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for index in start.max(self.first())..end.min(self.next()) {
            let at = usize::try_from(index - self.first()).expect("slots fit into memory");
            let slot = &self.slots[at];
            bytes += slot.len;
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            let IndexedEntry { term, kind, len, .. } = *slot;
            found.push(match (&slot.payload, &slot.location) {
                (Some(payload), _) => {
                    EntryRef::Cached(LogRecord { index, term, kind, payload: payload.clone() })
                }
                (None, Some(location)) => {
                    EntryRef::OnDisk { index, term, kind, len, location: location.clone() }
                }
                (None, None) => unreachable!("only durable entries leave memory"),
            });
        }
        found
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut IndexedEntry> {
        let at = usize::try_from(index.checked_sub(self.first())?).ok()?;
        self.slots.get_mut(at)
    }
}

impl EntryRef {
    /// The entry's index.
    pub(crate) fn index(&self) -> u64 {
        match self {
            EntryRef::Cached(record) => record.index,
            EntryRef::OnDisk { index, .. } => *index,
        }
    }

    /// True if both are on disk, with the same term and at the same location.
    pub(crate) fn is_same(&self, other: &EntryRef) -> bool {
        match (self, other) {
            (
                EntryRef::OnDisk { term, location, .. },
                EntryRef::OnDisk { term: other_term, location: other_location, .. },
            ) => {
                term == other_term
                    && location.seq == other_location.seq
                    && location.offset == other_location.offset
            }
            _ => false,
        }
    }

    /// True if its payload is in memory.
    pub(crate) fn is_cached(&self) -> bool {
        matches!(self, EntryRef::Cached(_))
    }

    /// Returns the entry, read from disk and verified if it is not in memory.
    pub(crate) fn load(&self) -> io::Result<LogRecord> {
        let (index, term, kind, len, location) = match self {
            EntryRef::Cached(record) => return Ok(record.clone()),
            EntryRef::OnDisk { index, term, kind, len, location } => {
                (*index, *term, *kind, *len, location)
            }
        };
        let mut bytes = vec![0; RecordHeader::size_with(len)];
        location.file.read_exact_at(&mut bytes, location.offset)?;
        let is_expected =
            |record: &LogRecord| (record.index, record.term, record.kind) == (index, term, kind);
        LogRecord::decode(bytes, location.seq).filter(is_expected).ok_or_else(|| {
            let reason = format!(
                "entry {index} in log file {:016x} at byte {} is damaged",
                location.seq, location.offset
            );
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }
}
