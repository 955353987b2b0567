//! PodDisruptionBudgets: whether a pod may be evicted, and what the budget's status is afterwards.
//! `objects` evicts pods by these rules, and the disruption controller computes the status.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::conditions::{self, ConditionStatus};
use crate::object::time;
use crate::pod_state::{PodExt, PodPhase};
use crate::resource::POD_DISRUPTION_BUDGETS;
use crate::selector::ParsedLabelSelector;
use crate::status::Status;

/// The condition of a budget that says whether it allows a disruption.
pub const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";
/// The reason of [`DISRUPTION_ALLOWED`] if the wanted number of pods is unknown.
pub const SYNC_FAILED: &str = "SyncFailed";
/// The most evicted pods that a budget remembers until the disruption controller has seen them.
const MAX_DISRUPTED_PODS: usize = 2000;
/// When a client may ask again while the disruption controller works on the budget, in seconds.
const RETRY_SECONDS: u32 = 10;

/// Selects the pods of the budget's namespace that it counts; `None` if these are none.
#[must_use]
pub fn selector(budget: &PodDisruptionBudget) -> Option<ParsedLabelSelector> {
    let selector = budget.spec.as_ref()?.selector.as_ref()?;
    ParsedLabelSelector::of_typed(selector).ok()
}

/// Whether the budget, which is in the pod's namespace, counts a pod with these labels.
#[must_use]
pub fn selects(budget: &PodDisruptionBudget, labels: &BTreeMap<String, String>) -> bool {
    selector(budget).is_some_and(|selector| selector.matches(labels))
}

/// Decides whether a pod may be evicted, given the budgets of its namespace. Returns the one from
/// which [`take`] has to take a disruption, if any.
///
/// # Errors
/// When a budget forbids the eviction.
pub fn check<'b>(
    pod: &Pod,
    budgets: &'b [PodDisruptionBudget],
) -> Result<Option<&'b PodDisruptionBudget>, Status> {
    if pod.phase() == PodPhase::Pending || !pod.is_active() {
        return Ok(None);
    }
    let no_labels = BTreeMap::new();
    let labels = pod.metadata.labels.as_ref().unwrap_or(&no_labels);
    let selecting: Vec<_> = budgets.iter().filter(|budget| selects(budget, labels)).collect();
    let budget = match selecting[..] {
        [] => return Ok(None),
        [budget] => budget,
        _ => return Err(Status::several_disruption_budgets()),
    };
    if !pod.is_ready() && may_evict_unready(budget) {
        return Ok(None);
    }
    check_allowed(budget).map(|()| Some(budget))
}

/// Whether a pod that is not ready may be evicted without a disruption of the application.
fn may_evict_unready(budget: &PodDisruptionBudget) -> bool {
    let policy = budget.spec.as_ref().and_then(|s| s.unhealthy_pod_eviction_policy.as_deref());
    let healthy = budget.status.as_ref().is_some_and(|status| {
        let desired = status.desired_healthy.unwrap_or(0);
        desired > 0 && status.current_healthy.unwrap_or(0) >= desired
    });
    policy == Some("AlwaysAllow") || healthy
}

fn check_allowed(budget: &PodDisruptionBudget) -> Result<(), Status> {
    let name = budget.metadata.name.as_deref().unwrap_or_default();
    let status = budget.status.clone().unwrap_or_default();
    if status.observed_generation.unwrap_or(0) < budget.metadata.generation.unwrap_or(0) {
        let why = format!("The disruption budget {name} is still being processed by the server.");
        return Err(Status::disruption_refused(why, Some(RETRY_SECONDS)));
    }
    let forbidden = |why: &str| Err(Status::forbidden(POD_DISRUPTION_BUDGETS, name, why));
    match status.disruptions_allowed.unwrap_or(0) {
        ..0 => forbidden("pdb disruptions allowed is negative"),
        0 => {
            let failure = status.conditions.iter().flatten().find(|c| c.reason == SYNC_FAILED);
            let why = match failure {
                Some(failure) => {
                    format!("The disruption budget {name} does not work: {}", failure.message)
                }
                None => format!(
                    "The disruption budget {name} needs {} healthy pods and has {} currently",
                    status.desired_healthy.unwrap_or(0),
                    status.current_healthy.unwrap_or(0)
                ),
            };
            Err(Status::disruption_refused(why, None))
        }
        _ if status.disrupted_pods.as_ref().is_some_and(|p| p.len() > MAX_DISRUPTED_PODS) => {
            forbidden(
                "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
            )
        }
        _ => Ok(()),
    }
}

