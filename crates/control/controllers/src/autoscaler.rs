//! The controller of HorizontalPodAutoscalers. Unlike the others, it needs more than the cache: the
//! samples of the pods, the answers of adapters, and what it has recommended before. So the leader
//! runs it apart from them.
//!
//! A round has two steps. [`decide`] says whether the target gets another size, and
//! [`Decision::finish`] plans the status and the events once it is known how that went.

mod adapter;
mod amount;
mod behavior;
mod metric;
mod status;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricStatus};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::{Cache, Key};
use pontoon_model::pod_state::PodExt;

use crate::edit;
use crate::plan::{EventType, Plan, PlanAction};
pub use adapter::{MetricAnswers, MetricQuery};
use behavior::Behavior;
pub use behavior::ScalingHistory;
use metric::Measurement;
use status::{ABLE_TO_SCALE, SCALING_ACTIVE, SCALING_LIMITED, StatusDraft};
use target::ScaleTarget;

/// The source of the controller's events.
pub const NAME: &str = "horizontal-pod-autoscaler";
/// The time between two rounds.
pub const INTERVAL: Duration = Duration::from_secs(15);
/// The same while pods run that have no samples yet.
const INTERVAL_WITHOUT_SAMPLES: Duration = Duration::from_secs(5);

/// What a container uses.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub at: Timestamp,
    /// The time before that over which the use of CPU is averaged.
    pub window: SignedDuration,
    pub cpu_nanocores: u64,
    pub memory_bytes: u64,
}

/// The newest samples by the uid of the pod and the name of the container.
pub type Samples = BTreeMap<String, BTreeMap<String, Sample>>;

/// The nodes whose samples an autoscaler needs.
pub fn nodes(key: &Key, cache: &Cache) -> BTreeSet<String> {
    let autoscaler = cache.get::<HorizontalPodAutoscaler>(key.namespace.as_deref(), &key.name);
    let target = autoscaler.and_then(|autoscaler| ScaleTarget::find(autoscaler, cache).ok());
    let pods = target.map(|target| target.pods(cache)).unwrap_or_default();
    pods.into_iter().filter_map(|pod| pod.node_name()).map(str::to_owned).collect()
}

/// What an autoscaler needs from adapters, by the index of the metric.
pub fn queries(key: &Key, cache: &Cache) -> Vec<(usize, Result<MetricQuery, String>)> {
    let autoscaler = cache.get::<HorizontalPodAutoscaler>(key.namespace.as_deref(), &key.name);
    let Some(autoscaler) = autoscaler else { return Vec::new() };
    let target = ScaleTarget::find(autoscaler, cache).ok().filter(|target| target.replicas > 0);
    let Some(target) = target else { return Vec::new() };
    let metrics = autoscaler.spec.metrics.iter().flatten().enumerate();
    let query = |(index, spec)| {
        Some((index, adapter::query(spec, adapter::source(spec)?.0, &target, cache)))
    };
    metrics.filter_map(query).collect()
}

/// What has been measured for a round.
#[derive(Clone, Copy)]
pub struct Readings<'r> {
    pub samples: &'r Samples,
    pub answers: &'r MetricAnswers,
}

/// A change of the target's size.
struct Rescale {
    patch: PlanAction,
    from: i32,
    to: i32,
    reason: String,
}

/// The first step of a round.
pub struct Decision {
    now: Timestamp,
    key: Key,
    autoscaler: Arc<HorizontalPodAutoscaler>,
    regarding: ObjectReference,
    draft: StatusDraft,
    rescale: Option<Rescale>,
    next_round: Duration,
}

