//! One scheduling round: chooses nodes for the pending pods, and writes the results.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_backoff::Schedule;
use pontoon_cache::Key;
use pontoon_controllers::placement::describe_services;
use pontoon_controllers::volumes::{self, ClaimsOfPod};
use pontoon_controllers::{EventType, PlanAction};
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::{CONDITION_NO_ROOM, MANAGER_SCHEDULER};
use pontoon_model::pod_state::{PodConditionType, PodPhase};
use pontoon_model::resource;
use pontoon_scheduler::{Explanation, NoRoom, Placement, SchedulingOutcome, schedule};
use serde_json::json;
use tokio::time::Instant;

use super::bindings::bind_all;
use super::events::{reference, scheduler_event};
use super::held::{EndedWrite, PlannedBinding};
use super::waiting::{depends_on_pods, is_pending, unschedulable_condition};
use super::{PODS_PER_TURN, PodKey, Scheduling, UnschedulablePod, catch_panic, yield_before};
use crate::leader::metrics;

/// Most pods in one scheduling round. The more there are, the more of them share a message to their
/// node.
const BATCH_MAX: usize = 65_536;
/// Most unschedulable pods that get a new reason in one round. The others stay pending, so that new
/// pods do not wait for all of these writes.
const UPDATES_MAX: usize = if cfg!(test) { 4 } else { 4096 };
/// Most updates of pods at the same time: enough for several log entries.
const WRITES_MAX: usize = 512;
/// Delay before unschedulable pods are retried without a change; longer if there are thousands.
const RETRY_WITHOUT_CHANGE: Duration = Duration::from_secs(5);
const RETRY_DELAY_PER_POD: Duration = Duration::from_millis(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// A pod that waits longer than this for its volumes says why.
const VOLUMES_EXPECTED_WITHIN: SignedDuration = SignedDuration::from_secs(30);
/// A pod's delays before the retries if its binding could not be written, or its node had changed.
const BINDING_BACKOFF: Schedule =
    Schedule::new(Duration::from_millis(200), Duration::from_secs(10));

impl Scheduling {
    /// Schedules the pending pods, and writes the results.
    pub(super) async fn schedule_round(&mut self) {
        // A retry would put the same pods before the deferred ones again.
        if self.is_retry_due() && (!self.has_deferred_updates || self.pending.is_empty()) {
            self.retry_unschedulable();
        }
        let max = self.bisection.map_or(BATCH_MAX, |(_, size)| size);
        self.bisection =
            self.bisection.filter(|(left, _)| *left > max).map(|(left, _)| (left - max, max));
        self.has_deferred_updates = false;
        let pending = std::iter::from_fn(|| self.pending.pop_first()).take(max);
        let mut pods: Vec<Arc<Pod>> = pending.map(|(_, pod)| pod).collect();
        sort_by_priority(&mut pods);
        let Some(placements) = self.place(&pods).await else {
            return self.recover_from_panic(pods);
        };
        let RoundWrites { bindings, updates, mut unschedulable } =
            self.plan_writes(pods, placements).await;
        let writes: Vec<_> = updates.iter().map(|(pod, update)| self.update(pod, update)).collect();
        let writes = futures::stream::iter(writes).buffered(WRITES_MAX).collect::<Vec<_>>();
        let (not_bound, reasons) =
            tokio::join!(bind_all(&self.leader, &self.held, &self.snapshot, bindings), writes);
        for ((pod, update), reason) in updates.into_iter().zip(reasons) {
            self.park(key_of(&pod), &pod, reason);
            if matches!(update, PendingUpdate::Unschedulable(..)) {
                unschedulable.push(pod);
            }
        }
        metrics::NOT_BOUND.add(not_bound.len() as u64);
        not_bound.iter().for_each(|pod| self.back_off(pod));
        sort_by_priority(&mut unschedulable);
        for (turn, pods) in unschedulable.chunks(PODS_PER_TURN).enumerate() {
            yield_before(turn * PODS_PER_TURN).await;
            self.preempt(pods.to_vec()).await;
        }
        if !self.unschedulable.is_empty() {
            let count = u32::try_from(self.unschedulable.len()).unwrap_or(u32::MAX);
            let delay = (RETRY_DELAY_PER_POD * count).clamp(RETRY_WITHOUT_CHANGE, RETRY_DELAY_MAX);
            self.retry_within(delay);
        }
    }

    /// Makes the unschedulable pods pending, except those that still back off.
    fn retry_unschedulable(&mut self) {
        (self.retry_at, self.waits_for_pods) = (None, false);
        let (now, mut waits) = (Instant::now(), Vec::new());
        for (key, UnschedulablePod { pod, .. }) in &self.unschedulable {
            match self.backoffs.get(key) {
                Some((_, until)) if *until > now => waits.push(*until - now),
                _ => _ = self.pending.entry(key.clone()).or_insert_with(|| pod.clone()),
            }
        }
        if let Some(wait) = waits.into_iter().min() {
            self.retry_within(wait.max(BINDING_BACKOFF.first()));
        }
    }

    /// Parks a pod that was placed but not bound, for longer each time.
    fn back_off(&mut self, pod: &Arc<Pod>) {
        let (key, now) = (key_of(pod), Instant::now());
        self.snapshot.remove_pod(&key.0, &key.1);
        let (backoff, until) =
            self.backoffs.entry(key.clone()).or_insert((BINDING_BACKOFF.start(), now));
        let delay = backoff.next_exact_delay();
        *until = now + delay;
        self.park(key, pod, None);
        self.retry_within(delay);
    }

    /// Corrects the snapshot after a binding or an eviction that a webhook had held up.
    pub(super) fn settle(&mut self, ended: EndedWrite) {
        let has_failed = matches!(ended, EndedWrite::Failed(_));
        let (EndedWrite::Failed(key) | EndedWrite::Binding(key)) = ended;
        let pod = self.leader.view.read().get::<Pod>(Some(&key.0), &key.1).cloned();
        match pod {
            Some(pod) if has_failed && is_pending(&pod) && self.held_node(&pod).is_none() => {
                self.pending.remove(&key);
                self.back_off(&pod);
            }
            pod => self.apply_pod(key, pod.as_ref()),
        }
    }

    /// Patches an object. If that fails, a later round does it again.
    pub(super) async fn patch(&self, key: Key, patch: Patch, sub: WrittenPart) {
        let leader = Arc::clone(&self.leader);
        let write = async move {
            let (namespace, options) =
                (key.namespace.as_deref(), WriteOptions::by(MANAGER_SCHEDULER));
            match leader
                .objects
                .patch(key.resource, namespace, &key.name, &patch, sub, &options)
                .await
            {
                Ok(patched) => leader.view.apply_written(patched),
                Err(status) => {
                    tracing::debug!(%key, error = status.message, "the scheduler cannot patch");
                }
            }
            Ok(())
        };
        self.held.run(Box::pin(write)).await;
    }

    /// Chooses the nodes of pods that are sorted by priority. `None` if the scheduler panics.
    async fn place(&mut self, pods: &[Arc<Pod>]) -> Option<Vec<Placement>> {
        volumes::prepare_scheduling(&self.leader.view.read(), &mut self.snapshot, pods);
        describe_services(Timestamp::now(), &self.leader.view.read(), &mut self.snapshot, pods);
        let (mut placements, seed) = (Vec::with_capacity(pods.len()), rand::random());
        for pods in pods.chunks(PODS_PER_TURN) {
            yield_before(placements.len()).await;
            placements.extend(catch_panic(|| schedule(&mut self.snapshot, pods, seed))?);
        }
        Some(placements)
    }

    /// Leaves a pod out of further rounds until the next retry.
    fn park(&mut self, key: PodKey, pod: &Arc<Pod>, reported_reason: Option<String>) {
        self.waits_for_pods |= depends_on_pods(pod);
        let pod = UnschedulablePod { pod: pod.clone(), reported_reason };
        self.unschedulable.insert(key, pod);
    }

    /// Handles a panic of the scheduler in a round with these pods: schedules them again in two
    /// halves. A pod that alone makes it panic is parked like an unschedulable one.
    pub(super) fn recover_from_panic(&mut self, pods: Vec<Arc<Pod>>) {
        let unschedulable = std::mem::take(&mut self.unschedulable);
        let pending = std::mem::take(&mut self.pending);
        // The panic may have left the snapshot inconsistent.
        self.rebuild();
        // Rebuilding has made all of these pending, among them the pod that causes the panic.
        self.pending = pending;
        self.unschedulable = unschedulable;
        if let [pod] = pods.as_slice() {
            let key = key_of(pod);
            tracing::error!(namespace = key.0, pod = key.1, "the scheduler panicked over a pod");
            self.park(key, pod, None);
            self.bisection = None;
            self.retry_at.get_or_insert(Instant::now() + RETRY_WITHOUT_CHANGE);
            return;
        }
        tracing::error!("the scheduler panicked; the pods are scheduled in smaller rounds");
        self.bisection = Some((pods.len(), pods.len().div_ceil(2)));
        self.pending.extend(pods.into_iter().map(|pod| (key_of(&pod), pod)));
    }

    /// Sorts the pods of a round by what has to be written. It keeps no pod that is to be bound, so
    /// that each binding frees the memory of the pod's old version.
    async fn plan_writes(
        &mut self,
        pods: Vec<Arc<Pod>>,
        placements: Vec<Placement>,
    ) -> RoundWrites {
        let mut round = RoundWrites::default();
        for (index, (pod, placement)) in pods.into_iter().zip(placements).enumerate() {
            yield_before(index).await;
            let Placement { namespace, name, uid, outcome } = placement;
            let key = (namespace, name);
            let update = match outcome {
                SchedulingOutcome::Node(node) => {
                    let claims = volumes::claims_of_pod(&self.leader.view.read(), &pod, &node);
                    let ClaimsOfPod::Waiting(actions) = claims else {
                        self.unschedulable.remove(&key);
                        round.bindings.push(PlannedBinding {
                            namespace: key.0,
                            name: key.1,
                            uid,
                            node,
                        });
                        continue;
                    };
                    PendingUpdate::WaitsForVolumes(actions)
                }
                SchedulingOutcome::Unschedulable(why) => {
                    metrics::UNSCHEDULABLE.increment();
                    let (reason, no_room) = (self.reason(&pod, &why), why.no_room());
                    if self.is_reported(&key, &pod, &reason, no_room) {
                        self.park(key, &pod, Some(reason));
                        round.unschedulable.push(pod);
                        continue;
                    }
                    if round.updates.len() >= UPDATES_MAX {
                        self.has_deferred_updates = true;
                        self.pending.insert(key, pod);
                        continue;
                    }
                    PendingUpdate::Unschedulable(reason, no_room)
                }
            };
            round.updates.push((pod, update));
        }
        round
    }

    /// The message for the status of an unschedulable pod.
    fn reason(&self, pod: &Pod, why: &Explanation) -> String {
        let cache = self.leader.view.read();
        let shortage = || why.lacks_storage().then(|| volumes::storage_shortage(&cache, pod))?;
        let driver = || volumes::missing_driver(&cache, pod);
        match volumes::where_volumes_are(&cache, pod).or_else(driver).or_else(shortage) {
            Some(volumes) => format!("{why} {volumes}"),
            None => why.to_string(),
        }
    }

    /// Whether this reason was the last one that was reported for this generation of the pod.
    fn is_reported(&self, key: &PodKey, pod: &Pod, reason: &str, no_room: NoRoom) -> bool {
        let known = self.unschedulable.get(key);
        // After a rebuild or a change of leader, only the pod's status has the last reason.
        let in_status = || {
            unschedulable_condition(pod)?.message.as_deref().filter(|_| NoRoom::of(pod) == no_room)
        };
        let reported_reason = known.and_then(|known| known.reported_reason.as_deref());
        let is_outdated = unschedulable_condition(pod)
            .is_some_and(|condition| condition.observed_generation != pod.metadata.generation);
        reported_reason.or_else(in_status) == Some(reason) && !is_outdated
    }

    /// Writes the update for a pod that cannot be bound yet. Returns the reason in its status.
    async fn update(&self, pod: &Pod, update: &PendingUpdate) -> Option<String> {
        let (reason, no_room) = match update {
            PendingUpdate::Unschedulable(reason, no_room) => (reason.clone(), *no_room),
            PendingUpdate::WaitsForVolumes(actions) => {
                self.select_node(actions).await;
                let created = pod.metadata.creation_timestamp.as_ref()?.0;
                if Timestamp::now().duration_since(created) < VOLUMES_EXPECTED_WITHIN {
                    return None;
                }
                (volumes::why_unbound(&self.leader.view.read(), pod)?, NoRoom::default())
            }
        };
        if !self.is_reported(&key_of(pod), pod, &reason, no_room) {
            self.report_unschedulable(pod, &reason, no_room).await;
        }
        Some(reason)
    }

    /// Tells the persistent volume controller where the volumes of a pod's claims are needed. If a
    /// write fails, the pod is scheduled again later.
    async fn select_node(&self, actions: &[PlanAction]) {
        for action in actions {
            let PlanAction::Patch { key, patch, .. } = action else { continue };
            self.patch(key.clone(), Patch::Merge(patch.clone()), WrittenPart::None).await;
        }
    }

    /// Records the reason in the pod's status and in an event.
    async fn report_unschedulable(&self, pod: &Pod, reason: &str, no_room: NoRoom) {
        let ((namespace, name), uid) = (key_of(pod), pod.metadata.uid.clone().unwrap_or_default());
        let since = unschedulable_condition(pod).and_then(|old| old.last_transition_time.as_ref());
        let since = since.map_or_else(Timestamp::now, |time| time.0);
        let since = format!("{since:.0}");
        let scheduled = json!({
            "type": PodConditionType::Scheduled, "status": ConditionStatus::False,
            "reason": "Unschedulable", "message": reason,
            "lastTransitionTime": since, "observedGeneration": pod.metadata.generation,
        });
        let room = match no_room.reason() {
            Some(reason) => json!({
                "type": CONDITION_NO_ROOM, "status": ConditionStatus::True,
                "reason": reason, "lastTransitionTime": since,
            }),
            None => json!({"type": CONDITION_NO_ROOM, "$patch": "delete"}),
        };

        let patch = Patch::Strategic(json!({
            "metadata": { "uid": uid },
            "status": { "phase": PodPhase::Pending, "conditions": [scheduled, room] },
        }));
        self.patch(Key::new(resource::PODS, Some(&namespace), &name), patch, WrittenPart::Status)
            .await;
        let event = scheduler_event(EventType::Warning, "FailedScheduling", reason.to_owned());
        self.leader.recorder.record(reference(namespace, name, uid), event);
    }
}

/// The results of a scheduling round.
#[derive(Default)]
struct RoundWrites {
    bindings: Vec<PlannedBinding>,
    updates: Vec<(Arc<Pod>, PendingUpdate)>,
    /// The pods that are unschedulable for the same reason as before.
    unschedulable: Vec<Arc<Pod>>,
}

/// What has to be written for a pod that cannot be bound now.
enum PendingUpdate {
    /// No node is suitable, for this new reason.
    Unschedulable(String, NoRoom),
    /// The node was chosen, but the pod's volumes are not there yet. The actions request them. The
    /// pod keeps its place in the snapshot.
    WaitsForVolumes(Vec<PlanAction>),
}

/// Sorts the most important pods first, and keeps the order of equal ones.
fn sort_by_priority(pods: &mut [Arc<Pod>]) {
    pods.sort_by_cached_key(|pod| Reverse(pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0)));
}

fn key_of(pod: &Pod) -> PodKey {
    let meta = &pod.metadata;
    (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
}
