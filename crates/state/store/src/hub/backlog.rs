//! The event queues of watchers, and the memory budget that they share.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop::cooperative;

use crate::error::WatchError;
use crate::kv::EventBatch;
use crate::mvcc::RevisionChanges;

/// Estimated size of a queue entry, without its events.
const QUEUED_BATCH_BYTES: usize = 96;
/// Estimated size of a queue's reference to an event, which all queues share.
const QUEUED_EVENT_BYTES: usize = 24;
/// Stale ledger entries that are tolerated before a cleanup.
const LEDGER_SLACK: usize = 1024;

/// Limits for how far a watcher may be behind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BacklogLimits {
    pub(crate) batches: usize,
    /// Does not apply to a single batch.
    pub(crate) bytes: usize,
    /// Limit for all watchers together.
    pub(crate) total_bytes: usize,
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Charge {
    fn new(total: &Arc<AtomicUsize>, bytes: usize) -> Charge {
        total.fetch_add(bytes, Ordering::Relaxed);
        Charge { total: Arc::clone(total), bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The memory used by the backlogs of all watchers. Watchers share batches, so each batch counts
/// once.
#[derive(Debug, Default)]
pub(super) struct Budget {
    bytes: Arc<AtomicUsize>,
    limit: usize,
    /// The charges of queued batches by revision; some may be stale.
    ledger: BTreeMap<u64, Weak<Charge>>,
    /// The size of the ledger that triggers the next cleanup.
    cleanup_at: usize,
}

impl Budget {
    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Bytes held by all backlogs.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Charges the changes of a revision, unless they are charged already.
    pub(super) fn charge(&mut self, revision: u64, weight: usize) -> Arc<Charge> {
        if let Some(charge) = self.ledger.get(&revision).and_then(Weak::upgrade) {
            return charge;
        }
        if self.ledger.len() >= self.cleanup_at {
            self.ledger.retain(|_, charge| charge.strong_count() > 0);
            self.cleanup_at = self.ledger.len() * 2 + LEDGER_SLACK;
        }
        // A batch larger than the whole budget must still be delivered, and leave space for others.
        let bytes = weight.min(self.limit / 2);
        let charge = Arc::new(Charge::new(&self.bytes, bytes));
        self.ledger.insert(revision, Arc::downgrade(&charge));
        charge
    }

    /// Makes a queue entry for a batch, whose events are charged once for all queues.
    pub(super) fn queue_batch(&self, batch: EventBatch, events: Arc<Charge>) -> Queued<EventBatch> {
        let bytes = QUEUED_BATCH_BYTES + QUEUED_EVENT_BYTES * batch.events.len();
        Queued { item: batch, _events: events, _entry: Charge::new(&self.bytes, bytes) }
    }

    /// Like [`Budget::queue_batch`], for changes from the history.
    pub(super) fn queue_past(&mut self, changes: RevisionChanges) -> Queued<RevisionChanges> {
        let events = self.charge(changes.revision, changes.weight());
        Queued {
            item: changes,
            _events: events,
            _entry: Charge::new(&self.bytes, QUEUED_BATCH_BYTES),
        }
    }
}

/// A queue entry with its charges.
#[derive(Debug)]
pub(super) struct Queued<T> {
    item: T,
    /// For the events, shared by all queues that hold them.
    _events: Arc<Charge>,
    /// For the entry itself.
    _entry: Charge,
}

/// The event queue of one watcher. The hub adds events and the watcher takes them; the hub clears
/// it when the budget is exceeded.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    inner: Mutex<BacklogState>,
}

#[derive(Debug, Default)]
struct BacklogState {
    /// Changes from before the watch started, shared with the history and not filtered yet.
    replay: VecDeque<Queued<RevisionChanges>>,
    /// New events.
    live: VecDeque<Queued<EventBatch>>,
    replay_bytes: usize,
    live_bytes: usize,
    /// Set when the watch has ended: with the error, or with `None` if the store has stopped.
    ended: Option<Option<WatchError>>,
    /// The waker of the watcher's task. Kept when the task stops polling, since it may only be busy
    /// elsewhere.
    waker: Option<Waker>,
}

impl BacklogState {
    fn end(&mut self, error: Option<WatchError>) {
        self.ended.get_or_insert(error);
        self.wake();
    }

    /// Takes the next item, or the end of the watch when the queue is empty.
    fn take(&mut self) -> Option<BacklogItem> {
        if let Some(Queued { item: changes, .. }) = self.replay.pop_front() {
            self.replay_bytes -= changes.weight();
            if self.replay.is_empty() {
                self.replay = VecDeque::new();
            }
            return Some(BacklogItem::Replayed(changes));
        }
        if let Some(Queued { item: batch, .. }) = self.live.pop_front() {
            self.live_bytes -= batch.weight();
            // Release the memory of a burst.
            if self.live.is_empty() && self.live.capacity() > 64 {
                self.live = VecDeque::new();
            }
            return Some(BacklogItem::Live(batch));
        }
        self.ended.clone().map(BacklogItem::Ended)
    }

    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

/// The next item of a backlog.
#[derive(Debug)]
pub(crate) enum BacklogItem {
    /// Changes from before the watch started; some or all may not match it.
    Replayed(RevisionChanges),
    Live(EventBatch),
    Ended(Option<WatchError>),
}

impl Backlog {
    pub(super) fn new(replay: VecDeque<Queued<RevisionChanges>>) -> Backlog {
        let replay_bytes = replay.iter().map(|queued| queued.item.weight()).sum();
        let inner = BacklogState { replay, replay_bytes, ..BacklogState::default() };
        Backlog { inner: Mutex::new(inner) }
    }

    /// Adds a batch, or ends the watch if it exceeds the limits; false if it has ended.
    pub(super) fn push(&self, queued: Queued<EventBatch>, limits: BacklogLimits) -> bool {
        let mut inner = self.lock();
        if inner.ended.is_some() {
            return false;
        }
        let weight = queued.item.weight();
        let fits = inner.live.is_empty() || inner.live_bytes + weight <= limits.bytes;
        if fits && inner.live.len() < limits.batches.max(1) {
            inner.live_bytes += weight;
            inner.live.push_back(queued);
            inner.wake();
        } else {
            inner.end(Some(WatchError::Lagged { resume: queued.item.revision }));
        }
        inner.ended.is_none()
    }

    /// Ends the watch; queued events can still be taken.
    pub(super) fn end(&self, error: Option<WatchError>) {
        self.lock().end(error);
    }

    /// Drops all queued events and ends the watch with `Lagged`. The watcher can still get them, by
    /// watching again from that revision.
    pub(super) fn shed(&self) {
        let mut inner = self.lock();
        let replayed = inner.replay.front().map(|queued| queued.item.revision);
        let live = inner.live.front().map(|queued| queued.item.revision);
        let Some(resume) = replayed.or(live) else { return };
        let waker = inner.waker.take();
        *inner = BacklogState {
            ended: Some(Some(WatchError::Lagged { resume })),
            waker,
            ..BacklogState::default()
        };
        inner.wake();
    }

    /// Bytes in the queue.
    pub(super) fn bytes(&self) -> usize {
        let inner = self.lock();
        inner.replay_bytes + inner.live_bytes
    }

    /// The next item. Cancel safe.
    pub(crate) async fn next(&self) -> BacklogItem {
        // Yield to other tasks now and then even if the queue is never empty, as tokio's channels
        // do.
        cooperative(poll_fn(|context| {
            let mut inner = self.lock();
            let next = inner.take();
            if next.is_none() {
                inner.waker = Some(context.waker().clone());
            }
            next.map_or(Poll::Pending, Poll::Ready)
        }))
        .await
    }

    /// True if the queue is empty and the watch has not ended.
    pub(crate) fn is_idle(&self) -> bool {
        let inner = self.lock();
        inner.replay.is_empty() && inner.live.is_empty() && inner.ended.is_none()
    }

    fn lock(&self) -> MutexGuard<'_, BacklogState> {
        self.inner.lock()
    }
}
