//! The watch hub: delivers applied changes to watchers. Watchers of the same range form a group,
//! and groups are indexed by key and prefix, so a change does not visit all of them.

mod backlog;
mod target;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

pub(crate) use backlog::{Backlog, BacklogItem, BacklogLimits};
use backlog::{Budget, Charge};
pub(crate) use target::Target;

use crate::error::WatchError;
use crate::kv::EventBatch;
use crate::mvcc::{ReplicatedState, RevisionChanges};

/// When the backlogs exceed their memory budget, the slowest watchers are ended until a quarter of
/// the budget is free.
const FREE_DIVISOR: usize = 4;

#[derive(Debug)]
struct HubWatcher {
    /// The first revision that it receives.
    from: u64,
    backlog: Arc<Backlog>,
}

/// Watchers with the same range and options.
#[derive(Debug)]
struct WatcherGroup {
    target: Target,
    limits: BacklogLimits,
    /// By watcher id, for fast removal from large groups.
    watchers: BTreeMap<u64, HubWatcher>,
}

/// All watchers of a store.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    inner: Mutex<WatcherGroups>,
    /// All changes up to this revision were delivered to the backlogs.
    published: AtomicU64,
    /// The store was shut down.
    closed: AtomicBool,
}

/// The groups of watchers, and the indexes to find them. The indexes hold ids of groups.
#[derive(Debug, Default)]
struct WatcherGroups {
    groups: HashMap<u64, WatcherGroup>,
    by_target: HashMap<Target, u64>,
    /// Groups that watch one key.
    by_key: HashMap<Bytes, Vec<u64>>,
    /// Groups that watch a prefix.
    by_prefix: HashMap<Bytes, Vec<u64>>,
    /// The number of watched prefixes of each length.
    prefix_lengths: BTreeMap<usize, usize>,
    /// Groups that watch any other range.
    other_ranges: Vec<u64>,
    next_id: u64,
    /// The backlogs by watcher id, also of ended watchers that still have events to take. Ordered,
    /// so that simulations are reproducible.
    backlogs: BTreeMap<u64, Arc<Backlog>>,
    budget: Budget,
}

/// The receiving side of a watcher.
pub(crate) struct HubSubscription {
    pub(crate) target: Target,
    /// The id of its group; 0 if the watch has ended immediately, and so is in no group.
    pub(crate) group_id: u64,
    pub(crate) watcher_id: u64,
    pub(crate) backlog: Arc<Backlog>,
    /// The first revision that it receives.
    pub(crate) from: u64,
}

impl Hub {
    /// Creates a hub for a state at `revision`.
    pub(crate) fn new(revision: u64) -> Hub {
        Hub { published: AtomicU64::new(revision), ..Hub::default() }
    }

    /// All changes up to this revision are in the backlogs.
    pub(crate) fn published(&self) -> u64 {
        self.published.load(Ordering::Acquire)
    }

