//! The status and conditions of a Deployment, as `kubectl rollout status` reads them.

use std::time::Duration;

use jiff::SignedDuration;
use k8s_openapi::api::apps::v1::{DeploymentCondition, DeploymentStatus, ReplicaSetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::conditions::ConditionStatus::{False, True, Unknown};
use pontoon_model::conditions::{self, ConditionExt, ConditionStatus};

use super::rollout::{OwnedReplicaSet, Rollout};
use crate::edit;
use crate::replica_set::failure::{self, REPLICA_FAILURE};

const PROGRESSING: &str = "Progressing";
const AVAILABLE: &str = "Available";
/// The reason of Progressing when the rollout is complete.
const COMPLETE: &str = "NewReplicaSetAvailable";
/// The reason of Progressing after `progressDeadlineSeconds` without progress.
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
/// The reason of Progressing while the Deployment is paused.
const PAUSED: &str = "DeploymentPaused";

/// The value of a condition: all fields but its type and timestamps.
struct DeploymentConditionValue<'a> {
    status: ConditionStatus,
    reason: &'a str,
    message: String,
}

impl Rollout<'_> {
    /// Patches the status if it changed.
    pub(super) fn sync_status(&mut self) {
        let previous = self.deployment.status.clone().unwrap_or_default();
        let mut status = self.counts(&previous);
        self.set_available_condition(&mut status);
        self.set_progressing_condition(&previous, &mut status);
        self.set_failure_condition(&mut status);
        if self.patches_deployment {
            return;
        }
        let meta = &self.deployment.metadata;
        let patch = edit::status_patch(self.key, meta, self.deployment.status.as_ref(), &status);
        self.plan.actions.extend(patch);
    }

    fn counts(&self, previous: &DeploymentStatus) -> DeploymentStatus {
        let sum = |reported: fn(&ReplicaSetStatus) -> Option<i32>| -> i32 {
            let statuses = self.all().filter_map(|set| set.rs.status.as_ref());
            statuses.filter_map(reported).sum()
        };
        let available = sum(|status| status.available_replicas);
        DeploymentStatus {
            observed_generation: self.deployment.metadata.generation,
            replicas: Some(self.all().map(OwnedReplicaSet::reported_replicas).sum()),
            updated_replicas: Some(self.new.as_ref().map_or(0, OwnedReplicaSet::reported_replicas)),
            ready_replicas: Some(sum(|status| status.ready_replicas)),
            available_replicas: Some(available),
            terminating_replicas: Some(sum(|status| status.terminating_replicas)),
            unavailable_replicas: Some((self.total_replicas() - available).max(0)),
            ..previous.clone()
        }
    }

    fn set_available_condition(&self, status: &mut DeploymentStatus) {
        let is_available = status.available_replicas.unwrap_or(0) >= self.bounds.min_available();
        let value = if is_available {
            DeploymentConditionValue {
                status: True,
                reason: "MinimumReplicasAvailable",
                message: "Deployment has minimum availability.".to_owned(),
            }
        } else {
            DeploymentConditionValue {
                status: False,
                reason: "MinimumReplicasUnavailable",
                message: "Deployment does not have minimum availability.".to_owned(),
            }
        };
        self.set_condition(status, AVAILABLE, value);
    }

    fn set_progressing_condition(
        &mut self,
        previous: &DeploymentStatus,
        status: &mut DeploymentStatus,
    ) {
        let current = condition(previous, PROGRESSING).cloned();
        let reason = current.as_ref().and_then(|c| c.reason.as_deref());
        if self.spec.paused == Some(true) {
            if reason != Some(TIMED_OUT) {
                let message = "Deployment is paused".to_owned();
                let paused = DeploymentConditionValue { status: Unknown, reason: PAUSED, message };
                self.set_condition(status, PROGRESSING, paused);
            }
            return;
        }
        let is_new_rollout = current.as_ref().is_none_or(|c| self.is_of_previous_rollout(c));
        // A complete rollout stays complete if pods are lost later.
        let was_complete = !is_new_rollout
            && reason == Some(COMPLETE)
            && status.replicas == status.updated_replicas;
        if reason == Some(PAUSED) {
            let message = "Deployment is resumed".to_owned();
            let resumed =
                DeploymentConditionValue { status: Unknown, reason: "DeploymentResumed", message };
            self.set_condition(status, PROGRESSING, resumed);
        } else if self.is_complete_by(status) {
            let message = self.progress_message("has successfully progressed.");
            let complete = DeploymentConditionValue { status: True, reason: COMPLETE, message };
            self.set_condition(status, PROGRESSING, complete);
        } else if !was_complete {
            if is_new_rollout || has_progressed(previous, status) {
                let message = self.progress_message("is progressing.");
                let progressing =
                    DeploymentConditionValue { status: True, reason: "ReplicaSetUpdated", message };
                // The deadline is counted from the last progress.
                self.renew_condition(status, PROGRESSING, progressing);
            } else if let Some(left) = self.time_to_deadline(current.as_ref()) {
                self.plan.requeue_in(left);
            } else if reason != Some(TIMED_OUT) {
                let message = self.progress_message("has timed out progressing.");
                let timed_out =
                    DeploymentConditionValue { status: False, reason: TIMED_OUT, message };
                self.set_condition(status, PROGRESSING, timed_out);
            }
        }
    }

    /// Shows why a ReplicaSet cannot create or delete pods. The new one comes first.
    fn set_failure_condition(&self, status: &mut DeploymentStatus) {
        let mut sets = self.new.iter().chain(&self.old);
        let Some(failure) = sets.find_map(|set| failure::of(&set.rs)) else {
            if let Some(conditions) = &mut status.conditions {
                conditions.retain(|c| !c.is(REPLICA_FAILURE));
            }
            return;
        };
        let value = DeploymentConditionValue {
            status: True,
            reason: failure.reason.as_deref().unwrap_or_default(),
            message: failure.message.clone().unwrap_or_default(),
        };
        self.set_condition(status, REPLICA_FAILURE, value);
    }

    /// The time until `progressDeadlineSeconds` after the last progress, which the condition
    /// records; `None` once they are exceeded. Without a deadline they never are, as for a complete
    /// rollout: then it is an hour again and again.
    fn time_to_deadline(&self, progressing: Option<&DeploymentCondition>) -> Option<Duration> {
        let seconds = self.spec.progress_deadline_seconds.unwrap_or(600);
        let progressing = progressing?;
        // Kubernetes' value for no deadline.
        let has_no_deadline = seconds == i32::MAX;
        if progressing.reason.as_deref() == Some(COMPLETE) || has_no_deadline {
            return Some(Duration::from_secs(3_600));
        }
        let last_progress = progressing.last_update_time.as_ref()?.0;
        let elapsed = self.now.duration_since(last_progress);
        let left = SignedDuration::from_secs(i64::from(seconds)) - elapsed;
        (left > SignedDuration::ZERO).then(|| left.unsigned_abs())
    }

    /// Whether the condition is about another ReplicaSet than the new one. Each has its own
    /// deadline.
    fn is_of_previous_rollout(&self, condition: &DeploymentCondition) -> bool {
        // Such as `ReplicaSet "web-5d8c9b7f6d" is progressing.`
        let message = condition.message.as_deref().unwrap_or_default();
        let replica_set =
            message.strip_prefix("ReplicaSet \"").and_then(|rest| rest.split('"').next());
        replica_set.is_some_and(|replica_set| {
            self.new.as_ref().is_some_and(|new| new.key.name != replica_set)
        })
    }

    /// Whether all pods are up to date and available.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete_by(&self.counts(&DeploymentStatus::default()))
    }

    /// Whether the counts in this status are those of a complete rollout.
    fn is_complete_by(&self, status: &DeploymentStatus) -> bool {
        let desired = Some(self.bounds.replicas);
        status.updated_replicas == desired
            && status.replicas == desired
            && status.available_replicas == desired
    }

    /// A message such as `ReplicaSet "web-5d8c9b7f6d" is progressing.`
    fn progress_message(&self, progress: &str) -> String {
        match &self.new {
            Some(new) => format!("ReplicaSet \"{}\" {progress}", new.key.name),
            None => format!("Deployment \"{}\" {progress}", self.key.name),
        }
    }

    /// Sets a condition. If it says the same already, it keeps its timestamps.
    fn set_condition(
        &self,
        status: &mut DeploymentStatus,
        type_: &str,
        value: DeploymentConditionValue<'_>,
    ) {
        let is_set = condition(status, type_).is_some_and(|current| {
            current.status() == value.status.as_str()
                && current.reason.as_deref() == Some(value.reason)
                && current.message.as_ref() == Some(&value.message)
        });
        if !is_set {
            self.renew_condition(status, type_, value);
        }
    }

    /// Sets a condition, and updates its `lastUpdateTime` in any case.
    fn renew_condition(
        &self,
        status: &mut DeploymentStatus,
        type_: &str,
        value: DeploymentConditionValue<'_>,
    ) {
        let now = Some(Time(self.now));
        let condition = DeploymentCondition {
            type_: Some(type_.to_owned()),
            status: Some(value.status.to_string()),
            reason: Some(value.reason.to_owned()),
            message: Some(value.message),
            last_transition_time: now.clone(),
            last_update_time: now,
        };
        conditions::set(status.conditions.get_or_insert_default(), condition);
    }
}

fn condition<'a>(status: &'a DeploymentStatus, type_: &str) -> Option<&'a DeploymentCondition> {
    conditions::find(status.conditions.as_ref()?, type_)
}

/// Whether there are more updated, ready or available pods than before, or fewer outdated ones.
fn has_progressed(previous: &DeploymentStatus, status: &DeploymentStatus) -> bool {
    let outdated = |s: &DeploymentStatus| s.replicas.unwrap_or(0) - s.updated_replicas.unwrap_or(0);
    status.updated_replicas.unwrap_or(0) > previous.updated_replicas.unwrap_or(0)
        || outdated(status) < outdated(previous)
        || status.ready_replicas.unwrap_or(0) > previous.ready_replicas.unwrap_or(0)
        || status.available_replicas.unwrap_or(0) > previous.available_replicas.unwrap_or(0)
}
