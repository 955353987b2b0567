//! Runs the scheduler, in rounds. A pending pod starts one at once. Pods that arrive during a round
//! are scheduled in the next one together, so that their bindings share an fsync. Unschedulable
//! pods are retried when the cluster changes, and every 5 to 30 s. When there is nothing to
//! schedule, running pods are rebalanced.

mod changes;
mod evictions;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Namespace, Node, ObjectReference, PersistentVolume, Pod};
use pontoon_controllers::placement::avoid_failing_nodes;
use pontoon_controllers::volumes::{self, ClaimsOfPod};
use pontoon_controllers::{CacheChange, CachedObject, EventType, PlanAction};
use pontoon_model::names::MANAGER_SCHEDULER;
use pontoon_model::resource;
use pontoon_objects::{Patch, WriteOptions, WrittenPart};
use pontoon_scheduler::{ClusterSnapshot, Placement, SchedulingOutcome, schedule};
use serde_json::json;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use crate::events::EventDetails;
use changes::{NEEDED, UnreadChanges};
use evictions::REBALANCE_INTERVAL;
use waiting::{depends_on_pods, is_finished, is_pending, unschedulable_condition};

/// Most pods in one scheduling round.
const BATCH_MAX: usize = 8192;
/// Most results that are written at the same time: enough for several log entries.
const WRITES_MAX: usize = 512;
/// Delay before unschedulable pods are retried after a change of the cluster.
const RETRY_AFTER_CHANGE: Duration = Duration::from_millis(100);
/// Delay before unschedulable pods are retried without a change; longer if there are thousands.
const RETRY_WITHOUT_CHANGE: Duration = Duration::from_secs(5);
const RETRY_DELAY_PER_POD: Duration = Duration::from_millis(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// A pod that waits longer than this for its volumes says why.
const VOLUMES_EXPECTED_WITHIN: SignedDuration = SignedDuration::from_secs(30);
/// Delay before the retry if a binding could not be written.
const RETRY_AFTER_FAILED_WRITE: Duration = Duration::from_millis(200);

/// The namespace and name of a pod.
type PodKey = (String, String);

/// Schedules pods until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let view = Arc::clone(&leader.view);
    let mut scheduling = Scheduling {
        leader,
        snapshot: ClusterSnapshot::new(),
        pending: BTreeMap::new(),
        unschedulable: BTreeMap::new(),
        retry_at: None,
        waits_for_pods: false,
        rounds_of_one: 0,
        can_preempt: true,
        rebalance_at: Instant::now() + REBALANCE_INTERVAL,
        rebalance_pause: REBALANCE_INTERVAL,
    };
    let run = async {
        view.wait_until_listed(&NEEDED).await;
        scheduling.run().await;
    };
    tokio::select! {
        () = run => {}
        () = stop.cancelled() => {}
    }
}

struct Scheduling {
    leader: Leader,
    /// The scheduler's view of nodes and pods.
    snapshot: ClusterSnapshot,
    /// Pods for the next round.
    pending: BTreeMap<PodKey, Arc<Pod>>,
    /// Pods that could not be scheduled or bound.
    unschedulable: BTreeMap<PodKey, UnschedulablePod>,
    /// When to retry the unschedulable pods. `None` if there are none.
    retry_at: Option<Instant>,
    /// Whether another pod on a node may make one of the unschedulable pods schedulable.
    waits_for_pods: bool,
    /// How many of the next rounds have only one pod. After the scheduler has panicked, this finds
    /// the pod over which it did.
    rounds_of_one: usize,
    /// Whether pods may preempt others. False after that has panicked.
    can_preempt: bool,
    /// When the running pods are rebalanced next.
    rebalance_at: Instant,
    /// The pause before that. It grows while there is nothing to do.
    rebalance_pause: Duration,
}

struct UnschedulablePod {
    pod: Arc<Pod>,
    /// The reason in the pod's status. `None` if it is not reported there: the scheduler panicked,
    /// or the binding could not be written.
    reported_reason: Option<String>,
}

