//! What updates as in Swarm have in common for Deployments and DaemonSets: their settings, their
//! state, and when a replaced pod counts as running or as a failure.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Key, time};
use pontoon_model::docker::{self, UpdateConfig, UpdatePolicy, UpdateState, UpdateStatus};
use pontoon_model::names::{ANNOTATION_UPDATE, ANNOTATION_UPDATE_STATUS, ANNOTATION_UPDATE_TASK};
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::waiting_reason::WaitingReason;
use pontoon_model::{resource, swarm_id, task_runs};
use serde_json::{Value, json};

use crate::edit;
use crate::generated_name;
use crate::plan::{PatchedPart, PlanAction};
use crate::pod_template;

/// The value of [`ANNOTATION_UPDATE_TASK`] for a pod whose failure counts.
const FAILED: &str = "failed";

/// The update of a workload, as its annotations describe it.
pub(crate) struct SwarmUpdate {
    /// The settings of the update or, if this is a rollback, of the rollback.
    config: UpdateConfig,
    status: Option<UpdateStatus>,
    /// The hash of the workload's pod template.
    template: String,
}

/// What an update does after too many failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpdateFailureAction {
    Pause,
    RollBack,
}

impl SwarmUpdate {
    /// The update of a workload with this pod template; `None` if it is not updated as in Swarm.
    pub(crate) fn of<'t>(meta: &ObjectMeta, template: impl FnOnce() -> &'t Value) -> Option<Self> {
        let annotations = meta.annotations.as_ref();
        let policy: UpdatePolicy = docker::annotation(annotations, ANNOTATION_UPDATE)?;
        let status: Option<UpdateStatus> =
            docker::annotation(annotations, ANNOTATION_UPDATE_STATUS);
        let is_rollback = status.as_ref().is_some_and(|status| is_rollback(status.state));
        let config = if is_rollback { policy.rollback } else { policy.update };
        let no_collisions = 0;
        let hash = pod_template::hash(template(), no_collisions);
        Some(Self {
            config: config.unwrap_or_default(),
            status,
            template: generated_name::hash_text(&hash, pod_template::HASH_LENGTH),
        })
    }

    /// Whether old pods are replaced now.
    pub(crate) fn is_active(&self) -> bool {
        self.state_of_template().is_some_and(is_active)
    }

    /// Whether the update to the present template has ended, or there was none.
    pub(crate) fn is_over(&self) -> bool {
        self.state_of_template().is_none_or(is_completed)
    }

    /// The state of the update to the present template.
    fn state_of_template(&self) -> Option<UpdateState> {
        let status = self.status.as_ref()?;
        (status.template.as_ref() == Some(&self.template)).then_some(status.state)
    }

    /// The status of a new update; `None` if no update must begin.
    pub(crate) fn beginning(&self, now: Timestamp, has_old_pods: bool) -> Option<UpdateStatus> {
        let template = Some(self.template.clone());
        match &self.status {
            // A user has started a rollback.
            Some(status) if status.template.is_none() && is_active(status.state) => {
                Some(UpdateStatus { template, ..status.clone() })
            }
            _ if !self.is_over() => None,
            _ if has_old_pods => Some(UpdateStatus {
                state: UpdateState::Updating,
                started_at: Some(now),
                completed_at: None,
                message: "update in progress".to_owned(),
                template,
                no_rollback: self.status.as_ref().is_some_and(|last| {
                    // The API removes the last status.
                    last.no_rollback || !is_active(last.state)
                }),
            }),
            _ => None,
        }
    }

    pub(crate) fn completed(&self, now: Timestamp) -> UpdateStatus {
        let (state, message) = if self.is_rollback() {
            (UpdateState::RollbackCompleted, "rollback completed")
        } else {
            (UpdateState::Completed, "update completed")
        };
        UpdateStatus { completed_at: Some(now), ..self.with(state, message.to_owned()) }
    }

    /// The status after too many failures, of which `pod` is one.
    pub(crate) fn paused(&self, pod: &Pod) -> UpdateStatus {
        let (state, update) = if self.is_rollback() {
            (UpdateState::RollbackPaused, "rollback")
        } else {
            (UpdateState::Paused, "update")
        };
        let task = task_id(pod);
        let message = format!("{update} paused due to failure or early termination of task {task}");
        self.with(state, message)
    }

    /// The status with which an automatic rollback begins.
    pub(crate) fn rolled_back(&self, pod: &Pod) -> UpdateStatus {
        let task = task_id(pod);
        let message =
            format!("update rolled back due to failure or early termination of task {task}");
        UpdateStatus { template: None, ..self.with(UpdateState::RollbackStarted, message) }
    }

    fn with(&self, state: UpdateState, message: String) -> UpdateStatus {
        let started_at = self.status.as_ref().and_then(|status| status.started_at);
        let template = Some(self.template.clone());
        let no_rollback = !self.can_roll_back();
        UpdateStatus { state, started_at, completed_at: None, message, template, no_rollback }
    }

    fn can_roll_back(&self) -> bool {
        self.status.as_ref().is_none_or(|status| !status.no_rollback)
    }

    fn is_rollback(&self) -> bool {
        self.status.as_ref().is_some_and(|status| is_rollback(status.state))
    }

    /// Whether a pod with the present template was created since the update began. Times of
    /// creation are whole seconds.
    pub(crate) fn has_created(&self, pod: &Pod) -> bool {
        let begun = self.status.as_ref().and_then(|status| status.started_at);
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        created.map(Timestamp::as_second) >= begun.map(Timestamp::as_second)
    }

    /// Whether a pod stops before its replacement starts.
    pub(crate) fn stops_first(&self) -> bool {
        self.config.order != "start-first"
    }

    /// The maximum number of pods that are replaced at the same time, if there are `pods`.
    pub(crate) fn parallelism(&self, pods: usize) -> usize {
        match self.config.parallelism {
            0 => pods,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        }
    }

    /// The pause after a replaced pod has started.
    fn delay(&self) -> SignedDuration {
        from_nanos(self.config.delay)
    }

    /// How long after its start a pod's end counts as a failure of the update.
    fn monitor(&self) -> SignedDuration {
        let default = UpdateConfig::default().monitor;
        from_nanos(if self.config.monitor == 0 { default } else { self.config.monitor })
    }

    /// What to do after this number of failures among `total` pods; `None` if the update goes on. A
    /// rollback is not rolled back.
    pub(crate) fn action_after(
        &self,
        failures: usize,
        total: usize,
    ) -> Option<UpdateFailureAction> {
        let ratio = failures as f64 / total.max(1) as f64;
        if failures == 0 || ratio <= self.config.max_failure_ratio {
            return None;
        }
        match self.config.failure_action.as_str() {
            "continue" => None,
            "rollback" if !self.is_rollback() && self.can_roll_back() => {
                Some(UpdateFailureAction::RollBack)
            }
            _ => Some(UpdateFailureAction::Pause),
        }
    }
}

