//! Builds the status of an autoscaler, so that the same state gives the same status.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::conditions::{self, ConditionStatus};

pub(super) const ABLE_TO_SCALE: &str = "AbleToScale";
pub(super) const SCALING_ACTIVE: &str = "ScalingActive";
pub(super) const SCALING_LIMITED: &str = "ScalingLimited";

/// The reason and the message of a warning.
type Failure = (&'static str, String);

/// The status during a round.
pub(super) struct StatusDraft {
    pub status: HorizontalPodAutoscalerStatus,
    /// The conditions before the round.
    before: Vec<HorizontalPodAutoscalerCondition>,
    /// The failures that the conditions did not show before.
    new_failures: Vec<Failure>,
    now: Timestamp,
}

/// A time as the API has it.
pub(super) fn in_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

impl StatusDraft {
    pub(super) fn new(status: HorizontalPodAutoscalerStatus, now: Timestamp) -> Self {
        let before = status.conditions.clone().unwrap_or_default();
        Self { status, before, new_failures: Vec::new(), now }
    }

    /// Sets a condition.
    pub(super) fn set(
        &mut self,
        type_: &str,
        is_true: bool,
        reason: &str,
        message: impl Into<String>,
    ) {
        let condition = HorizontalPodAutoscalerCondition {
            last_transition_time: Some(Time(in_seconds(self.now))),
            message: Some(message.into()),
            observed_generation: None,
            reason: Some(reason.to_owned()),
            status: ConditionStatus::from(is_true).to_string(),
            type_: type_.to_owned(),
        };
        let condition = conditions::keep_transition_time(condition, &self.before);
        conditions::replace(self.status.conditions.get_or_insert_default(), condition);
    }

    /// Makes a condition false, with a warning if that is new: a lasting failure writes nothing.
    pub(super) fn fail(&mut self, type_: &str, reason: &'static str, message: String) {
        let is_known = |old: &HorizontalPodAutoscalerCondition| {
            old.type_ == type_ && old.message.as_ref() == Some(&message)
        };
        if !self.before.iter().any(is_known) {
            self.new_failures.push((reason, message.clone()));
        }
        self.set(type_, false, reason, message);
    }

    pub(super) fn finish(self) -> (HorizontalPodAutoscalerStatus, Vec<Failure>) {
        (self.status, self.new_failures)
    }
}