    /// Adds a watcher of the changes from `start_revision` on; 0 starts with the next change.
    /// `read` returns the locked state, and is called while the hub is locked, so that no event is
    /// missed or duplicated.
    ///
    /// Past changes count against the limits: if there are too many, the watcher gets the first
    /// part and is then ended with `Lagged`.
    pub(crate) fn subscribe<'s, S>(
        &self,
        target: Target,
        start_revision: u64,
        limits: BacklogLimits,
        read: impl FnOnce() -> S,
    ) -> Result<HubSubscription, WatchError>
    where
        S: std::ops::Deref<Target = ReplicatedState> + 's,
    {
        let mut inner = self.lock();
        inner.budget.set_limit(limits.total_bytes);
        let published = self.published();
        let (from, replay, first_omitted) = {
            let state = read();
            // Starting "now" excludes changes that are applied but not published yet.
            let from = match start_revision {
                0 => state.revision() + 1,
                revision => revision,
            };
            let history = state
                .history_from(from)
                .ok_or(WatchError::Compacted { compact_revision: state.compact_revision() })?;
            let replay = history
                .take_while(|changes| changes.revision <= published)
                .filter(|changes| changes.revision >= from);
            // At most the part of the budget that is freed when other watchers are ended.
            let bytes = limits.bytes.min(limits.total_bytes / FREE_DIVISOR);
            let (replay, first_omitted) = take_within(replay, BacklogLimits { bytes, ..limits });
            (from, replay, first_omitted)
        };
        let backlog = inner.create_backlog(replay);
        let watcher_id = inner.new_id();
        inner.backlogs.insert(watcher_id, Arc::clone(&backlog));
        let mut group_id = 0;
        if let Some(resume) = first_omitted {
            backlog.end(Some(WatchError::Lagged { resume }));
        } else if self.closed.load(Ordering::Acquire) {
            backlog.end(None);
        } else {
            let watcher = HubWatcher { from, backlog: Arc::clone(&backlog) };
            group_id = inner.add_watcher(&target, limits, (watcher_id, watcher));
        }
        Ok(HubSubscription { target, group_id, watcher_id, backlog, from })
    }

    /// Removes a watcher.
    pub(crate) fn unsubscribe(&self, group_id: u64, watcher_id: u64) {
        let mut inner = self.lock();
        inner.backlogs.remove(&watcher_id);
        let Some(group) = inner.groups.get_mut(&group_id) else { return };
        group.watchers.remove(&watcher_id);
        if group.watchers.is_empty() {
            inner.remove_group(group_id);
        }
    }

    /// Delivers changes to their watchers. Must be called in the order of revisions.
    pub(crate) fn publish(&self, changes: &[RevisionChanges]) {
        let Some(last) = changes.last() else { return };
        let mut inner = self.lock();
        for changes in changes {
            inner.publish(changes);
        }
        self.published.store(last.revision, Ordering::Release);
    }

    /// Catches up after a snapshot has replaced the state: delivers the skipped changes, or ends
    /// the watchers if these changes are compacted. The lock order is the usual one: first the hub,
    /// then the state.
    pub(crate) fn catch_up<'s, S>(&self, read: impl FnOnce() -> S)
    where
        S: std::ops::Deref<Target = ReplicatedState> + 's,
    {
        let mut inner = self.lock();
        let state = read();
        let next = self.published() + 1;
        let compact_revision = state.compact_revision();
        if next < compact_revision {
            inner.end_compacted_watchers(compact_revision);
        }
        if let Some(missed) = state.history_from(next.max(compact_revision)) {
            for changes in missed.filter(|changes| changes.revision >= next) {
                inner.publish(changes);
            }
        }
        self.published.fetch_max(state.revision(), Ordering::AcqRel);
    }

    /// Ends all watchers on shutdown.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        let inner = std::mem::take(&mut *self.lock());
        inner.backlogs.values().for_each(|backlog| backlog.end(None));
    }

    /// The number of watchers; `None` while another thread holds the lock.
    pub(crate) fn try_watcher_count(&self) -> Option<usize> {
        self.inner.try_lock().map(|inner| inner.backlogs.len())
    }

    /// Bytes held by the backlogs of all watchers.
    #[cfg(test)]
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.lock().budget.bytes()
    }

    fn lock(&self) -> MutexGuard<'_, WatcherGroups> {
        self.inner.lock()
    }
}

impl WatcherGroups {
    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Creates a backlog that starts with `replay`. Ends other watchers if the budget is exceeded.
    fn create_backlog(&mut self, replay: VecDeque<RevisionChanges>) -> Arc<Backlog> {
        let queued = replay.into_iter().map(|changes| self.budget.queue_past(changes)).collect();
        self.shed_if_due();
        Arc::new(Backlog::new(queued))
    }

    /// Adds a watcher to the group for `target`, and returns the group's id.
    fn add_watcher(
        &mut self,
        target: &Target,
        limits: BacklogLimits,
        (watcher_id, watcher): (u64, HubWatcher),
    ) -> u64 {
        let group_id = self.group_of(target);
        if let Some(group) = self.groups.get_mut(&group_id) {
            group.limits = limits;
            group.watchers.insert(watcher_id, watcher);
        }
        group_id
    }

    /// The id of the group for `target`, which is created if missing.
    fn group_of(&mut self, target: &Target) -> u64 {
        if let Some(id) = self.by_target.get(target) {
            return *id;
        }
        let id = self.new_id();
        let limits = BacklogLimits::default();
        self.groups
            .insert(id, WatcherGroup { target: target.clone(), limits, watchers: BTreeMap::new() });
        self.by_target.insert(target.clone(), id);
        match &target.end {
            None => self.by_key.entry(target.key.clone()).or_default().push(id),
            Some(_) if target.is_prefix() => {
                self.by_prefix.entry(target.key.clone()).or_default().push(id);
                *self.prefix_lengths.entry(target.key.len()).or_default() += 1;
            }
            Some(_) => self.other_ranges.push(id),
        }
        id
    }