fn is_active(state: UpdateState) -> bool {
    matches!(state, UpdateState::Updating | UpdateState::RollbackStarted)
}

fn is_completed(state: UpdateState) -> bool {
    matches!(state, UpdateState::Completed | UpdateState::RollbackCompleted)
}

fn is_rollback(state: UpdateState) -> bool {
    matches!(
        state,
        UpdateState::RollbackStarted | UpdateState::RollbackPaused | UpdateState::RollbackCompleted
    )
}

fn from_nanos(nanos: u64) -> SignedDuration {
    SignedDuration::from_nanos(i64::try_from(nanos).unwrap_or(i64::MAX))
}

/// The id that Docker shows for the pod's first run.
fn task_id(pod: &Pod) -> String {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    swarm_id::from_uid(uid).unwrap_or_else(|| uid.to_owned())
}

/// The annotation with this status, for a merge patch.
pub(crate) fn status_annotation(status: &UpdateStatus) -> Value {
    json!({ ANNOTATION_UPDATE_STATUS: edit::to_json(status).to_string() })
}

/// Whether a new pod runs or has done its work, so that the old one is not needed any more.
pub(crate) fn can_take_over(pod: &Pod) -> bool {
    let is_complete = pod.has_ended_for_good() && pod.phase() == PodPhase::Succeeded;
    is_complete || pod.is_ready()
}

/// The progress of a pod that an update has created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UpdatedTask {
    /// The pod does not run yet, or is not healthy yet.
    Starting,
    /// The pod has been running since this time, even if its container was restarted later.
    Running(Timestamp),
    /// The pod failed to start, or ended within the monitor period.
    Failed,
}

impl UpdatedTask {
    /// Judges the pod by its first run: later runs are restarts, and do not count for the update.
    fn of(pod: &Pod, monitor: SignedDuration) -> Self {
        let annotations = pod.metadata.annotations.as_ref();
        let recorded = annotations.and_then(|all| all.get(ANNOTATION_UPDATE_TASK));
        if recorded.is_some_and(|recorded| recorded == FAILED) {
            return Self::Failed;
        }
        let end = end_of_first_run(pod);
        let recorded = recorded.and_then(|since| since.parse().ok());
        let since = recorded.or_else(|| pod.ready_since().filter(|_| end.is_none()));
        match (since, end) {
            (None, None) => Self::Starting,
            (None, Some(_)) => Self::Failed,
            (Some(since), Some(end)) if end.duration_since(since) <= monitor => Self::Failed,
            (Some(since), _) => Self::Running(since),
        }
    }

