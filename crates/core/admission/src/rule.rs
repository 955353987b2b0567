//! A rule: the operations and resources that a webhook or a policy is for.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{NamedRuleWithOperations, RuleWithOperations};
use pontoon_model::resource::Resource;
use pontoon_model::validate::{ErrorList, FieldPath, name};

use crate::request::{Attributes, Operation};

const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: &[&str] = &["*", "Cluster", "Namespaced"];

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// Each is `RESOURCE` or `RESOURCE/SUBRESOURCE`.
    resources: Vec<String>,
    scope: String,
    /// Empty for all names.
    names: Vec<String>,
}

impl From<RuleWithOperations> for Rule {
    fn from(rule: RuleWithOperations) -> Self {
        let RuleWithOperations { api_groups, api_versions, operations, resources, scope } = rule;
        Self {
            operations: operations.unwrap_or_default(),
            groups: api_groups.unwrap_or_default(),
            versions: api_versions.unwrap_or_default(),
            resources: resources.unwrap_or_default(),
            scope: scope.unwrap_or_else(|| "*".to_owned()),
            names: Vec::new(),
        }
    }
}

impl From<NamedRuleWithOperations> for Rule {
    fn from(rule: NamedRuleWithOperations) -> Self {
        let unnamed = RuleWithOperations {
            api_groups: rule.api_groups,
            api_versions: rule.api_versions,
            operations: rule.operations,
            resources: rule.resources,
            scope: rule.scope,
        };
        Self { names: rule.resource_names.unwrap_or_default(), ..unnamed.into() }
    }
}

impl Rule {
    /// Whether the rule matches the request, if that were for this version of its resource.
    pub(crate) fn matches(&self, request: &Attributes, resource: &Resource) -> bool {
        self.covers(resource, &request.subresource, request.operation)
            && self.has_group(resource.group)
            && has(&self.versions, resource.version)
            && (self.names.is_empty() || self.names.contains(&request.name))
    }

    /// Matches what all versions of a resource have in common.
    pub(crate) fn covers(&self, resource: &Resource, sub: &str, operation: Operation) -> bool {
        let other_scope = if resource.namespaced { "Cluster" } else { "Namespaced" };
        let names_resource = |text: &String| {
            let (plural, subresource) = text.split_once('/').unwrap_or((text, ""));
            (plural == "*" || plural == resource.plural)
                && (subresource == "*" || subresource == sub)
        };
        has(&self.operations, operation.name())
            && self.scope != other_scope
            && self.resources.iter().any(names_resource)
    }

    pub(crate) fn has_group(&self, group: &str) -> bool {
        has(&self.groups, group)
    }

    pub(crate) fn check(&self, at: &FieldPath<'_>, errors: &mut ErrorList) {
        let (names, mut seen) = (at.child("resourceNames"), BTreeSet::new());
        for (i, text) in self.names.iter().enumerate() {
            errors.all_invalid(&names.index(i), text, name::path_segment(text));
            if !seen.insert(text) {
                errors.duplicate(&names.index(i), text);
            }
        }
        let operations = at.child("operations");
        check_list(&operations, &self.operations, "operations", errors);
        for (i, operation) in self.operations.iter().enumerate() {
            errors.one_of(&operations.index(i), operation, OPERATIONS);
        }
        check_list(&at.child("apiGroups"), &self.groups, "API groups", errors);
        let versions = at.child("apiVersions");
        check_list(&versions, &self.versions, "API versions", errors);
        for (i, _) in self.versions.iter().enumerate().filter(|(_, version)| version.is_empty()) {
            errors.required(&versions.index(i), "");
        }
        check_resources(&at.child("resources"), &self.resources, errors);
        errors.one_of(&at.child("scope"), &self.scope, SCOPES);
    }
}

fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|item| item == "*" || item == wanted)
}

fn check_list(at: &FieldPath<'_>, list: &[String], what: &str, errors: &mut ErrorList) {
    if list.is_empty() {
        errors.required(at, "");
    } else if list.len() > 1 && list.iter().any(|item| item == "*") {
        errors.invalid(at, list, &format!("if '*' is present, must not specify other {what}"));
    }
}

fn check_resources(at: &FieldPath<'_>, resources: &[String], errors: &mut ErrorList) {
    if resources.is_empty() {
        errors.required(at, "");
    }
    let mut seen = BTreeSet::new();
    for (i, text) in resources.iter().enumerate() {
        if text.is_empty() {
            errors.required(&at.index(i), "");
        } else if let Some((plural, subresource)) = text.split_once('/') {
            for wider in [format!("{plural}/*"), format!("*/{subresource}")] {
                if seen.contains(wider.as_str()) {
                    let why = format!("if '{wider}' is present, must not specify {text}");
                    errors.invalid(&at.index(i), text, &why);
                }
            }
        }
        seen.insert(text.as_str());
    }
    if resources.len() > 1 && seen.contains("*/*") {
        errors.invalid(at, resources, "if '*/*' is present, must not specify other resources");
    }
    // Kubernetes looks only at the last one, so it accepts `[pods, "*"]`.
    let last_plain = resources.iter().rfind(|text| !text.is_empty() && !text.contains('/'));
    if seen.contains("*") && last_plain.is_some_and(|text| text != "*") {
        let why = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(at, resources, why);
    }
}
