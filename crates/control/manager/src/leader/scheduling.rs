//! Runs the scheduler, in rounds. A pending pod starts one at once. Pods that arrive during a round
//! are scheduled in the next one together, so that their bindings share an fsync. Unschedulable
//! pods are retried when the cluster changes, and every 5 to 30 s. When there is nothing to
//! schedule, running pods are rebalanced.

mod bindings;
mod changes;
mod events;
mod evictions;
mod held;
mod round;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, Pod};
use pontoon_backoff::Backoff;
use pontoon_cache::CacheChange;
use pontoon_controllers::EventType;
use pontoon_model::docker_volumes::required_volumes;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_rbac::Identity;
use pontoon_scheduler::ClusterSnapshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use super::metrics;
use changes::{NEEDED, UnreadChanges};
use events::{reference, scheduler_event};
use evictions::{REBALANCE_BACKOFF, REBALANCE_INTERVAL};
use held::{HeldWrites, PodKey};
use waiting::{awaited_scheduler, is_pending};

/// After this number of pods the scheduler lets the other tasks of its thread run, among them the
/// connections of nodes.
const PODS_PER_TURN: usize = if cfg!(test) { 4 } else { 2048 };
/// Delay before unschedulable pods are retried after a change of the cluster.
const RETRY_AFTER_CHANGE: Duration = Duration::from_millis(100);

/// Schedules pods until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let view = Arc::clone(&leader.view);
    let mut scheduling = Scheduling::new(leader);
    let run = async {
        view.wait_until_listed(&NEEDED).await;
        scheduling.run().await;
    };
    tokio::select! {
        () = run => {}
        () = stop.cancelled() => {}
    }
    metrics::ACTIVE_PODS.set(0);
    metrics::UNSCHEDULABLE_PODS.set(0);
}

struct Scheduling {
    leader: Arc<Leader>,
    held: HeldWrites,
    /// The scheduler's view of nodes and pods.
    snapshot: ClusterSnapshot,
    /// Pods for the next round.
    pending: BTreeMap<PodKey, Arc<Pod>>,
    /// Pods that could not be scheduled or bound.
    unschedulable: BTreeMap<PodKey, UnschedulablePod>,
    /// The pods whose bindings have failed, and until when they are not retried.
    backoffs: BTreeMap<PodKey, (Backoff, Instant)>,
    /// When to retry the unschedulable pods. `None` if there are none.
    retry_at: Option<Instant>,
    /// Whether another pod on a node may make one of the unschedulable pods schedulable.
    waits_for_pods: bool,
    /// Whether the last round has left unschedulable pods pending, without their new reasons.
    has_deferred_updates: bool,
    /// After the scheduler has panicked, rounds are halved to find the pod that caused it: how many
    /// pods have yet to be tried, and the size of their rounds.
    bisection: Option<(usize, usize)>,
    /// Whether pods may preempt others. False after that has panicked.
    can_preempt: bool,
    /// When the running pods are rebalanced next.
    rebalance_at: Instant,
    /// The pause before that. It grows while there is nothing to do.
    rebalance_pause: Backoff,
}

struct UnschedulablePod {
    pod: Arc<Pod>,
    /// The reason in the pod's status. `None` if it is not reported there: the scheduler panicked,
    /// or the binding could not be written.
    reported_reason: Option<String>,
}

impl Scheduling {
    fn new(leader: Leader) -> Self {
        let objects = leader.objects.as_user(Arc::new(Identity::new("system:kube-scheduler", [])));
        Self {
            leader: Arc::new(Leader { objects, ..leader }),
            held: HeldWrites::default(),
            snapshot: ClusterSnapshot::new(),
            pending: BTreeMap::new(),
            unschedulable: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            retry_at: None,
            waits_for_pods: false,
            has_deferred_updates: false,
            bisection: None,
            can_preempt: true,
            rebalance_at: Instant::now() + REBALANCE_INTERVAL,
            rebalance_pause: REBALANCE_BACKOFF.start(),
        }
    }

