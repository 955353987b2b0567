//! The conditions in an object's status: how to read one, and how to find or set one in a list.
//!
//! Kubernetes has a separate condition type for almost every kind, with the same fields and small
//! differences in which of them are optional. [`ConditionExt`] hides these differences, and also
//! covers conditions that are still JSON, so the rules in this module are written once.

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DeploymentCondition, ReplicaSetCondition};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerCondition;
use k8s_openapi::api::batch::v1::JobCondition;
use k8s_openapi::api::core::v1::{
    NamespaceCondition, NodeCondition, PersistentVolumeClaimCondition, PodCondition,
};
use k8s_openapi::api::flowcontrol::v1::FlowSchemaCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIServiceCondition;
use serde_json::Value;

use crate::api_enum::api_enum;

api_enum! {
    /// Whether a condition holds.
    ConditionStatus {
        True = "True",
        False = "False",
        Unknown = "Unknown",
    }
}

impl ConditionStatus {
    /// The valid statuses, in the order in which validation errors list them.
    pub const NAMES: [&'static str; 3] =
        [Self::False.as_str(), Self::True.as_str(), Self::Unknown.as_str()];
}

impl From<bool> for ConditionStatus {
    fn from(is_true: bool) -> Self {
        if is_true { Self::True } else { Self::False }
    }
}

/// The fields that all conditions share. A text field that is not set reads as empty.
pub trait ConditionExt {
    fn type_(&self) -> &str;

    /// The status as it is stored. Clients can write any text there, so a condition may be neither
    /// true, false nor unknown.
    fn status(&self) -> &str;

    fn reason(&self) -> &str;

    /// When the status last changed.
    fn since(&self) -> Option<Timestamp>;

    /// Takes over the transition time of `old`, if `old` has one.
    fn copy_transition_time(&mut self, old: &Self);

    /// Whether the condition has this type.
    fn is(&self, type_: impl AsRef<str>) -> bool {
        self.type_() == type_.as_ref()
    }

    fn is_true(&self) -> bool {
        self.status() == ConditionStatus::True.as_str()
    }

    fn is_false(&self) -> bool {
        self.status() == ConditionStatus::False.as_str()
    }

    fn is_unknown(&self) -> bool {
        self.status() == ConditionStatus::Unknown.as_str()
    }
}

/// The condition with this type.
pub fn find<'c, C: ConditionExt>(
    conditions: impl IntoIterator<Item = &'c C>,
    type_: impl AsRef<str>,
) -> Option<&'c C> {
    conditions.into_iter().find(|condition| condition.is(&type_))
}

/// Whether the condition with this type exists and is true.
pub fn is_true<'c, C: ConditionExt + 'c>(
    conditions: impl IntoIterator<Item = &'c C>,
    type_: impl AsRef<str>,
) -> bool {
    find(conditions, type_).is_some_and(C::is_true)
}

/// The conditions in the status of an object that is JSON.
pub fn of_json(object: &Value) -> &[Value] {
    object["status"]["conditions"].as_array().map_or(&[], Vec::as_slice)
}

/// Gives `new` the transition time that it has among the `old` conditions, unless its status has
/// changed. The caller builds `new` with the current time.
pub fn keep_transition_time<'c, C: ConditionExt + 'c>(
    mut new: C,
    old: impl IntoIterator<Item = &'c C>,
) -> C {
    if let Some(unchanged) = find(old, new.type_()).filter(|old| old.status() == new.status()) {
        new.copy_transition_time(unchanged);
    }
    new
}

