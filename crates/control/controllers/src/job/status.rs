//! The status of a Job: the numbers of its pods, its conditions, and whether it is suspended.

use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::conditions::{self, ConditionExt, ConditionStatus};
use pontoon_model::pod_state::PodExt;

use super::JobRun;
use crate::plan::{EventType, Plan};
use crate::replica_set::clamp_to_i32;

pub(crate) const COMPLETE: &str = "Complete";
pub(super) const FAILED: &str = "Failed";
const SUSPENDED: &str = "Suspended";

/// The condition that the Job has ended, `Complete` or `Failed`.
pub(crate) fn final_condition(job: &Job) -> Option<&JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|c| (c.is(COMPLETE) || c.is(FAILED)) && c.is_true())
}

impl JobRun<'_> {
    /// The condition of the new status with this type, if it is true.
    pub(super) fn condition(&self, type_: &str) -> Option<&JobCondition> {
        conditions::find(self.status.conditions.as_ref()?, type_).filter(|c| c.is_true())
    }

    pub(super) fn set_condition(
        &mut self,
        type_: &str,
        is_true: bool,
        reason: &str,
        message: &str,
    ) {
        let condition = JobCondition {
            type_: type_.to_owned(),
            status: ConditionStatus::from(is_true).to_string(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_probe_time: Some(Time(self.now)),
            last_transition_time: Some(Time(self.now)),
        };
        conditions::replace(self.status.conditions.get_or_insert_default(), condition);
    }

    /// Updates the numbers of pods and the lists of indexes.
    pub(super) fn update_numbers(&mut self) {
        let active = clamp_to_i32(self.pods.active.len());
        let ready = self.pods.active.iter().filter(|pod| pod.is_ready()).count();
        let status = &mut self.status;
        status.active = Some(active).filter(|count| *count > 0);
        status.ready = Some(clamp_to_i32(ready));
        status.terminating = Some(clamp_to_i32(self.pods.terminating));
        // Here Kubernetes has pods that are counted, but still have their finalizers. Clients
        // recognize by the field that finalizers are used at all.
        status.uncounted_terminated_pods.get_or_insert_default();
        if self.spec.completion_mode.as_deref() == Some("Indexed") {
            let succeeded = i32::try_from(self.completed.count()).unwrap_or(i32::MAX);
            status.succeeded = Some(succeeded).filter(|count| *count > 0);
            let completed = self.completed.to_string();
            status.completed_indexes = Some(completed).filter(|indexes| !indexes.is_empty());
            let has_limit_per_index = self.spec.backoff_limit_per_index.is_some();
            status.failed_indexes = has_limit_per_index.then(|| self.failed.to_string());
        }
    }

    /// Follows `suspend`. The start of a resumed Job is the time at which it was resumed.
    pub(super) fn update_suspension(&mut self, events: &mut Plan) {
        if self.is_ending() {
            return;
        }
        let is_suspended = self.is_suspended();
        let was_suspended = self.condition(SUSPENDED).is_some();
        if is_suspended != was_suspended {
            let (event, reason, message) = if is_suspended {
                ("Suspended", "JobSuspended", "Job suspended")
            } else {
                ("Resumed", "JobResumed", "Job resumed")
            };
            self.set_condition(SUSPENDED, is_suspended, reason, message);
            events.event(&self.regarding, EventType::Normal, event, message.to_owned());
        }
        if !is_suspended && (was_suspended || self.status.start_time.is_none()) {
            self.status.start_time = Some(Time(self.now));
        }
    }
}
