//! The state of a watch cache: a ring buffer of recent changes, and the watchers. Nothing here
//! blocks.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use pontoon_model::object::Meta;
use tokio::sync::mpsc;

use super::event::CacheEvents;

/// Limits of the ring buffer.
const MAX_REVISIONS: usize = 4096;
const MAX_BYTES: usize = 16 << 20;
/// How many changes stay in the ring buffer however old they are, as in Kubernetes' watch cache.
const MIN_REVISIONS: usize = 100;
/// How many intervals between calls of [`WatchCacheState::advance`] all changes stay at least. That
/// is longer than the 30 seconds between bookmarks, because clients resume after their last one.
const MIN_INTERVALS: usize = 3;
/// How many changes are queued for a watcher before it is dropped, and has to catch up from the
/// store.
const QUEUE_LENGTH: usize = 1024;

/// A subscriber to the changes.
struct CacheWatcher {
    changes: mpsc::Sender<CacheEvents>,
    /// The value of the watch index that it selects; `None` for all.
    index_value: Option<String>,
}

/// The recent changes and the watchers of one resource.
pub(super) struct WatchCacheState {
    /// The revision of each change, its size in bytes, and its events.
    ring: VecDeque<(u64, usize, CacheEvents)>,
    /// The size of all changes in the ring.
    bytes: usize,
    /// The decoded metadata of objects, by their keys in the store. Some objects may be missing.
    metas: HashMap<Bytes, Arc<Meta>>,
    /// The ring has all changes after this revision, up to `progress`.
    start: u64,
    progress: u64,
    /// The progress at the last calls of [`WatchCacheState::advance`], the oldest first.
    advanced: [u64; MIN_INTERVALS],
    watchers: HashMap<u64, CacheWatcher>,
    /// Watchers that select no index value.
    unindexed: BTreeSet<u64>,
    /// The other watchers by the index value that they select.
    by_index_value: HashMap<String, BTreeSet<u64>>,
    next_id: u64,
    closed: bool,
}

impl WatchCacheState {
    pub(super) fn new(revision: u64) -> Self {
        Self {
            ring: VecDeque::new(),
            bytes: 0,
            metas: HashMap::new(),
            start: revision,
            progress: revision,
            advanced: [revision; MIN_INTERVALS],
            watchers: HashMap::new(),
            unindexed: BTreeSet::new(),
            by_index_value: HashMap::new(),
            next_id: 0,
            closed: false,
        }
    }

    /// Returns the changes after a revision that are in the ring, the watcher's id, and the channel
    /// for later changes. `None` if the ring does not reach back that far.
    pub(super) fn subscribe(
        &mut self,
        after: u64,
        index_value: Option<&str>,
    ) -> Option<(Vec<CacheEvents>, u64, mpsc::Receiver<CacheEvents>)> {
        if after < self.start || self.closed {
            return None;
        }
        let recent = self.ring.iter().filter(|(revision, _, _)| *revision > after);
        let backlog = recent.map(|(_, _, events)| Arc::clone(events)).collect();
        let (changes, receiver) = mpsc::channel(QUEUE_LENGTH);
        let id = self.next_id;
        self.next_id += 1;
        match index_value {
            Some(value) => self.by_index_value.entry(value.to_owned()).or_default().insert(id),
            None => self.unindexed.insert(id),
        };
        let index_value = index_value.map(str::to_owned);
        self.watchers.insert(id, CacheWatcher { changes, index_value });
        Some((backlog, id, receiver))
    }