/// Puts `new` in the place of the condition with the same type, or else at the end.
pub fn replace<C: ConditionExt>(conditions: &mut Vec<C>, new: C) {
    match conditions.iter_mut().find(|old| old.is(new.type_())) {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}

/// Like [`replace`], but the transition time changes only with the status.
pub fn set<C: ConditionExt>(conditions: &mut Vec<C>, new: C) {
    let new = keep_transition_time(new, conditions.iter());
    replace(conditions, new);
}

/// A field that is required in some condition types and optional in others.
trait Field<T> {
    fn value(&self) -> Option<&T>;
}

impl<T> Field<T> for T {
    fn value(&self) -> Option<&T> {
        Some(self)
    }
}

impl<T> Field<T> for Option<T> {
    fn value(&self) -> Option<&T> {
        self.as_ref()
    }
}

macro_rules! impl_condition_ext {
    ($($condition:ty),+) => {$(
        impl ConditionExt for $condition {
            fn type_(&self) -> &str {
                Field::<String>::value(&self.type_).map_or("", String::as_str)
            }

            fn status(&self) -> &str {
                Field::<String>::value(&self.status).map_or("", String::as_str)
            }

            fn reason(&self) -> &str {
                Field::<String>::value(&self.reason).map_or("", String::as_str)
            }

            fn since(&self) -> Option<Timestamp> {
                Field::<Time>::value(&self.last_transition_time).map(|time| time.0)
            }

            fn copy_transition_time(&mut self, old: &Self) {
                if old.since().is_some() {
                    self.last_transition_time.clone_from(&old.last_transition_time);
                }
            }
        }
    )+};
}

impl_condition_ext!(
    APIServiceCondition,
    Condition,
    DeploymentCondition,
    FlowSchemaCondition,
    HorizontalPodAutoscalerCondition,
    JobCondition,
    NamespaceCondition,
    NodeCondition,
    PersistentVolumeClaimCondition,
    PodCondition,
    ReplicaSetCondition
);

impl ConditionExt for Value {
    fn type_(&self) -> &str {
        self["type"].as_str().unwrap_or_default()
    }

    fn status(&self) -> &str {
        self["status"].as_str().unwrap_or_default()
    }

    fn reason(&self) -> &str {
        self["reason"].as_str().unwrap_or_default()
    }

    fn since(&self) -> Option<Timestamp> {
        self["lastTransitionTime"].as_str()?.parse().ok()
    }

    fn copy_transition_time(&mut self, old: &Self) {
        if old["lastTransitionTime"].is_string() {
            self["lastTransitionTime"] = old["lastTransitionTime"].clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;

    fn condition<C: DeserializeOwned>(type_: &str, status: &str, second: Option<i64>) -> C {
        let time = second.map(|second| Timestamp::from_second(second).unwrap().to_string());
        let condition = json!({"type": type_, "status": status, "lastTransitionTime": time});
        serde_json::from_value(condition).unwrap()
    }

    fn summary<C: ConditionExt>(conditions: &[C]) -> Vec<(&str, &str, Option<i64>)> {
        conditions
            .iter()
            .map(|c| (c.type_(), c.status(), c.since().map(|t| t.as_second())))
            .collect()
    }

    fn check_setting<C: ConditionExt + DeserializeOwned>() {
        let mut all: Vec<C> = vec![condition("A", "True", Some(1)), condition("B", "True", None)];

        set(&mut all, condition("A", "True", Some(2)));
        set(&mut all, condition("B", "True", Some(2)));
        assert_eq!(summary(&all), [("A", "True", Some(1)), ("B", "True", Some(2))]);

        set(&mut all, condition("C", "True", Some(3)));
        set(&mut all, condition("A", "False", Some(3)));
        replace(&mut all, condition("B", "True", Some(4)));
        let expected = [("A", "False", Some(3)), ("B", "True", Some(4)), ("C", "True", Some(3))];
        assert_eq!(summary(&all), expected);
    }

    #[test]
    fn the_transition_time_changes_only_with_the_status() {
        check_setting::<PodCondition>();
        check_setting::<DeploymentCondition>();
        check_setting::<Value>();
    }

    #[test]
    fn an_invalid_status_is_none_of_the_three() {
        let read = |status| {
            let condition: NodeCondition = condition("A", status, None);
            [condition.is_false(), condition.is_true(), condition.is_unknown()]
        };
        let expected = [[true, false, false], [false, true, false], [false, false, true]];
        assert_eq!(ConditionStatus::NAMES.map(read), expected);
        assert_eq!(read("true"), [false; 3]);
    }
}