    async fn run(&mut self) {
        loop {
            let mut changes = UnreadChanges::new(self.leader.view.subscribe());
            let all = self.reset();
            changes.collect_during(self.apply_changes(all)).await;
            while let Some(unread) = changes.take() {
                changes.collect_during(self.apply_changes(unread)).await;
                while let Some(ended) = self.held.next_end().now_or_never() {
                    self.settle(ended);
                }
                metrics::ACTIVE_PODS.set(self.pending.len());
                metrics::UNSCHEDULABLE_PODS.set(self.unschedulable.len());
                if !self.pending.is_empty() || self.is_retry_due() {
                    let began = Instant::now();
                    changes.collect_during(self.schedule_round()).await;
                    metrics::ROUNDS.observe(began.elapsed());
                    // A round that writes nothing has not let other tasks run.
                    tokio::task::yield_now().await;
                    continue;
                }
                tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(self.rebalance_at) => {
                        changes.collect_during(self.rebalance()).await;
                    }
                    ended = self.held.next_end() => self.settle(ended),
                    () = changes.wait() => {}
                    () = sleep_until(self.retry_at) => {}
                }
            }
        }
    }

    fn is_retry_due(&self) -> bool {
        self.retry_at.is_some_and(|at| at <= Instant::now())
    }

    /// Starts again from the complete watch cache.
    fn rebuild(&mut self) {
        self.reset().iter().for_each(|change| self.apply_change(change));
    }

    /// Forgets all but the held writes. Returns the objects of the watch cache, to be applied.
    fn reset(&mut self) -> Vec<CacheChange> {
        self.snapshot = ClusterSnapshot::new();
        self.pending.clear();
        self.unschedulable.clear();
        self.backoffs.clear();
        self.leader.view.read().changes()
    }

    async fn apply_changes(&mut self, changes: Vec<CacheChange>) {
        for (index, change) in changes.into_iter().enumerate() {
            yield_before(index).await;
            self.apply_change(&change);
        }
    }

    /// Applies a change of the watch cache to the snapshot and the pending pods.
    fn apply_change(&mut self, change: &CacheChange) {
        let key = &change.key;
        if key.is(resource::PODS) {
            let pod = change.new.as_ref().and_then(|entry| entry.get::<Pod>());
            self.apply_pod((key.namespace().to_owned(), key.name.clone()), pod);
        } else if key.is(resource::NODES) {
            let node = change.new.as_ref().and_then(|entry| entry.get::<Node>());
            if node.is_some_and(|node| !self.snapshot.is_changed_by(node)) {
                return;
            }
            match node {
                Some(node) => self.snapshot.upsert_node(node),
                None => self.snapshot.remove_node(&key.name),
            }
            self.rebalance_soon();
            self.retry_soon();
        } else if key.is(resource::PERSISTENT_VOLUMES) {
            match change.new.as_ref().and_then(|entry| entry.get::<PersistentVolume>()) {
                Some(volume) => self.snapshot.upsert_volume(volume),
                None => self.snapshot.remove_volume(&key.name),
            }
            self.retry_soon();
        } else if key.is(resource::PERSISTENT_VOLUME_CLAIMS)
            || key.resource.group == resource::STORAGE_CLASSES.group
        {
            self.retry_soon();
        } else if key.is(resource::NAMESPACES) {
            match change.new.as_ref().and_then(|entry| entry.get::<Namespace>()) {
                Some(namespace) => self.snapshot.upsert_namespace(namespace),
                None => self.snapshot.remove_namespace(&key.name),
            }
        }
    }

    fn apply_pod(&mut self, key: PodKey, pod: Option<&Arc<Pod>>) {
        let Some(pod) = pod else {
            self.snapshot.withdraw_nomination(&key.0, &key.1);
            self.snapshot.remove_pod(&key.0, &key.1);
            self.pending.remove(&key);
            self.unschedulable.remove(&key);
            self.backoffs.remove(&key);
            return self.retry_soon();
        };
        self.report_other_scheduler(&key, pod);
        let needs_node = self.upsert_pod(pod);
        let nominated = pod.status.as_ref().and_then(|s| s.nominated_node_name.as_deref());
        match nominated.filter(|node| !node.is_empty() && needs_node) {
            Some(node) => self.snapshot.nominate(pod, node),
            None => self.snapshot.withdraw_nomination(&key.0, &key.1),
        }
        if needs_node {
            // Usually this is our own status update. Retry the pod only if its spec has changed, or
            // if it was only waiting for the annotation with its volumes.
            let is_same = |known: &Pod| {
                known.spec == pod.spec && required_volumes(known) == required_volumes(pod)
            };
            match self.unschedulable.get_mut(&key) {
                Some(known) if is_same(&known.pod) => known.pod = pod.clone(),
                _ => {
                    self.pending.insert(key, pod.clone());
                }
            }
        } else {
            self.pending.remove(&key);
            self.unschedulable.remove(&key);
            if !is_pending(pod) {
                self.backoffs.remove(&key);
            }
            if self.waits_for_pods || pod.is_finished() {
                self.retry_soon();
            }
        }
    }

    /// Records an event if a pod waits for another scheduler, which owns the pod's status.
    fn report_other_scheduler(&self, key: &PodKey, pod: &Pod) {
        let Some(scheduler) = awaited_scheduler(pod) else { return };
        let message = format!(
            "Waiting for the scheduler {scheduler:?}; if it isn't installed, remove schedulerName"
        );
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let event = scheduler_event(EventType::Normal, "WaitingForScheduler", message);
        self.leader.recorder.record(reference(key.0.clone(), key.1.clone(), uid), event);
    }

    /// Updates a pod in the snapshot, where it counts as bound while a webhook holds up its
    /// binding. Returns whether it needs a node.
    fn upsert_pod(&mut self, pod: &Pod) -> bool {
        let Some(node) = self.held_node(pod) else {
            self.snapshot.upsert_pod(pod);
            return is_pending(pod);
        };
        let mut bound = pod.clone();
        bound.spec.get_or_insert_default().node_name = Some(node);
        self.snapshot.upsert_pod(&bound);
        false
    }

    /// The node of a pending pod whose binding a webhook holds up.
    fn held_node(&self, pod: &Pod) -> Option<String> {
        self.held.node_of(pod.metadata.uid.as_deref().filter(|_| is_pending(pod))?)
    }

    /// The cluster has changed, so retry the unschedulable pods soon.
    fn retry_soon(&mut self) {
        if !self.unschedulable.is_empty() {
            self.retry_within(RETRY_AFTER_CHANGE);
        }
    }

    fn retry_within(&mut self, delay: Duration) {
        let latest = Instant::now() + delay;
        self.retry_at = Some(self.retry_at.map_or(latest, |at| at.min(latest)));
    }
}

/// Lets other tasks run if the pod or change with this index begins another turn.
async fn yield_before(index: usize) {
    if index > 0 && index.is_multiple_of(PODS_PER_TURN) {
        tokio::task::yield_now().await;
    }
}

/// The result of `f`, or `None` if it panics.
fn catch_panic<T>(f: impl FnOnce() -> T) -> Option<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(f)).ok()
}

/// Sleeps until this time; `None`: forever.
async fn sleep_until(when: Option<Instant>) {
    match when {
        Some(when) => tokio::time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}
