//! The conditions of claims. They say why a claim has no volume yet and how its resizing goes, also
//! after the Events about it have expired.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaimCondition, PersistentVolumeClaimStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::conditions::{self, ConditionStatus};

use crate::plan::EventType;

/// False as long as the claim has no volume.
pub(super) const BOUND: &str = "Bound";
/// The conditions of a bound claim whose volume this cluster has created.
pub(super) const OF_VOLUME: &[&str] =
    &[BOUND, RESIZING, RESIZE_ERROR, NODE_RESIZE_ERROR, ABNORMAL, SIZE_ENFORCED];
pub(super) const RESIZING: &str = "Resizing";
pub(super) const RESIZE_ERROR: &str = "ControllerResizeError";
pub(super) const NODE_RESIZE_ERROR: &str = "NodeResizeError";
/// True if something is wrong with the volume, for example its data is missing.
pub(super) const ABNORMAL: &str = "VolumeConditionAbnormal";
/// False if containers can write more than the claim requests.
pub(super) const SIZE_ENFORCED: &str = "SizeEnforced";

/// A condition that a claim should have, with the Event that reports it.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) condition: &'static str,
    pub(crate) is_true: bool,
    pub(crate) kind: EventType,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Finding {
    /// Whether the claim has the condition with this reason and message.
    pub(crate) fn is_known(&self, status: Option<&PersistentVolumeClaimStatus>) -> bool {
        let mut conditions = status.into_iter().flat_map(|s| s.conditions.iter().flatten());
        conditions.any(|condition| self.is_in(condition))
    }

    fn is_in(&self, condition: &PersistentVolumeClaimCondition) -> bool {
        condition.type_ == self.condition
            && condition.status == ConditionStatus::from(self.is_true).as_str()
            && condition.reason.as_deref() == Some(self.reason)
            && condition.message.as_ref() == Some(&self.message)
    }
}

/// Replaces the conditions of these types. Keeps the conditions of other components.
pub(crate) fn set(
    now: Timestamp,
    status: &mut PersistentVolumeClaimStatus,
    types: &[&str],
    findings: &[Finding],
) {
    let old = status.conditions.take().unwrap_or_default();
    let others = old.iter().filter(|condition| !types.contains(&condition.type_.as_str()));
    let mut conditions: Vec<_> = others.cloned().collect();
    for finding in findings {
        let known = old.iter().find(|condition| finding.is_in(condition));
        let new = PersistentVolumeClaimCondition {
            type_: finding.condition.to_owned(),
            status: ConditionStatus::from(finding.is_true).to_string(),
            reason: Some(finding.reason.to_owned()),
            message: Some(finding.message.clone()),
            // When it was found. `kubectl describe` prints the year 1 for none.
            last_probe_time: known
                .and_then(|known| known.last_probe_time.clone())
                .or(Some(Time(now))),
            last_transition_time: Some(Time(now)),
        };
        conditions.push(conditions::keep_transition_time(new, &old));
    }
    status.conditions = (!conditions.is_empty()).then_some(conditions);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_keep_their_times_until_they_change() {
        let mut status = PersistentVolumeClaimStatus::default();
        // The times of the probe and of the transition, after the condition was set.
        let mut times = |second: i64, message: &str| {
            let finding = Finding {
                condition: SIZE_ENFORCED,
                is_true: false,
                kind: EventType::Normal,
                reason: "NoProjectQuota",
                message: message.to_owned(),
            };
            let now = Timestamp::from_second(second).unwrap();
            set(now, &mut status, OF_VOLUME, &[finding]);
            let condition = &status.conditions.as_ref().unwrap()[0];
            [&condition.last_probe_time, &condition.last_transition_time]
                .map(|time| time.as_ref().unwrap().0.as_second())
        };
        assert_eq!(times(1, "a"), [1, 1]);
        assert_eq!(times(2, "a"), [1, 1]);
        assert_eq!(times(3, "b"), [3, 1]);
    }
}