/// Takes a disruption for this pod.
pub fn take(budget: &mut PodDisruptionBudget, pod: &str, now: Timestamp) {
    let status = budget.status.get_or_insert_default();
    status.disruptions_allowed = Some(status.disruptions_allowed.unwrap_or(0) - 1);
    status.disrupted_pods.get_or_insert_default().insert(pod.to_owned(), time(now));
    update_condition(status, now);
}

/// Sets the condition that says whether the budget allows a disruption.
pub fn update_condition(status: &mut PodDisruptionBudgetStatus, now: Timestamp) {
    let is_allowed = status.disruptions_allowed.unwrap_or(0) > 0;
    let reason = if is_allowed { "SufficientPods" } else { "InsufficientPods" };
    set_condition(status, is_allowed, reason, String::new(), now);
}

/// Sets the condition [`DISRUPTION_ALLOWED`]. Its time changes only with its value.
pub fn set_condition(
    status: &mut PodDisruptionBudgetStatus,
    is_allowed: bool,
    reason: &str,
    message: String,
    now: Timestamp,
) {
    let condition = Condition {
        type_: DISRUPTION_ALLOWED.to_owned(),
        status: ConditionStatus::from(is_allowed).to_string(),
        reason: reason.to_owned(),
        message,
        observed_generation: status.observed_generation,
        last_transition_time: time(now),
    };
    conditions::set(status.conditions.get_or_insert_default(), condition);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn budget(policy: Value, status: Value) -> PodDisruptionBudget {
        let budget = json!({
            "metadata": {"name": "b", "generation": 2},
            "spec": {"selector": {"matchLabels": {"a": "b"}}, "unhealthyPodEvictionPolicy": policy},
            "status": status,
        });
        serde_json::from_value(budget).unwrap()
    }

    fn pod(phase: &str, ready: bool) -> Pod {
        let ready = if ready { "True" } else { "False" };
        let pod = json!({
            "metadata": {"name": "p", "labels": {"a": "b"}},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
        });
        serde_json::from_value(pod).unwrap()
    }

    /// `free`, `takes`, or the causes of the refusal.
    fn outcome(pod: &Pod, budgets: &[PodDisruptionBudget]) -> String {
        match check(pod, budgets) {
            Ok(None) => "free".to_owned(),
            Ok(Some(_)) => "takes".to_owned(),
            Err(status) => {
                let details = status.details.unwrap_or_default();
                let causes = details.causes.iter().map(|cause| cause.message.as_str());
                format!("{}: {}", status.code, causes.collect::<Vec<&str>>().join(""))
            }
        }
    }

    #[test]
    fn evictions_follow_the_budget() {
        let allowed = json!({"observedGeneration": 2, "disruptionsAllowed": 1, "desiredHealthy": 1, "currentHealthy": 2});
        let spent = json!({"observedGeneration": 2, "disruptionsAllowed": 0, "desiredHealthy": 2, "currentHealthy": 1});
        let old = json!({"observedGeneration": 1, "disruptionsAllowed": 1});
        let refused = "429: The disruption budget b needs 2 healthy pods and has 1 currently";
        let (running, unready) = (pod("Running", true), pod("Running", false));
        let one = |policy: Value, status: &Value| [budget(policy, status.clone())];
        assert_eq!(outcome(&running, &one(json!(null), &allowed)), "takes");
        assert_eq!(outcome(&running, &one(json!(null), &spent)), refused);
        assert_eq!(outcome(&pod("Pending", false), &one(json!(null), &spent)), "free");
        assert_eq!(outcome(&unready, &one(json!(null), &spent)), refused);
        assert_eq!(outcome(&unready, &one(json!(null), &allowed)), "free");
        assert_eq!(outcome(&unready, &one(json!("AlwaysAllow"), &spent)), "free");
        assert_eq!(
            outcome(&running, &one(json!(null), &old)),
            "429: The disruption budget b is still being processed by the server."
        );
        let two = [budget(json!(null), allowed.clone()), budget(json!(null), allowed)];
        assert_eq!(outcome(&running, &two), "500: ");
    }

    #[test]
    fn a_disruption_is_taken_once() {
        let mut budget =
            budget(json!(null), json!({"observedGeneration": 2, "disruptionsAllowed": 1}));
        let now = Timestamp::UNIX_EPOCH;
        take(&mut budget, "p", now);
        let status = budget.status.as_ref().unwrap();
        assert_eq!(status.disruptions_allowed, Some(0));
        assert!(status.disrupted_pods.as_ref().unwrap().contains_key("p"));
        assert_eq!(status.conditions.as_ref().unwrap()[0].reason, "InsufficientPods");
        assert!(check(&pod("Running", true), &[budget]).is_err());
    }
}