    pub(super) fn unsubscribe(&mut self, id: u64) {
        let Some(watcher) = self.watchers.remove(&id) else { return };
        let Some(value) = watcher.index_value else {
            self.unindexed.remove(&id);
            return;
        };
        if let Some(ids) = self.by_index_value.get_mut(&value) {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_index_value.remove(&value);
            }
        }
    }

    pub(super) fn publish(&mut self, revision: u64, events: CacheEvents) {
        self.progress = self.progress.max(revision);
        if events.is_empty() {
            return;
        }
        for event in events.iter() {
            match &event.new {
                Some(new) => self.metas.insert(event.key.clone(), Arc::clone(&new.meta)),
                None => self.metas.remove(&event.key),
            };
        }
        self.add_to_ring(revision, Arc::clone(&events));
        let mut slow_watchers = Vec::new();
        for id in &self.unindexed {
            if !self.send(*id, &events) {
                slow_watchers.push(*id);
            }
        }
        for (id, positions) in self.indexed_watchers(&events) {
            let selected: CacheEvents = positions.iter().map(|i| Arc::clone(&events[*i])).collect();
            if !self.send(id, &selected) {
                slow_watchers.push(id);
            }
        }
        // Their channels close, and they catch up from the ring or the store.
        for id in slow_watchers {
            self.unsubscribe(id);
        }
    }

    /// The metadata of an object that was last written at this revision, if it is known.
    pub(super) fn meta(&self, key: &[u8], revision: u64) -> Option<Arc<Meta>> {
        self.metas.get(key).filter(|meta| meta.resource_version == revision).cloned()
    }

    /// Adds the metadata of all objects at a revision, unless there was a change after it: the
    /// metadata of an object that was deleted since then would stay forever.
    pub(super) fn note_list(
        &mut self,
        revision: u64,
        metas: impl Iterator<Item = (Bytes, Arc<Meta>)>,
    ) {
        let last_change = self.ring.back().map_or(self.start, |(changed_at, ..)| *changed_at);
        if last_change <= revision {
            self.metas.extend(metas);
        }
    }

    /// The watchers that select an index value of a changed object, each with the positions of its
    /// events in `events`.
    fn indexed_watchers(&self, events: &CacheEvents) -> HashMap<u64, BTreeSet<usize>> {
        let mut watchers: HashMap<u64, BTreeSet<usize>> = HashMap::new();
        if self.by_index_value.is_empty() {
            return watchers;
        }
        for (i, event) in events.iter().enumerate() {
            for value in event.index_values() {
                for id in self.by_index_value.get(&value).into_iter().flatten() {
                    watchers.entry(*id).or_default().insert(i);
                }
            }
        }
        watchers
    }

    /// Returns false if the watcher's queue is full.
    fn send(&self, id: u64, events: &CacheEvents) -> bool {
        let watcher = self.watchers.get(&id);
        watcher.is_none_or(|w| w.changes.try_send(Arc::clone(events)).is_ok())
    }

    /// Adds a change to the ring, and removes the oldest ones beyond the limits.
    fn add_to_ring(&mut self, revision: u64, events: CacheEvents) {
        let bytes = events.iter().map(|event| event.approximate_bytes()).sum();
        self.bytes += bytes;
        self.ring.push_back((revision, bytes, events));
        while self.ring.len() > MAX_REVISIONS || self.bytes > MAX_BYTES {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) -> Option<CacheEvents> {
        let (revision, bytes, events) = self.ring.pop_front()?;
        self.bytes -= bytes;
        self.start = revision;
        Some(events)
    }

    pub(super) fn progress(&self) -> u64 {
        self.progress
    }

    /// Notes that there were no other changes up to this revision. Removes old changes: watches
    /// that need them read the store's history. Drop the result after the state is unlocked, since
    /// it may be large.
    pub(super) fn advance(&mut self, revision: u64) -> Vec<CacheEvents> {
        let mut expired = Vec::new();
        let [oldest, ..] = self.advanced;
        while self.ring.len() > MIN_REVISIONS
            && self.ring.front().is_some_and(|(changed_at, ..)| *changed_at <= oldest)
        {
            expired.extend(self.remove_oldest());
        }
        self.progress = self.progress.max(revision);
        self.advanced.rotate_left(1);
        self.advanced[MIN_INTERVALS - 1] = self.progress;
        expired
    }

    /// Starts over at a revision, without the changes before it.
    pub(super) fn restart(&mut self, revision: u64) {
        self.ring.clear();
        self.bytes = 0;
        self.metas.clear();
        self.start = revision;
        self.progress = revision;
        self.drop_watchers();
    }

    /// Closes all subscriptions after the store has stopped.
    pub(super) fn close(&mut self) {
        self.closed = true;
        self.drop_watchers();
    }

    fn drop_watchers(&mut self) {
        self.watchers.clear();
        self.unindexed.clear();
        self.by_index_value.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_changes_expire_but_the_newest_stay() {
        let mut state = WatchCacheState::new(0);
        let expiring = MIN_REVISIONS as u64;
        let last = 2 * expiring;
        for revision in 1..=last {
            state.add_to_ring(revision, CacheEvents::default());
        }
        for _ in 0..MIN_INTERVALS {
            assert!(state.advance(last).is_empty(), "clients may resume after any of them");
        }
        assert!(state.subscribe(0, None).is_some());
        assert_eq!(state.advance(last).len(), MIN_REVISIONS);
        assert!(state.subscribe(expiring - 1, None).is_none(), "the store has these changes");
        let (backlog, ..) = state.subscribe(expiring, None).unwrap();
        assert_eq!(backlog.len(), MIN_REVISIONS);
        assert!(state.advance(last).is_empty());
    }
}