/// Decides on the size of an autoscaler's target; `None` if the autoscaler is gone. `history` is
/// what this leader remembers of it.
pub fn decide(
    now: Timestamp,
    key: &Key,
    cache: &Cache,
    readings: Readings<'_>,
    history: &mut ScalingHistory,
) -> Option<Decision> {
    let autoscaler = cache.get::<HorizontalPodAutoscaler>(key.namespace.as_deref(), &key.name);
    let autoscaler = autoscaler.filter(|found| found.metadata.deletion_timestamp.is_none())?;
    let mut decision = Decision {
        now,
        key: key.clone(),
        autoscaler: Arc::clone(autoscaler),
        regarding: edit::object_reference(cache, key),
        draft: StatusDraft::new(autoscaler.status.clone().unwrap_or_default(), now),
        rescale: None,
        next_round: INTERVAL,
    };
    match ScaleTarget::find(autoscaler, cache) {
        Ok(target) => decision.size(&target, cache, readings, history),
        Err(why) => {
            let message = format!("the autoscaler cannot read the size of its target: {why}");
            decision.draft.fail(ABLE_TO_SCALE, "FailedGetScale", message);
            decision.draft.status.current_metrics = None;
            *history = ScalingHistory::default();
        }
    }
    Some(decision)
}

impl Decision {
    /// The patch that gives the target its new size.
    pub fn rescale(&self) -> Option<&PlanAction> {
        self.rescale.as_ref().map(|rescale| &rescale.patch)
    }

    /// Plans the status, if it has changed, and the events. `refusal` is why the patch of
    /// [`Decision::rescale`] has failed.
    pub fn finish(mut self, refusal: Option<&str>, history: &mut ScalingHistory) -> Plan {
        let mut plan = Plan { requeue_after: Some(self.next_round), ..Plan::none() };
        match (&self.rescale, refusal) {
            (Some(Rescale { from, to, reason, .. }), None) => {
                history.record_change(self.now, to - from);
                let message = format!("the target was scaled to {to}");
                self.draft.set(ABLE_TO_SCALE, true, "SucceededRescale", message);
                self.draft.status.last_scale_time = Some(Time(status::in_seconds(self.now)));
                let message = format!("New size: {to}; reason: {reason}");
                plan.event(&self.regarding, EventType::Normal, "SuccessfulRescale", message);
            }
            (Some(Rescale { to, .. }), Some(why)) => {
                let message = format!("the target cannot be scaled to {to}: {why}");
                self.draft.fail(ABLE_TO_SCALE, "FailedUpdateScale", message);
            }
            (None, _) => {}
        }
        let (mut status, new_failures) = self.draft.finish();
        let (meta, old) = (&self.autoscaler.metadata, self.autoscaler.status.as_ref());
        let shown = old.and_then(|old| old.current_metrics.as_ref());
        if let (Some(shown), Some(measured)) = (shown, &mut status.current_metrics)
            && metric::are_alike(shown, measured)
        {
            measured.clone_from(shown);
        }
        plan.actions.extend(edit::status_patch(&self.key, meta, old, &status));
        for (reason, message) in new_failures {
            plan.event(&self.regarding, EventType::Warning, reason, message);
        }
        plan
    }

