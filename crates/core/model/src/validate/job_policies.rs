//! Validation of a Job's policies: which failures count, when it has succeeded, and when pods are
//! replaced.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern,
    PodFailurePolicyRule, SuccessPolicyRule,
};

use super::error_list::ErrorList;
use super::path::FieldPath;
use super::{FieldErrorType, name};
use crate::completion_indexes::CompletionIndexes;
use crate::conditions::ConditionStatus;

const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;
/// The longest `succeededIndexes`.
const MAX_INDEXES_LENGTH: usize = 64 * 1024;
const ACTIONS: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];

pub(super) fn check_failure_policy(at: &FieldPath<'_>, spec: &JobSpec, errors: &mut ErrorList) {
    let Some(policy) = &spec.pod_failure_policy else { return };
    let at = at.child("podFailurePolicy");
    let list = at.child("rules");
    check_count(&list, policy.rules.len(), MAX_RULES, errors);
    for (i, rule) in policy.rules.iter().take(MAX_RULES).enumerate() {
        check_failure_rule(&list.index(i), spec, rule, errors);
    }
}

/// Checks that a list is not too long.
fn check_count(at: &FieldPath<'_>, count: usize, max: usize, errors: &mut ErrorList) {
    if count > max {
        errors.invalid(at, count, &format!("must have at most {max} items"));
    }
}

/// Adds an error about the whole object at a path, whose value the message leaves out.
fn invalid_object(at: &FieldPath<'_>, why: &str, errors: &mut ErrorList) {
    errors.add(at, FieldErrorType::Invalid, format!("Invalid value: {why}"));
}

fn check_failure_rule(
    at: &FieldPath<'_>,
    spec: &JobSpec,
    rule: &PodFailurePolicyRule,
    errors: &mut ErrorList,
) {
    errors.one_of(&at.child("action"), &rule.action, ACTIONS);
    if rule.action == "FailIndex" && spec.backoff_limit_per_index.is_none() {
        let why = "requires the backoffLimitPerIndex to be set";
        errors.invalid(&at.child("action"), &rule.action, why);
    }
    let conditions = rule.on_pod_conditions.as_deref().unwrap_or_default();
    match (&rule.on_exit_codes, conditions) {
        (None, []) => {
            let why = "specifying one of OnExitCodes and OnPodConditions is required";
            invalid_object(at, why, errors);
        }
        (Some(_), [_, ..]) => {
            let why = "specifying both OnExitCodes and OnPodConditions is not supported";
            invalid_object(at, why, errors);
        }
        (Some(exit_codes), []) => {
            check_exit_codes(&at.child("onExitCodes"), spec, exit_codes, errors);
        }
        (None, conditions) => check_conditions(&at.child("onPodConditions"), conditions, errors),
    }
}

fn check_conditions(
    at: &FieldPath<'_>,
    patterns: &[PodFailurePolicyOnPodConditionsPattern],
    errors: &mut ErrorList,
) {
    check_count(at, patterns.len(), MAX_RULES, errors);
    for (i, pattern) in patterns.iter().take(MAX_RULES).enumerate() {
        let at = at.index(i);
        errors.all_invalid(&at.child("type"), &pattern.type_, name::qualified_name(&pattern.type_));
        let status = pattern.status.as_deref().unwrap_or_default();
        errors.one_of(&at.child("status"), status, &ConditionStatus::NAMES);
    }
}

fn check_exit_codes(
    at: &FieldPath<'_>,
    spec: &JobSpec,
    requirement: &PodFailurePolicyOnExitCodesRequirement,
    errors: &mut ErrorList,
) {
    errors.one_of(&at.child("operator"), &requirement.operator, &["In", "NotIn"]);
    let pod = spec.template.spec.iter();
    let mut containers =
        pod.flat_map(|pod| pod.containers.iter().chain(pod.init_containers.iter().flatten()));
    if let Some(container) = &requirement.container_name
        && !containers.any(|c| c.name == *container)
    {
        let why = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&at.child("containerName"), container, why);
    }
    let at = at.child("values");
    let values = &requirement.values;
    if values.is_empty() {
        errors.invalid(&at, values, "at least one value is required");
    }
    check_count(&at, values.len(), MAX_EXIT_CODES, errors);
    let mut seen = BTreeSet::new();
    for (i, value) in values.iter().take(MAX_EXIT_CODES).enumerate() {
        if requirement.operator == "In" && *value == 0 {
            errors.invalid(&at.index(i), value, "must not be 0 for the In operator");
        }
        if !seen.insert(value) {
            errors.duplicate(&at.index(i), value);
        }
    }
    if !values.is_sorted() {
        errors.invalid(&at, values, "must be ordered");
    }
}

pub(super) fn check_success_policy(at: &FieldPath<'_>, spec: &JobSpec, errors: &mut ErrorList) {
    let Some(policy) = &spec.success_policy else { return };
    let at = at.child("successPolicy");
    if spec.completion_mode.as_deref() != Some("Indexed") {
        errors.invalid(&at, policy, "requires indexed completion mode");
        return;
    }
    let list = at.child("rules");
    if policy.rules.is_empty() {
        let why = "at least one rules must be specified when the successPolicy is specified";
        errors.required(&list, why);
    }
    check_count(&list, policy.rules.len(), MAX_RULES, errors);
    let completions = spec.completions.and_then(|c| u32::try_from(c).ok()).unwrap_or(0);
    for (i, rule) in policy.rules.iter().take(MAX_RULES).enumerate() {
        check_success_rule(&list.index(i), completions, rule, errors);
    }
}

fn check_success_rule(
    at: &FieldPath<'_>,
    completions: u32,
    rule: &SuccessPolicyRule,
    errors: &mut ErrorList,
) {
    if rule.succeeded_count.is_none() && rule.succeeded_indexes.is_none() {
        let why = "at least one of succeededCount or succeededIndexes must be specified";
        errors.required(at, why);
    }
    let mut available = (completions, "specified completions");
    if let Some(indexes) = &rule.succeeded_indexes {
        let at = at.child("succeededIndexes");
        if indexes.len() > MAX_INDEXES_LENGTH {
            errors.too_long(&at, MAX_INDEXES_LENGTH);
            return;
        }
        match CompletionIndexes::parse(indexes, completions) {
            Ok(set) => available = (set.count(), "indexes in the specified succeededIndexes field"),
            Err(error) => {
                errors.invalid(&at, indexes, &format!("error parsing succeededIndexes: {error}"));
                return;
            }
        }
    }
    let at = at.child("succeededCount");
    errors.not_negative(&at, rule.succeeded_count.map(i64::from));
    let (max, of_what) = available;
    if let Some(count) = rule.succeeded_count.filter(|count| i64::from(*count) > i64::from(max)) {
        let why = format!("must be less than or equal to {max} (the number of {of_what})");
        errors.invalid(&at, count, &why);
    }
}

pub(super) fn check_replacement_policy(at: &FieldPath<'_>, spec: &JobSpec, errors: &mut ErrorList) {
    let Some(policy) = spec.pod_replacement_policy.as_deref() else { return };
    let supported: &[&str] = if spec.pod_failure_policy.is_some() {
        &["Failed"]
    } else {
        &["Failed", "TerminatingOrFailed"]
    };
    errors.one_of(&at.child("podReplacementPolicy"), policy, supported);
}
