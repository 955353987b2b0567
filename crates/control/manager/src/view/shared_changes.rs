//! Collects the changes that all nodes need into batches, which all streams share.
//!
//! When a tenth of 5,000 nodes fail, each remaining node needs thousands of changes of nodes and
//! endpoints. A stream handles such a batch in one step, and the batch is encoded only once.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cache::CacheChange;
use pontoon_controllers::ingress;
use pontoon_model::names::LABEL_SERVICE_NAME;
use pontoon_model::resource;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep_until};

/// A node that falls this many changes behind must list everything again.
pub(super) const BUFFERED: usize = 4096;
/// This many changes end a pause early.
const PENDING_MAX: usize = 512;
/// After a batch, the next one waits this long for every ten streams. So a manager wakes its streams
/// about 3,000 times a second while nodes join or endpoints change, and has time for other work.
const PAUSE_PER_TEN_STREAMS: Duration = Duration::from_millis(3);
/// Agents allow for this before they stop a pod that has left its Services.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);
/// What a join changes waits this many pauses, or thousands of joins would leave no time for pods.
pub(super) const LONG_PAUSE_FACTOR: u32 = 5;

/// What a node's stream handles in one step.
#[derive(Clone)]
pub enum NodeChange {
    Single(Arc<CacheChange>),
    Batch(Arc<ChangeBatch>),
}

/// Consecutive changes of Nodes and EndpointSlices that don't affect any other object in a stream.
pub struct ChangeBatch {
    /// Each with whether the next change in its [`sequence`] replaces it.
    changes: Vec<(Arc<CacheChange>, bool)>,
    nodes: BTreeSet<String>,
    lines: OnceLock<Vec<Arc<str>>>,
}

impl ChangeBatch {
    fn new(changes: &[Arc<CacheChange>]) -> Self {
        let mut next_in_sequence = HashMap::with_capacity(changes.len());
        let mut marked = Vec::with_capacity(changes.len());
        for change in changes.iter().rev() {
            let next = next_in_sequence.insert(sequence(change), &change.key);
            marked.push((Arc::clone(change), next == Some(&change.key)));
        }
        marked.reverse();

        let nodes = changes.iter().map(|change| &change.key).filter(|key| key.is(resource::NODES));
        let nodes = nodes.map(|key| key.name.clone()).collect();
        Self { changes: marked, nodes, lines: OnceLock::new() }
    }

    /// Whether this node's own object changes.
    #[must_use]
    pub fn has_node(&self, name: &str) -> bool {
        self.nodes.contains(name)
    }

    /// The changes without the states that a later one replaces.
    pub fn latest(&self) -> impl Iterator<Item = &Arc<CacheChange>> {
        self.changes.iter().filter(|(_, is_outdated)| !is_outdated).map(|(change, _)| change)
    }

    /// The same with every state of the slices, for nodes that get their differences.
    pub fn with_all_slices(&self) -> impl Iterator<Item = &Arc<CacheChange>> {
        let needed = self.changes.iter().filter(|(change, is_outdated)| {
            !is_outdated || change.key.is(resource::ENDPOINT_SLICES)
        });
        needed.map(|(change, _)| change)
    }

    /// The lines that streams send, encoded on first use. All callers must encode them the same way.
    pub fn shared_lines(&self, encode: impl FnOnce(&Self) -> Vec<Arc<str>>) -> &[Arc<str>] {
        self.lines.get_or_init(|| encode(self))
    }
}

/// The namespace and name of the Node or Service whose changes must keep their order: an endpoint
/// may move between a Service's slices. `None` for a change that doesn't belong in a batch.
fn sequence(change: &CacheChange) -> Option<(&str, &str)> {
    let key = &change.key;
    if key.is(resource::ENDPOINT_SLICES) {
        let service = change.states().last()?.meta().labels.get(LABEL_SERVICE_NAME);
        return Some((key.namespace(), service.map_or("", String::as_str)));
    }

    let is_plain_node = key.is(resource::NODES) && !ingress::changes_node_labels(change);
    is_plain_node.then_some(("", &key.name))
}

/// A change or batch, with the number of changes that were sent up to its end.
pub(super) type NumberedChange = (usize, NodeChange);

/// Sends the first change at once, and collects further ones during a pause.
pub(super) struct Batcher {
    sender: broadcast::Sender<NumberedChange>,
    sent: AtomicUsize,
    state: Mutex<BatcherState>,
}

