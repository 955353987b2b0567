//! Validation of node selectors, affinity, tolerations and topology spread constraints.

use k8s_openapi::api::core::v1::{
    Affinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodAffinityTerm, PodSpec,
    Toleration,
};

use super::error_list::ErrorList;
use super::meta;
use super::name;
use super::path::FieldPath;
use super::workload::check_label_selector;

const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(super) fn check(at: &FieldPath<'_>, spec: &PodSpec, errors: &mut ErrorList) {
    if let Some(labels) = &spec.node_selector {
        meta::check_labels(&at.child("nodeSelector"), labels, errors);
    }
    for (i, toleration) in spec.tolerations.iter().flatten().enumerate() {
        check_toleration(&at.child("tolerations").index(i), toleration, errors);
    }
    if let Some(affinity) = &spec.affinity {
        check_affinity(&at.child("affinity"), affinity, errors);
    }
    for (i, spread) in spec.topology_spread_constraints.iter().flatten().enumerate() {
        let list = at.child("topologySpreadConstraints");
        let at = list.index(i);
        if spread.max_skew <= 0 {
            errors.invalid(&at.child("maxSkew"), spread.max_skew, "must be greater than zero");
        }
        if spread.topology_key.is_empty() {
            errors.required(&at.child("topologyKey"), "can not be empty");
        }
        let choices = &["DoNotSchedule", "ScheduleAnyway"];
        errors.one_of(&at.child("whenUnsatisfiable"), &spread.when_unsatisfiable, choices);
        if let Some(count) = spread.min_domains.filter(|count| *count <= 0) {
            errors.invalid(&at.child("minDomains"), count, "must be greater than zero");
        }
        for (field, policy) in [
            ("nodeAffinityPolicy", &spread.node_affinity_policy),
            ("nodeTaintsPolicy", &spread.node_taints_policy),
        ] {
            if let Some(policy) = policy {
                errors.one_of(&at.child(field), policy, &["Honor", "Ignore"]);
            }
        }
        if let Some(selector) = &spread.label_selector {
            check_label_selector(&at.child("labelSelector"), selector, errors);
        }
    }
}

pub(crate) fn check_toleration(
    at: &FieldPath<'_>,
    toleration: &Toleration,
    errors: &mut ErrorList,
) {
    let key = toleration.key.as_deref().unwrap_or_default();
    let operator = toleration.operator.as_deref().filter(|o| !o.is_empty()).unwrap_or("Equal");
    let value = toleration.value.as_deref().unwrap_or_default();
    let effect = toleration.effect.as_deref().unwrap_or_default();
    if !key.is_empty() {
        errors.all_invalid(&at.child("key"), key, name::qualified_name(key));
    }
    // As in Kubernetes, a wrong value is reported at `operator`, too.
    match operator {
        "Equal" if key.is_empty() => {
            let why = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            errors.invalid(&at.child("operator"), operator, why);
        }
        "Equal" => errors.all_invalid(&at.child("operator"), value, name::label_value(value)),
        "Exists" if !value.is_empty() => {
            errors.invalid(
                &at.child("operator"),
                operator,
                "value must be empty when `operator` is 'Exists'",
            );
        }
        "Exists" => {}
        other => errors.not_supported(&at.child("operator"), other, &["Equal", "Exists"]),
    }
    if !effect.is_empty() {
        errors.one_of(&at.child("effect"), effect, EFFECTS);
    }
    if toleration.toleration_seconds.is_some() && effect != "NoExecute" {
        let why = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        errors.invalid(&at.child("effect"), effect, why);
    }
}