    fn remove_group(&mut self, id: u64) {
        let Some(group) = self.groups.remove(&id) else { return };
        let target = group.target;
        self.by_target.remove(&target);
        if target.end.is_none() {
            remove_from(&mut self.by_key, &target.key, id);
        } else if target.is_prefix() {
            remove_from(&mut self.by_prefix, &target.key, id);
            if let Some(count) = self.prefix_lengths.get_mut(&target.key.len()) {
                *count -= 1;
                if *count == 0 {
                    self.prefix_lengths.remove(&target.key.len());
                }
            }
        } else {
            self.other_ranges.retain(|other| *other != id);
        }
    }

    /// Delivers the changes of one revision to the groups that watch them.
    fn publish(&mut self, changes: &RevisionChanges) {
        if self.groups.is_empty() {
            return;
        }
        let mut interested = Vec::new();
        for key in changes.keys() {
            self.find_groups(key, &mut interested);
        }
        interested.sort_unstable();
        interested.dedup();
        if interested.is_empty() {
            return;
        }
        let batch = changes.batch();
        // The batch counts once against the budget, as long as any backlog holds a part of it.
        let charge = self.budget.charge(batch.revision, batch.weight());
        for id in interested {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            group.publish(&batch, &charge, &self.budget);
            if group.watchers.is_empty() {
                self.remove_group(id);
            }
        }
        drop(charge);
        self.shed_if_due();
    }

    /// If the budget is exceeded, ends the watchers with the largest backlogs until a part of the
    /// budget is free, so that this does not repeat with every change.
    fn shed_if_due(&self) {
        let limit = self.budget.limit();
        if self.budget.bytes() <= limit {
            return;
        }
        let mut backlogs: Vec<_> =
            self.backlogs.values().map(|backlog| (backlog.bytes(), backlog)).collect();
        backlogs.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let mut ended = 0;
        for (_, backlog) in backlogs {
            if self.budget.bytes() <= limit - limit / FREE_DIVISOR {
                break;
            }
            backlog.shed();
            ended += 1;
        }
        tracing::debug!(ended, limit, "ended the slowest watchers: their queues exceed the limit");
    }

    /// Adds the groups that watch a key to `into`.
    fn find_groups(&self, key: &[u8], into: &mut Vec<u64>) {
        into.extend(self.by_key.get(key).into_iter().flatten());
        for length in self.prefix_lengths.range(..=key.len()).map(|(length, _)| *length) {
            into.extend(self.by_prefix.get(&key[..length]).into_iter().flatten());
        }
        let is_watched_by =
            |id: &&u64| self.groups.get(id).is_some_and(|group| group.target.contains(key));
        into.extend(self.other_ranges.iter().filter(is_watched_by));
    }

    /// Ends the watchers that still need changes from before the compaction revision.
    fn end_compacted_watchers(&mut self, compact_revision: u64) {
        for group in self.groups.values_mut() {
            group.watchers.retain(|_, watcher| {
                let keep = watcher.from >= compact_revision;
                if !keep {
                    watcher.backlog.end(Some(WatchError::Compacted { compact_revision }));
                }
                keep
            });
        }
        let empty: Vec<u64> = self
            .groups
            .iter()
            .filter(|(_, group)| group.watchers.is_empty())
            .map(|(id, _)| *id)
            .collect();
        for id in empty {
            self.remove_group(id);
        }
    }
}

impl WatcherGroup {
    /// Adds the matching events of a batch to the backlogs, and removes watchers that have ended.
    fn publish(&mut self, batch: &EventBatch, charge: &Arc<Charge>, budget: &Budget) {
        let Some(selected) = self.target.select(batch) else { return };
        self.watchers.retain(|_, watcher| {
            let queued = || budget.queue_batch(selected.clone(), Arc::clone(charge));
            batch.revision < watcher.from || watcher.backlog.push(queued(), self.limits)
        });
    }
}

/// The first changes that fit the limits, at least one, and the revision of the first omitted
/// change.
fn take_within<'b>(
    history: impl Iterator<Item = &'b RevisionChanges>,
    limits: BacklogLimits,
) -> (VecDeque<RevisionChanges>, Option<u64>) {
    let mut taken = VecDeque::new();
    let mut bytes = 0_usize;
    for changes in history {
        bytes = bytes.saturating_add(changes.weight());
        if !taken.is_empty() && (taken.len() >= limits.batches || bytes > limits.bytes) {
            return (taken, Some(changes.revision));
        }
        taken.push_back(changes.clone());
    }
    (taken, None)
}

fn remove_from(index: &mut HashMap<Bytes, Vec<u64>>, key: &Bytes, id: u64) {
    if let Some(ids) = index.get_mut(key) {
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}