struct BatcherState {
    pending: Vec<Arc<CacheChange>>,
    /// See [`Batcher::needed_by_new_pod`].
    needed_by_pods: usize,
    /// When a timer sends the pending changes.
    due: Option<Instant>,
    pause_end: Instant,
    /// Until this time, Nodes begin no batch. Any other change takes them along.
    long_pause_end: Instant,
}

impl Default for Batcher {
    fn default() -> Self {
        let now = Instant::now();
        let state = BatcherState {
            pending: Vec::new(),
            needed_by_pods: 0,
            due: None,
            pause_end: now,
            long_pause_end: now,
        };
        Self {
            sender: broadcast::Sender::new(BUFFERED),
            sent: AtomicUsize::new(0),
            state: Mutex::new(state),
        }
    }
}

impl Batcher {
    /// Also returns the number of the last change that the receiver won't get.
    pub(super) fn subscribe(&self) -> (usize, broadcast::Receiver<NumberedChange>) {
        let _no_sending = self.state.lock();
        (self.sent.load(Ordering::Relaxed), self.sender.subscribe())
    }

    /// The number of the last change that a pod may depend on, such as that of a Service in its
    /// environment. A new pod waits for it: ending the pause instead would wake all streams.
    pub(super) fn needed_by_new_pod(&self) -> usize {
        self.state.lock().needed_by_pods
    }

    /// Whether a node that has only got this far is too slow. The channel's own limit counts
    /// batches, which would let such a node hold on to far more memory.
    pub(super) fn is_too_far_behind(&self, number: usize) -> bool {
        self.sent.load(Ordering::Relaxed).wrapping_sub(number) > BUFFERED
    }

    pub(super) fn pause(&self) -> Duration {
        let tens = u32::try_from(self.sender.receiver_count() / 10).unwrap_or(u32::MAX);
        (PAUSE_PER_TEN_STREAMS * tens).min(PAUSE_MAX)
    }

    /// Begins a long pause unless one is running, and returns its end.
    pub(super) fn long_pause(&self) -> Instant {
        self.begin_long_pause(&mut self.state.lock())
    }

    fn begin_long_pause(&self, state: &mut BatcherState) -> Instant {
        let now = Instant::now();
        if state.long_pause_end <= now {
            state.long_pause_end = now + self.pause() * LONG_PAUSE_FACTOR;
        }
        state.long_pause_end
    }

    pub(super) fn add(self: &Arc<Self>, change: &Arc<CacheChange>) {
        let state = &mut *self.state.lock();
        if self.sender.receiver_count() == 0 {
            // They would be outdated for the next subscriber.
            state.needed_by_pods = 0;
            return state.pending.clear();
        }
        state.pending.push(Arc::clone(change));
        let is_node = change.key.is(resource::NODES);
        if !is_node && sequence(change).is_none() {
            state.needed_by_pods = self.sent.load(Ordering::Relaxed) + state.pending.len();
        }

        let due = match is_node {
            true => state.pause_end.max(state.long_pause_end),
            false => state.pause_end,
        };
        if due <= Instant::now() || state.pending.len() >= PENDING_MAX {
            self.send_pending(state);
        } else if state.due.is_none_or(|planned| due < planned) {
            state.due = Some(due);
            tokio::spawn(Arc::clone(self).send_at(due));
        }
    }

    async fn send_at(self: Arc<Self>, due: Instant) {
        sleep_until(due).await;
        let state = &mut *self.state.lock();
        // Otherwise the changes were sent early.
        if state.due == Some(due) {
            self.send_pending(state);
        }
    }

    fn send_pending(&self, state: &mut BatcherState) {
        let pending = std::mem::take(&mut state.pending);
        let is_batched = |change: &CacheChange| sequence(change).is_some();
        for run in pending.chunk_by(|a, b| is_batched(a) && is_batched(b)) {
            let change = match run {
                [single] if !is_batched(single) => NodeChange::Single(Arc::clone(single)),
                _ => NodeChange::Batch(Arc::new(ChangeBatch::new(run))),
            };
            let number = self.sent.fetch_add(run.len(), Ordering::Relaxed) + run.len();
            // Fails without subscribers, which is not an error.
            drop(self.sender.send((number, change)));
        }

        state.due = None;
        state.pause_end = Instant::now() + self.pause();
        self.begin_long_pause(state);
    }
}