    fn size(
        &mut self,
        target: &ScaleTarget<'_>,
        cache: &Cache,
        Readings { samples, answers }: Readings<'_>,
        history: &mut ScalingHistory,
    ) {
        let autoscaler = Arc::clone(&self.autoscaler);
        let (spec, current) = (&autoscaler.spec, target.replicas);
        let min = spec.min_replicas.unwrap_or(1);
        let status = &mut self.draft.status;
        history.observe(self.now, current, status.last_scale_time.as_ref().map(|time| time.0));
        (status.current_replicas, status.desired_replicas) = (Some(current), current);
        status.current_metrics = None;
        self.draft.set(ABLE_TO_SCALE, true, "SucceededGetScale", "the target's size is known");
        let rivals = target.other_autoscalers(&self.key, cache);
        let wanted = if !rivals.is_empty() {
            let (target, rivals) = (&target.key.name, rivals.join(", "));
            let message = format!("{target} is also the target of {rivals}; keep one autoscaler");
            self.draft.fail(SCALING_ACTIVE, "AmbiguousSelector", message);
            None
        } else if current == 0 {
            let message = "the target has 0 replicas; autoscaling resumes when it is scaled up";
            self.draft.set(SCALING_ACTIVE, false, "ScalingDisabled", message);
            None
        } else if current > spec.max_replicas {
            Some((spec.max_replicas, "there are more replicas than maxReplicas".to_owned()))
        } else if current < min {
            Some((min, "there are fewer replicas than minReplicas".to_owned()))
        } else {
            let behavior = Behavior::of(spec);
            let pods = target.pods(cache);
            let tolerance = (behavior.down.tolerance, behavior.up.tolerance);
            let measurement =
                Measurement { now: self.now, pods: &pods, samples, answers, current, tolerance };
            self.recommend(&measurement).map(|(recommended, reason)| {
                (self.restrain(&behavior, current, recommended, history), reason)
            })
        };
        let Some((to, reason)) = wanted.filter(|(to, _)| *to != current) else { return };
        self.draft.status.desired_replicas = to;
        let patch = target.resize(to);
        self.rescale = Some(Rescale { patch, from: current, to, reason });
    }

    /// The most replicas that a metric asks for, and why. A metric that fails could ask for any
    /// number, so that the others may only add replicas.
    fn recommend(&mut self, measurement: &Measurement<'_>) -> Option<(i32, String)> {
        let (mut largest, mut failure) = (None::<(i32, String)>, None);
        let mut statuses = Vec::new();
        for (index, metric) in self.autoscaler.spec.metrics.iter().flatten().enumerate() {
            match measurement.propose(index, metric) {
                Ok(proposal) => {
                    if largest.as_ref().is_none_or(|(replicas, _)| proposal.replicas > *replicas) {
                        largest = Some((proposal.replicas, proposal.name));
                    }
                    statuses.push(proposal.status);
                }
                Err(failed) => {
                    // The statuses are in the order of the metrics.
                    statuses.push(MetricStatus::default());
                    failure = failure.or(Some(failed));
                }
            }
        }
        self.draft.status.current_metrics = largest.is_some().then_some(statuses);
        let usable =
            largest.filter(|(replicas, _)| failure.is_none() || *replicas >= measurement.current);
        let Some((replicas, name)) = usable else {
            let failure = failure?;
            if failure.awaits_samples {
                self.next_round = INTERVAL_WITHOUT_SAMPLES;
            }
            self.draft.fail(SCALING_ACTIVE, failure.reason, failure.message);
            return None;
        };
        let message = format!("the number of replicas follows from {name}");
        self.draft.set(SCALING_ACTIVE, true, "ValidMetricFound", message);
        let reason = match replicas > measurement.current {
            true => format!("{name} above target"),
            false => "All metrics below target".to_owned(),
        };
        Some((replicas, reason))
    }

    /// Applies the stabilization windows, the policies and the bounds to a recommendation.
    fn restrain(
        &mut self,
        behavior: &Behavior,
        current: i32,
        recommended: i32,
        history: &mut ScalingHistory,
    ) -> i32 {
        let stable = history.stabilize(self.now, behavior, current, recommended);
        let (reason, message) = match stable.cmp(&recommended) {
            std::cmp::Ordering::Less => {
                ("ScaleUpStabilized", "a lower recommendation is still in the window")
            }
            std::cmp::Ordering::Greater => {
                ("ScaleDownStabilized", "a higher recommendation is still in the window")
            }
            std::cmp::Ordering::Equal => ("ReadyForNewScale", "the recommendation is followed"),
        };
        self.draft.set(ABLE_TO_SCALE, true, reason, message);
        let (size, limit) = history.limit(self.now, behavior, current, stable);
        let within = ("DesiredWithinRange", "no limit restricts the number of replicas");
        let (reason, message) = limit.unwrap_or(within);
        self.draft.set(SCALING_LIMITED, limit.is_some(), reason, message);
        size
    }
}

#[cfg(test)]
mod tests;