fn check_affinity(at: &FieldPath<'_>, affinity: &Affinity, errors: &mut ErrorList) {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
    if let Some(node) = &affinity.node_affinity {
        let at = at.child("nodeAffinity");
        if let Some(required) = &node.required_during_scheduling_ignored_during_execution {
            check_node_selector(&at.child(REQUIRED), required, errors);
        }
        let preferred = node.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        for (i, term) in preferred.enumerate() {
            let list = at.child(PREFERRED);
            let at = list.index(i);
            check_weight(&at, term.weight, errors);
            check_node_term(&at.child("preference"), &term.preference, errors);
        }
    }
    let pod_affinity = affinity.pod_affinity.as_ref().map(|a| {
        (
            "podAffinity",
            &a.required_during_scheduling_ignored_during_execution,
            &a.preferred_during_scheduling_ignored_during_execution,
        )
    });
    let pod_anti_affinity = affinity.pod_anti_affinity.as_ref().map(|a| {
        (
            "podAntiAffinity",
            &a.required_during_scheduling_ignored_during_execution,
            &a.preferred_during_scheduling_ignored_during_execution,
        )
    });
    for (field, required, preferred) in pod_affinity.into_iter().chain(pod_anti_affinity) {
        let at = at.child(field);
        for (i, term) in required.iter().flatten().enumerate() {
            check_pod_term(&at.child(REQUIRED).index(i), term, errors);
        }
        for (i, term) in preferred.iter().flatten().enumerate() {
            let list = at.child(PREFERRED);
            let at = list.index(i);
            check_weight(&at, term.weight, errors);
            check_pod_term(&at.child("podAffinityTerm"), &term.pod_affinity_term, errors);
        }
    }
}

pub(super) fn check_node_selector(
    at: &FieldPath<'_>,
    selector: &NodeSelector,
    errors: &mut ErrorList,
) {
    let at = at.child("nodeSelectorTerms");
    if selector.node_selector_terms.is_empty() {
        errors.required(&at, "must have at least one node selector term");
    }
    for (i, term) in selector.node_selector_terms.iter().enumerate() {
        check_node_term(&at.index(i), term, errors);
    }
}

fn check_weight(at: &FieldPath<'_>, weight: i32, errors: &mut ErrorList) {
    if !(1..=100).contains(&weight) {
        errors.invalid(&at.child("weight"), weight, "must be in the range 1-100");
    }
}

fn check_pod_term(at: &FieldPath<'_>, term: &PodAffinityTerm, errors: &mut ErrorList) {
    if term.topology_key.is_empty() {
        errors.required(&at.child("topologyKey"), "can not be empty");
    } else {
        let reasons = name::qualified_name(&term.topology_key);
        errors.all_invalid(&at.child("topologyKey"), &term.topology_key, reasons);
    }
    for (field, selector) in
        [("labelSelector", &term.label_selector), ("namespaceSelector", &term.namespace_selector)]
    {
        if let Some(selector) = selector {
            check_label_selector(&at.child(field), selector, errors);
        }
    }
}

fn check_node_term(at: &FieldPath<'_>, term: &NodeSelectorTerm, errors: &mut ErrorList) {
    for (i, requirement) in term.match_expressions.iter().flatten().enumerate() {
        let list = at.child("matchExpressions");
        let at = list.index(i);
        errors.all_invalid(
            &at.child("key"),
            &requirement.key,
            name::qualified_name(&requirement.key),
        );
        check_operator(&at, requirement, errors);
    }
    for (i, requirement) in term.match_fields.iter().flatten().enumerate() {
        let list = at.child("matchFields");
        let at = list.index(i);
        if requirement.key != "metadata.name" {
            errors.invalid(&at.child("key"), &requirement.key, "not a valid field selector key");
        }
        check_operator(&at, requirement, errors);
    }
}

/// Checks the operator of a requirement, and that it has the number of values that this needs.
fn check_operator(
    at: &FieldPath<'_>,
    requirement: &NodeSelectorRequirement,
    errors: &mut ErrorList,
) {
    let values = requirement.values.as_deref().unwrap_or_default();
    let at_values = at.child("values");
    match requirement.operator.as_str() {
        "In" | "NotIn" if values.is_empty() => {
            errors.required(&at_values, "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.forbidden(&at_values, why);
        }
        "Gt" | "Lt" if values.len() != 1 => {
            let why = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.required(&at_values, why);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        other => errors.invalid(&at.child("operator"), other, "not a valid selector operator"),
    }
}