impl Scheduling {
    async fn run(&mut self) {
        loop {
            let mut changes = UnreadChanges::new(self.leader.view.subscribe());
            self.rebuild();
            while let Some(unread) = changes.take() {
                unread.into_iter().for_each(|change| self.apply_change(&change));
                if !self.pending.is_empty() || self.is_retry_due() {
                    changes.collect_during(self.schedule_round()).await;
                    // A round that writes nothing has not let other tasks run.
                    tokio::task::yield_now().await;
                    continue;
                }
                tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(self.rebalance_at) => {
                        changes.collect_during(self.rebalance()).await;
                    }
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
        self.snapshot = ClusterSnapshot::new();
        self.pending.clear();
        self.unschedulable.clear();
        let changes = self.leader.view.read().changes();
        for change in changes {
            self.apply_change(&change);
        }
    }

    /// Applies a change of the watch cache to the snapshot and the pending pods.
    fn apply_change(&mut self, change: &CacheChange) {
        let key = &change.key;
        if key.is(resource::PODS) {
            self.apply_pod((key.namespace().to_owned(), key.name.clone()), change.new.as_deref());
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
        } else if key.is(resource::PERSISTENT_VOLUME_CLAIMS) || key.is(resource::STORAGE_CLASSES) {
            self.retry_soon();
        } else if key.is(resource::NAMESPACES) {
            match change.new.as_ref().and_then(|entry| entry.get::<Namespace>()) {
                Some(namespace) => self.snapshot.upsert_namespace(namespace),
                None => self.snapshot.remove_namespace(&key.name),
            }
        }
    }

    fn apply_pod(&mut self, key: PodKey, entry: Option<&CachedObject>) {
        let Some(pod) = entry.and_then(|entry| entry.get::<Pod>()) else {
            self.snapshot.withdraw_nomination(&key.0, &key.1);
            self.snapshot.remove_pod(&key.0, &key.1);
            self.pending.remove(&key);
            self.unschedulable.remove(&key);
            return self.retry_soon();
        };
        self.snapshot.upsert_pod(pod);
        let nominated = pod.status.as_ref().and_then(|s| s.nominated_node_name.as_deref());
        match nominated.filter(|node| !node.is_empty() && is_pending(pod)) {
            Some(node) => self.snapshot.nominate(pod, node),
            None => self.snapshot.withdraw_nomination(&key.0, &key.1),
        }
        if is_pending(pod) {
            // Usually this is our own status update. Retry the pod only if its spec has changed.
            match self.unschedulable.get_mut(&key) {
                Some(known) if known.pod.spec == pod.spec => known.pod = pod.clone(),
                _ => {
                    self.pending.insert(key, pod.clone());
                }
            }
        } else {
            self.pending.remove(&key);
            self.unschedulable.remove(&key);
            if self.waits_for_pods || is_finished(pod) {
                self.retry_soon();
            }
        }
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

    /// Schedules the pending pods, and writes the results.
    async fn schedule_round(&mut self) {
        if self.is_retry_due() {
            (self.retry_at, self.waits_for_pods) = (None, false);
            for (key, UnschedulablePod { pod, .. }) in &self.unschedulable {
                self.pending.entry(key.clone()).or_insert_with(|| pod.clone());
            }
        }
        let max = if self.rounds_of_one > 0 { 1 } else { BATCH_MAX };
        self.rounds_of_one = self.rounds_of_one.saturating_sub(1);
        let keys: Vec<PodKey> = self.pending.keys().take(max).cloned().collect();
        let pods: Vec<Arc<Pod>> = keys.iter().filter_map(|key| self.pending.remove(key)).collect();
        if pods.is_empty() {
            return;
        }
        volumes::prepare_scheduling(&self.leader.view.read(), &mut self.snapshot, &pods);
        let now = Timestamp::now();
        avoid_failing_nodes(now, &self.leader.view.read(), &mut self.snapshot, &pods);
        let seed = rand::random();
        let Some(placements) = catch_panic(|| schedule(&mut self.snapshot, &pods, seed)) else {
            return self.recover_from_panic(keys, pods);
        };
        let mut placed: Vec<_> = pods.iter().zip(&placements).collect();
        // A node whose pods are bound together gets them in one message, and answers with one.
        placed.sort_by_key(|(_, placement)| match &placement.outcome {
            SchedulingOutcome::Node(node) => Ok(node),
            SchedulingOutcome::Unschedulable(_) => Err(()),
        });
        let writes: Vec<_> =
            placed.iter().map(|(pod, placement)| self.apply_placement(pod, placement)).collect();
        let outcomes: Vec<PodOutcome> =
            futures::stream::iter(writes).buffered(WRITES_MAX).collect().await;
        let mut has_failed_write = false;
        let mut unschedulable = Vec::new();
        for ((pod, placement), outcome) in placed.into_iter().zip(outcomes) {
            let key = (placement.namespace.clone(), placement.name.clone());
            match outcome {
                PodOutcome::Bound => {
                    self.unschedulable.remove(&key);
                }
                PodOutcome::Unschedulable(reason) => {
                    unschedulable.push(Arc::clone(pod));
                    self.park(key, pod, Some(reason));
                }
                // It keeps its place in the snapshot.
                PodOutcome::WaitsForVolumes(reason) => self.park(key, pod, reason),
                PodOutcome::NotBound => {
                    // The scheduler has placed the pod on its node in the snapshot.
                    self.snapshot.remove_pod(&key.0, &key.1);
                    has_failed_write = true;
                    self.park(key, pod, None);
                }
            }
        }
        self.preempt(unschedulable).await;
        if !self.unschedulable.is_empty() {
            let count = u32::try_from(self.unschedulable.len()).unwrap_or(u32::MAX);
            let delay = match has_failed_write {
                true => RETRY_AFTER_FAILED_WRITE,
                false => (RETRY_DELAY_PER_POD * count).clamp(RETRY_WITHOUT_CHANGE, RETRY_DELAY_MAX),
            };
            self.retry_within(delay);
        }
    }

    /// Leaves a pod out of further rounds until the next retry.
    fn park(&mut self, key: PodKey, pod: &Arc<Pod>, reported_reason: Option<String>) {
        self.waits_for_pods |= depends_on_pods(pod);
        let pod = UnschedulablePod { pod: pod.clone(), reported_reason };
        self.unschedulable.insert(key, pod);
    }

    /// Handles a panic of the scheduler in a round with these pods: schedules them again one by
    /// one. A pod that alone makes it panic is parked like an unschedulable one.
    fn recover_from_panic(&mut self, keys: Vec<PodKey>, pods: Vec<Arc<Pod>>) {
        let unschedulable = std::mem::take(&mut self.unschedulable);
        let pending = std::mem::take(&mut self.pending);
        // The panic may have left the snapshot inconsistent.
        self.rebuild();
        // Rebuilding has made all of these pending, among them the pod that causes the panic.
        self.pending = pending;
        self.unschedulable = unschedulable;
        if let ([key], [pod]) = (keys.as_slice(), pods.as_slice()) {
            tracing::error!(namespace = key.0, pod = key.1, "the scheduler panicked over a pod");
            self.park(key.clone(), pod, None);
            self.retry_at.get_or_insert(Instant::now() + RETRY_WITHOUT_CHANGE);
            return;
        }
        tracing::error!("the scheduler panicked; the pods are scheduled one by one");
        self.rounds_of_one = pods.len();
        self.pending.extend(keys.into_iter().zip(pods));
    }

    /// Writes where the scheduler has placed the pod, or why it could not.
    async fn apply_placement(&self, pod: &Arc<Pod>, placement: &Placement) -> PodOutcome {
        match &placement.outcome {
            SchedulingOutcome::Node(node) => {
                let claims = volumes::claims_of_pod(&self.leader.view.read(), pod, node);
                match claims {
                    ClaimsOfPod::Bound => self.bind(pod, placement, node).await,
                    ClaimsOfPod::Waiting(actions) => {
                        self.select_node(actions).await;
                        PodOutcome::WaitsForVolumes(self.report_waiting(pod, placement).await)
                    }
                }
            }
            SchedulingOutcome::Unschedulable(reason) => {
                let lost_volume = volumes::where_volumes_are(&self.leader.view.read(), pod);
                let reason = [Some(reason.to_string()), lost_volume];
                let reason = reason.into_iter().flatten().collect::<Vec<_>>().join(" ");
                self.report_reason(pod, placement, &reason).await;
                PodOutcome::Unschedulable(reason)
            }
        }
    }

    /// Reports why a pod has waited for its volumes for long. Returns the reason.
    async fn report_waiting(&self, pod: &Pod, placement: &Placement) -> Option<String> {
        let created = pod.metadata.creation_timestamp.as_ref()?.0;
        if Timestamp::now().duration_since(created) < VOLUMES_EXPECTED_WITHIN {
            return None;
        }
        let reason = volumes::why_unbound(&self.leader.view.read(), pod)?;
        self.report_reason(pod, placement, &reason).await;
        Some(reason)
    }

    /// Reports why a pod is pending, unless that was done before.
    async fn report_reason(&self, pod: &Pod, placement: &Placement, reason: &str) {
        let key = (placement.namespace.clone(), placement.name.clone());
        let known = self.unschedulable.get(&key);
        // After a rebuild or a change of leader, only the pod's status has the last reason.
        let in_status = || unschedulable_condition(pod)?.message.as_deref();
        let reported_reason = known.and_then(|known| known.reported_reason.as_deref());
        if reported_reason.or_else(in_status) != Some(reason) {
            self.report_unschedulable(pod, placement, reason).await;
        }
    }

    /// Tells the persistent volume controller where the volumes of a pod's claims are needed. If a
    /// write fails, the pod is scheduled again later.
    async fn select_node(&self, actions: Vec<PlanAction>) {
        let options = WriteOptions::by(MANAGER_SCHEDULER);
        for action in actions {
            let PlanAction::Patch { key, patch, .. } = action else { continue };
            let (namespace, patch) = (key.namespace.as_deref(), Patch::Merge(patch));
            let patched = self
                .leader
                .objects
                .patch(key.resource, namespace, &key.name, &patch, WrittenPart::None, &options)
                .await;
            match patched {
                Ok(claim) => self.leader.view.apply_written(claim),
                Err(status) => {
                    tracing::debug!(
                        claim = key.name,
                        error = status.message,
                        "cannot select a node"
                    );
                }
            }
        }
    }

    /// Binds the pod to the node, and records an event.
    async fn bind(&self, pod: &Pod, placement: &Placement, node: &str) -> PodOutcome {
        let bound = self
            .leader
            .objects
            .bind(&placement.namespace, &placement.name, Some(&placement.uid), node)
            .await;
        match bound {
            Ok(object) => {
                self.leader.view.apply_written(object);
                let (namespace, name) = (&placement.namespace, &placement.name);
                let message = format!("Successfully assigned {namespace}/{name} to {node}");
                self.leader.recorder.record(
                    reference(pod),
                    scheduler_event(EventType::Normal, "Scheduled", message),
                );
                PodOutcome::Bound
            }
            // It was deleted, or has been bound before.
            Err(status) if status.is_not_found() || status.is_conflict() => PodOutcome::Bound,
            Err(status) => {
                tracing::warn!(
                    pod = placement.name,
                    node,
                    error = status.message,
                    "cannot bind a pod"
                );
                PodOutcome::NotBound
            }
        }
    }

    /// Records the reason in the pod's status and in an event.
    async fn report_unschedulable(&self, pod: &Pod, placement: &Placement, reason: &str) {
        let since = unschedulable_condition(pod).and_then(|old| old.last_transition_time.as_ref());
        let since = since.map_or_else(Timestamp::now, |time| time.0);
        let condition = json!({
            "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": reason,
            "lastTransitionTime": format!("{since:.0}"),
        });
        let patch = Patch::Strategic(json!({
            "metadata": { "uid": placement.uid },
            "status": { "phase": "Pending", "conditions": [condition] },
        }));
        let options = WriteOptions::by(MANAGER_SCHEDULER);
        let namespace = Some(placement.namespace.as_str());
        let patched = self
            .leader
            .objects
            .patch(
                resource::PODS,
                namespace,
                &placement.name,
                &patch,
                WrittenPart::Status,
                &options,
            )
            .await;
        if let Err(status) = patched {
            tracing::debug!(
                pod = placement.name,
                error = status.message,
                "cannot update the status of an unschedulable pod"
            );
        }
        let event = scheduler_event(EventType::Warning, "FailedScheduling", reason.to_owned());
        self.leader.recorder.record(reference(pod), event);
    }
}

/// The result of `f`, or `None` if it panics.
fn catch_panic<T>(f: impl FnOnce() -> T) -> Option<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(f)).ok()
}

/// What has become of a pod in a scheduling round.
enum PodOutcome {
    /// The pod is bound, or was deleted.
    Bound,
    /// No node is suitable, for this reason.
    Unschedulable(String),
    /// The node was chosen, but the pod's volumes are not there yet. The reason is set if it was
    /// reported.
    WaitsForVolumes(Option<String>),
    /// The binding could not be written.
    NotBound,
}

/// An event of the scheduler about a pod.
fn scheduler_event(kind: EventType, reason: &'static str, message: String) -> EventDetails {
    let (reason, at) = (reason.into(), Timestamp::now());
    EventDetails { kind, reason, message, at, component: "pontoon-scheduler", host: None }
}

/// The reference to a pod in an event.
fn reference(pod: &Pod) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Sleeps until this time; `None`: forever.
async fn sleep_until(when: Option<Instant>) {
    match when {
        Some(when) => tokio::time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}
