//! The webhooks of a `MutatingWebhookConfiguration` or a `ValidatingWebhookConfiguration`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::admissionregistration::v1::{MutatingWebhook, ValidatingWebhook};
use pontoon_model::validate::{ErrorList, FieldPath, name};

use crate::conditions::MatchConditions;
use crate::endpoint::{self, Endpoint};
use crate::expression::Compiler;
use crate::matcher::{MATCH_POLICIES, Matcher, read_rules, selector};
use crate::review::ReviewVersion;

pub(crate) const DEFAULT_TIMEOUT_SECONDS: i32 = 10;
const MAX_TIMEOUT_SECONDS: i32 = 30;
pub(crate) const FAILURE_POLICIES: &[&str] = &["Fail", "Ignore"];
pub(crate) const REINVOCATION_POLICIES: &[&str] = &["IfNeeded", "Never"];

#[derive(Debug)]
pub struct Webhook {
    /// The name of its configuration.
    pub configuration: String,
    pub name: String,
    pub endpoint: Endpoint,
    pub matcher: Matcher,
    pub conditions: MatchConditions,
    /// `failurePolicy: Ignore`.
    pub ignores_failures: bool,
    /// `reinvocationPolicy: IfNeeded`.
    pub is_reinvoked: bool,
    pub timeout: Duration,
    pub review_version: ReviewVersion,
}

/// A validating webhook has all fields of a mutating one, but for the reinvocation.
pub(crate) fn as_mutating(webhook: ValidatingWebhook) -> MutatingWebhook {
    MutatingWebhook {
        admission_review_versions: webhook.admission_review_versions,
        client_config: webhook.client_config,
        failure_policy: webhook.failure_policy,
        match_conditions: webhook.match_conditions,
        match_policy: webhook.match_policy,
        name: webhook.name,
        namespace_selector: webhook.namespace_selector,
        object_selector: webhook.object_selector,
        reinvocation_policy: None,
        rules: webhook.rules,
        side_effects: webhook.side_effects,
        timeout_seconds: webhook.timeout_seconds,
    }
}

/// Reads the webhooks of the configuration with this name.
pub(crate) fn read_all(
    configuration: &str,
    given: impl Iterator<Item = MutatingWebhook>,
    errors: &mut ErrorList,
) -> Vec<Arc<Webhook>> {
    let (list, mut names) = (FieldPath::root("webhooks"), BTreeSet::new());
    let has_params = false;
    let compiler = Compiler::new(has_params);
    let read_one = |(i, given): (usize, MutatingWebhook)| {
        let at = list.index(i);
        let webhook = read(&at, configuration, given, &compiler, errors);
        if !webhook.name.is_empty() && !names.insert(webhook.name.clone()) {
            errors.duplicate(&at.child("name"), &webhook.name);
        }
        Arc::new(webhook)
    };
    given.enumerate().map(read_one).collect()
}

fn read(
    at: &FieldPath<'_>,
    configuration: &str,
    given: MutatingWebhook,
    compiler: &Compiler,
    errors: &mut ErrorList,
) -> Webhook {
    check_name(&at.child("name"), &given.name, errors);
    let rules = read_rules(&at.child("rules"), given.rules, errors);
    let failure_policy = given.failure_policy.as_deref().unwrap_or("Fail");
    errors.one_of(&at.child("failurePolicy"), failure_policy, FAILURE_POLICIES);
    let match_policy = given.match_policy.as_deref().unwrap_or("Equivalent");
    errors.one_of(&at.child("matchPolicy"), match_policy, MATCH_POLICIES);
    // Either allows dry runs, so every webhook is called for them.
    match given.side_effects.as_str() {
        "" => errors.required(&at.child("sideEffects"), "must specify one of None, NoneOnDryRun"),
        class => errors.one_of(&at.child("sideEffects"), class, &["None", "NoneOnDryRun"]),
    }
    let seconds = given.timeout_seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS);
    if !(1..=MAX_TIMEOUT_SECONDS).contains(&seconds) {
        let why = format!("the timeout value must be between 1 and {MAX_TIMEOUT_SECONDS} seconds");
        errors.invalid(&at.child("timeoutSeconds"), seconds, &why);
    }
    let matcher = Matcher {
        rules: Some(rules),
        excluded: Vec::new(),
        is_exact: match_policy == "Exact",
        namespaces: selector(&at.child("namespaceSelector"), given.namespace_selector, errors),
        objects: selector(&at.child("objectSelector"), given.object_selector, errors),
    };
    let reinvocation = given.reinvocation_policy.as_deref().unwrap_or("Never");
    errors.one_of(&at.child("reinvocationPolicy"), reinvocation, REINVOCATION_POLICIES);
    endpoint::check(&at.child("clientConfig"), &given.client_config, errors);
    let conditions = at.child("matchConditions");
    let conditions = MatchConditions::read(&conditions, given.match_conditions, compiler, errors);
    let versions = at.child("admissionReviewVersions");
    Webhook {
        configuration: configuration.to_owned(),
        name: given.name,
        endpoint: Endpoint::new(&given.client_config),
        matcher,
        conditions,
        ignores_failures: failure_policy == "Ignore",
        is_reinvoked: reinvocation == "IfNeeded",
        timeout: Duration::from_secs(seconds.unsigned_abs().into()),
        review_version: review_version(&versions, &given.admission_review_versions, errors),
    }
}

fn check_name(at: &FieldPath<'_>, text: &str, errors: &mut ErrorList) {
    let faults = name::dns_subdomain(text);
    if text.is_empty() {
        errors.required(at, "");
    } else if !faults.is_empty() {
        errors.invalid(at, text, &faults.join(","));
    } else if text.split('.').count() < 3 {
        errors.invalid(
            at,
            text,
            "should be a domain with at least three segments separated by dots",
        );
    }
}

/// The first of the versions that is known.
fn review_version(at: &FieldPath<'_>, given: &[String], errors: &mut ErrorList) -> ReviewVersion {
    let mut seen = BTreeSet::new();
    for (i, version) in given.iter().enumerate() {
        if seen.insert(version) {
            errors.all_invalid(&at.index(i), version, name::dns_label_1035(version));
        } else {
            errors.invalid(&at.index(i), version, "duplicate version");
        }
    }
    let known = given.iter().find_map(|version| ReviewVersion::named(version));
    if given.is_empty() {
        errors.required(at, "must specify one of v1, v1beta1");
    } else if known.is_none() {
        errors.invalid(at, given, "must include at least one of v1, v1beta1");
    }
    known.unwrap_or(ReviewVersion::V1)
}
