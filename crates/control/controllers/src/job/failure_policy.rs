//! `podFailurePolicy`: how the failure of a pod affects its Job.

use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::Pod;
use pontoon_model::pod_state::PodExt;

use super::pods::container_statuses;

/// What the first matching rule does.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    /// The failure counts for `backoffLimit`, as it does without a rule.
    Count,
    Ignore,
    FailIndex,
    /// The Job fails, with this message.
    FailJob(String),
}

/// The action for a failed pod.
pub(super) fn action_for(spec: &JobSpec, pod: &Pod) -> FailureAction {
    let rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    for (number, rule) in rules.enumerate() {
        let Some(cause) = matching_cause(rule, pod) else { continue };
        return match rule.action.as_str() {
            "Ignore" => FailureAction::Ignore,
            "FailIndex" => FailureAction::FailIndex,
            "FailJob" => {
                FailureAction::FailJob(format!("{cause} matching FailJob rule at index {number}"))
            }
            _ => FailureAction::Count,
        };
    }
    FailureAction::Count
}

/// The part of the pod's status that matches the rule; `None` if the rule does not match.
fn matching_cause(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    if let Some(requirement) = &rule.on_exit_codes {
        let (container, code) = failed_containers(pod)
            .find(|(container, code)| matches_exit_code(requirement, container, *code))?;
        return Some(format!(
            "Container {container} for pod {namespace}/{name} failed with exit code {code}"
        ));
    }
    let mut patterns = rule.on_pod_conditions.iter().flatten();
    let pattern = patterns.find(|pattern| {
        let condition = pod.condition(&pattern.type_);
        condition.is_some_and(|c| Some(c.status.as_str()) == pattern.status.as_deref())
    })?;
    Some(format!("Pod {namespace}/{name} has condition {}", pattern.type_))
}

/// The containers that ended with an exit code other than 0, and this code.
fn failed_containers(pod: &Pod) -> impl Iterator<Item = (&str, i32)> {
    let ended = container_statuses(pod).filter_map(|container| {
        let terminated = container.state.as_ref()?.terminated.as_ref()?;
        Some((container.name.as_str(), terminated.exit_code))
    });
    ended.filter(|(_, code)| *code != 0)
}

fn matches_exit_code(
    requirement: &PodFailurePolicyOnExitCodesRequirement,
    container: &str,
    code: i32,
) -> bool {
    let is_concerned = requirement.container_name.as_deref().is_none_or(|name| name == container);
    is_concerned && requirement.values.contains(&code) == (requirement.operator == "In")
}
