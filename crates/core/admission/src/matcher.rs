//! Which requests a webhook, a policy or a binding is for: its rules and its selectors.

use std::collections::BTreeMap;

use k8s_openapi::api::admissionregistration::v1::{MatchResources, NamedRuleWithOperations};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use pontoon_model::resource::{ALL, NAMESPACES, Resource, ResourceRegistry};
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::validate::{self, ErrorList, FieldPath};
use serde_json::Value;

use crate::request::{Attributes, Operation, Request};
use crate::rule::Rule;

pub(crate) const MATCH_POLICIES: &[&str] = &["Equivalent", "Exact"];

/// Rules and selectors. The default matches every request.
#[derive(Debug, Default)]
pub struct Matcher {
    /// `None` for all resources.
    pub(crate) rules: Option<Vec<Rule>>,
    pub(crate) excluded: Vec<Rule>,
    /// Whether a rule for one version leaves the other versions of the resource alone.
    pub(crate) is_exact: bool,
    pub(crate) namespaces: ParsedLabelSelector,
    pub(crate) objects: ParsedLabelSelector,
}

impl Matcher {
    /// Reads the `matchConstraints` of a policy, or the `matchResources` of a binding.
    pub(crate) fn read(at: &FieldPath<'_>, given: MatchResources, errors: &mut ErrorList) -> Self {
        let policy = given.match_policy.as_deref().unwrap_or("Equivalent");
        errors.one_of(&at.child("matchPolicy"), policy, MATCH_POLICIES);
        let namespaces = selector(&at.child("namespaceSelector"), given.namespace_selector, errors);
        let objects = selector(&at.child("objectSelector"), given.object_selector, errors);
        let mut named = |list: &str, given: Option<Vec<NamedRuleWithOperations>>| {
            read_rules(&at.child(list), given, errors)
        };
        Self {
            rules: Some(named("resourceRules", given.resource_rules)).filter(|r| !r.is_empty()),
            excluded: named("excludeResourceRules", given.exclude_resource_rules),
            is_exact: policy == "Exact",
            namespaces,
            objects,
        }
    }

    /// Whether such a request can match. It is quick, and does not tell versions apart.
    pub fn may_match(&self, resource: &Resource, subresource: &str, operation: Operation) -> bool {
        let may_match = |rule: &Rule| {
            rule.covers(resource, subresource, operation)
                && (rule.has_group(resource.group)
                    || ALL
                        .iter()
                        .any(|other| is_same(other, resource) && rule.has_group(other.group)))
        };
        self.rules.as_ref().is_none_or(|rules| rules.iter().any(may_match))
    }

    /// The version of the resource that the rules match, if they do.
    pub fn version(
        &self,
        request: &Attributes,
        registry: &ResourceRegistry,
    ) -> Option<&'static Resource> {
        if self.find(&self.excluded, request, registry).is_some() {
            return None;
        }
        match &self.rules {
            Some(rules) => self.find(rules, request, registry),
            None => Some(request.resource),
        }
    }

    fn find(
        &self,
        rules: &[Rule],
        request: &Attributes,
        registry: &ResourceRegistry,
    ) -> Option<&'static Resource> {
        let (own, sub) = (request.resource, request.subresource.as_str());
        if rules.iter().any(|rule| rule.matches(request, own)) {
            return Some(own);
        }
        let is_equivalent = |other: &Resource| {
            is_same(other, own) && (sub.is_empty() || other.subresource(sub).is_some())
        };
        let mut candidates =
            rules.iter().filter(|rule| !self.is_exact && rule.covers(own, sub, request.operation));
        candidates.find_map(|rule| {
            registry.iter().find(|other| is_equivalent(other) && rule.matches(request, other))
        })
    }

    /// Whether the selectors match, as far as the objects tell: all but the labels of the
    /// namespace that the object is in.
    pub fn selects_objects(&self, request: &Request) -> bool {
        let (object, old) = (request.object.as_deref(), request.old.as_deref());
        if request.resource == NAMESPACES {
            let is_whole = request.attributes.subresource.is_empty();
            let namespace = if is_whole { object.or(old) } else { old };
            if !selects(&self.namespaces, [namespace, None]) {
                return false;
            }
        }
        selects(&self.objects, [object, old])
    }

    /// The selector for the namespace that an object is in, unless it selects all.
    pub fn namespace_selector(&self) -> Option<&ParsedLabelSelector> {
        Some(&self.namespaces).filter(|selector| !selector.is_empty())
    }

    /// Refuses the operations that have no object to change.
    pub(crate) fn check_mutating(&self, at: &FieldPath<'_>, errors: &mut ErrorList) {
        let rules = at.child("resourceRules");
        for operation in self.rules.iter().flatten().flat_map(|rule| &rule.operations) {
            let supported = ["*", "CONNECT", "CREATE", "UPDATE"];
            errors.one_of(&rules.child("operations"), operation, &supported);
        }
    }
}

/// Whether both are versions of one resource. Events are in two groups.
fn is_same(a: &Resource, b: &Resource) -> bool {
    let group = |r: &Resource| r.storage_version.as_ref().map_or(r.group, |v| v.resource.group);
    a.plural == b.plural && group(a) == group(b)
}

/// Whether the selector matches one of the objects. The options of a connection have no labels.
fn selects(selector: &ParsedLabelSelector, objects: [Option<&Value>; 2]) -> bool {
    let matches = |metadata: &Value| {
        let labels = metadata["labels"].as_object().into_iter().flatten();
        let labels: BTreeMap<String, String> = labels
            .map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned()))
            .collect();
        selector.matches(&labels)
    };
    selector.is_empty() || objects.into_iter().filter_map(|o| o?.get("metadata")).any(matches)
}

pub(crate) fn read_rules<R: Into<Rule>>(
    at: &FieldPath<'_>,
    given: Option<Vec<R>>,
    errors: &mut ErrorList,
) -> Vec<Rule> {
    let rules: Vec<Rule> = given.into_iter().flatten().map(Into::into).collect();
    rules.iter().enumerate().for_each(|(i, rule)| rule.check(&at.index(i), errors));
    rules
}

pub(crate) fn selector(
    at: &FieldPath<'_>,
    given: Option<LabelSelector>,
    errors: &mut ErrorList,
) -> ParsedLabelSelector {
    let given = given.unwrap_or_default();
    validate::label_selector(at, &given, errors);
    ParsedLabelSelector::of_typed(&given).unwrap_or_default()
}
