//! Validation of the parts that workloads share: the selector, the pod template and rolling
//! updates.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::error_list::ErrorList;
use super::meta;
use super::name;
use super::path::{FieldPath, SPEC};
use super::pod_spec;
use crate::selector::ParsedLabelSelector;

/// Checks the selector and the template, and that they match.
pub(crate) fn check_selector_and_template(
    selector: &LabelSelector,
    template: &PodTemplateSpec,
    errors: &mut ErrorList,
) {
    let at = SPEC.child("selector");
    let is_empty = selector.match_labels.as_ref().is_none_or(BTreeMap::is_empty)
        && selector.match_expressions.as_ref().is_none_or(Vec::is_empty);
    if is_empty {
        errors.required(&at, "");
    }
    check_label_selector(&at, selector, errors);
    check_template(selector, template, errors);
}

/// Checks the template, and that the selector matches it.
pub(crate) fn check_template(
    selector: &LabelSelector,
    template: &PodTemplateSpec,
    errors: &mut ErrorList,
) {
    let at = SPEC.child("template");
    let at_meta = at.child("metadata");
    check_template_metadata(&at_meta, template, errors);
    let labels = template.metadata.as_ref().and_then(|m| m.labels.clone()).unwrap_or_default();
    // An empty selector matches all labels.
    if let Ok(parsed) = ParsedLabelSelector::of_typed(selector)
        && !parsed.matches(&labels)
    {
        let why = "`selector` does not match template `labels`";
        errors.invalid(&at_meta.child("labels"), &labels, why);
    }
    let at = at.child("spec");
    let Some(spec) = &template.spec else {
        errors.required(&at, "");
        return;
    };
    pod_spec::check(&at, spec, errors);
    // Other policies than these are invalid for any pod, which was reported above.
    let restart_policy = spec.restart_policy.as_deref().unwrap_or_default();
    if ["OnFailure", "Never"].contains(&restart_policy) {
        errors.not_supported(&at.child("restartPolicy"), restart_policy, &["Always"]);
    }
    if spec.active_deadline_seconds.is_some() {
        let why = "activeDeadlineSeconds in a pod template is not supported";
        errors.forbidden(&at.child("activeDeadlineSeconds"), why);
    }
}

/// Checks the labels and annotations of a template.
pub(crate) fn check_template_metadata(
    at: &FieldPath<'_>,
    template: &PodTemplateSpec,
    errors: &mut ErrorList,
) {
    let Some(meta) = &template.metadata else { return };
    if let Some(labels) = &meta.labels {
        meta::check_labels(&at.child("labels"), labels, errors);
    }
    if let Some(annotations) = &meta.annotations {
        meta::check_annotations(&at.child("annotations"), annotations, errors);
    }
}

/// Checks the keys, operators and values of a label selector.
pub fn check_label_selector(at: &FieldPath<'_>, selector: &LabelSelector, errors: &mut ErrorList) {
    if let Some(labels) = &selector.match_labels {
        meta::check_labels(&at.child("matchLabels"), labels, errors);
    }
    let list = at.child("matchExpressions");
    for (i, expression) in selector.match_expressions.iter().flatten().enumerate() {
        let at = list.index(i);
        let values = expression.values.as_deref().unwrap_or_default();
        match expression.operator.as_str() {
            "In" | "NotIn" if values.is_empty() => {
                let why = "must be specified when `operator` is 'In' or 'NotIn'";
                errors.required(&at.child("values"), why);
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                errors.forbidden(&at.child("values"), why);
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.invalid(&at.child("operator"), other, "not a valid selector operator"),
        }
        errors.all_invalid(
            &at.child("key"),
            &expression.key,
            name::qualified_name(&expression.key),
        );
        for (j, value) in values.iter().enumerate() {
            errors.all_invalid(&at.child("values").index(j), value, name::label_value(value));
        }
    }
}

/// Checks the rolling update of a Deployment. `maxSurge` may exceed 100%.
pub(crate) fn check_rolling_update(
    at: &FieldPath<'_>,
    unavailable: Option<&IntOrString>,
    surge: Option<&IntOrString>,
    errors: &mut ErrorList,
) {
    check_share(&at.child("maxUnavailable"), unavailable, errors);
    check_share(&at.child("maxSurge"), surge, errors);
    if is_zero(unavailable) && is_zero(surge) {
        let why = "may not be 0 when `maxSurge` is 0";
        errors.invalid(&at.child("maxUnavailable"), unavailable, why);
    }
    check_at_most_all(&at.child("maxUnavailable"), unavailable, errors);
}

/// Checks the rolling update of a DaemonSet. Either `maxUnavailable` or `maxSurge` is 0, but not
/// both.
pub(crate) fn check_daemon_set_rolling_update(
    at: &FieldPath<'_>,
    unavailable: Option<&IntOrString>,
    surge: Option<&IntOrString>,
    errors: &mut ErrorList,
) {
    for (field, share) in [("maxUnavailable", unavailable), ("maxSurge", surge)] {
        check_share(&at.child(field), share, errors);
        check_at_most_all(&at.child(field), share, errors);
    }
    match (is_zero(unavailable), is_zero(surge)) {
        (false, false) => {
            let why = "may not be set when maxUnavailable is non-zero";
            errors.invalid(&at.child("maxSurge"), surge, why);
        }
        (true, true) => {
            errors.required(&at.child("maxUnavailable"), "cannot be 0 when maxSurge is 0");
        }
        _ => {}
    }
}

/// Checks `maxUnavailable` of a StatefulSet, which must not be 0.
pub(crate) fn check_stateful_set_rolling_update(
    at: &FieldPath<'_>,
    unavailable: Option<&IntOrString>,
    errors: &mut ErrorList,
) {
    let at = at.child("maxUnavailable");
    check_share(&at, unavailable, errors);
    if unavailable.is_some() && is_zero(unavailable) {
        errors.invalid(&at, unavailable, "cannot be 0");
    }
    check_at_most_all(&at, unavailable, errors);
}

/// The number in a percentage such as `25%`.
fn percent(text: &str) -> Option<u32> {
    text.strip_suffix('%').and_then(|number| number.parse().ok())
}

/// Whether a number of pods or a percentage is 0, which it is if it is not set.
fn is_zero(share: Option<&IntOrString>) -> bool {
    match share {
        None => true,
        Some(IntOrString::Int(count)) => *count == 0,
        Some(IntOrString::String(text)) => percent(text) == Some(0),
    }
}

/// Checks a number of pods or a percentage.
pub(crate) fn check_share(at: &FieldPath<'_>, share: Option<&IntOrString>, errors: &mut ErrorList) {
    match share {
        Some(IntOrString::Int(count)) => errors.not_negative(at, Some((*count).into())),
        Some(IntOrString::String(text)) if percent(text).is_none() => {
            let why = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')";
            errors.invalid(at, text, why);
        }
        _ => {}
    }
}

/// Checks that a percentage does not exceed 100%.
pub(crate) fn check_at_most_all(
    at: &FieldPath<'_>,
    share: Option<&IntOrString>,
    errors: &mut ErrorList,
) {
    if let Some(IntOrString::String(text)) = share
        && percent(text).is_some_and(|percent| percent > 100)
    {
        errors.invalid(at, text, "must not be greater than 100%");
    }
}