    /// Records the result in an annotation of the pod, because later status updates overwrite it.
    /// Returns `None` if it is already recorded.
    fn record(self, pod: &Pod) -> Option<PlanAction> {
        let value = match self {
            Self::Starting => return None,
            Self::Running(since) => since.to_string(),
            Self::Failed => FAILED.to_owned(),
        };
        let meta = &pod.metadata;
        let recorded = meta.annotations.as_ref().and_then(|a| a.get(ANNOTATION_UPDATE_TASK));
        if recorded == Some(&value) || pod.is_terminating() {
            return None;
        }
        let name = meta.name.as_deref().unwrap_or_default();
        let key = Key::new(resource::PODS, meta.namespace.as_deref(), name);
        let patch = json!({"metadata": {"annotations": {ANNOTATION_UPDATE_TASK: value}}});
        Some(edit::conditional_patch(&key, meta, PatchedPart::Whole, patch))
    }
}

/// The progress of an update, from the pods that it has created.
#[derive(Default)]
pub(crate) struct UpdateProgress {
    /// The number of these pods.
    pub(crate) updated: usize,
    /// How many pods have to start, or to run for the update's delay, before more pods are
    /// replaced.
    pub(crate) busy: usize,
    pub(crate) failed: Vec<Arc<Pod>>,
    /// The patches that record the results on the pods, see [`UpdatedTask::record`].
    pub(crate) records: Vec<PlanAction>,
    /// When the last of the pods began to run.
    last_start: Option<Timestamp>,
    /// The time until the first of the busy pods has run for the update's delay.
    pause: Option<SignedDuration>,
}

impl UpdateProgress {
    /// Adds a pod that the update has created. The pod that it replaces may still exist.
    pub(crate) fn add(
        &mut self,
        pod: &Arc<Pod>,
        has_old_pod: bool,
        update: &SwarmUpdate,
        now: Timestamp,
    ) {
        self.updated += 1;
        let task = UpdatedTask::of(pod, update.monitor());
        match task {
            UpdatedTask::Starting => self.busy += 1,
            UpdatedTask::Failed => self.failed.push(Arc::clone(pod)),
            UpdatedTask::Running(since) => {
                let left = update.delay() - time::age(since, now);
                self.busy += usize::from(has_old_pod || left.is_positive());
                if left.is_positive() {
                    self.pause = Some(self.pause.map_or(left, |earlier| earlier.min(left)));
                }
                self.last_start = self.last_start.max(Some(since));
            }
        }
        self.records.extend(task.record(pod));
    }

    /// When to look at the update again without a change: when a pause is over, or the last of the
    /// pods has run for the monitor period. `None` if neither is pending.
    pub(crate) fn next_check(&self, update: &SwarmUpdate, now: Timestamp) -> Option<Duration> {
        let run = self.last_start.map(|since| time::age(since, now));
        let left = run.map(|run| update.monitor() - run).filter(|left| left.is_positive());
        self.pause.or(left).map(SignedDuration::unsigned_abs)
    }
}

/// Whether the pod's first run has not begun yet, and has not failed either.
pub(crate) fn is_starting(pod: &Pod) -> bool {
    !pod.is_ready() && end_of_first_run(pod).is_none()
}

/// When the first run of the pod's container ended. If the container was restarted more than once,
/// returns the start of the last run that ended: the pod's status does not have the first run any
/// more.
fn end_of_first_run(pod: &Pod) -> Option<Timestamp> {
    let Some(run) = task_runs::ended(pod).into_iter().next() else {
        // Without a container the pod can only have failed.
        let has_failed = pod.is_finished() || lacks_image(pod);
        return has_failed.then_some(Timestamp::MIN);
    };
    let time = if run.number == 0 { run.end.finished_at } else { run.end.started_at };
    Some(time.map_or(Timestamp::MIN, |time| time.0))
}

/// Whether the container waits for an image that its node could not get. Swarm rejects such a task
/// at once. Here the node tries again, but the update has failed.
fn lacks_image(pod: &Pod) -> bool {
    let containers =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let mut waiting = containers.filter_map(|container| container.state.as_ref()?.waiting.as_ref());
    waiting.any(|waiting| WaitingReason::of(waiting).is_about_image())
}
