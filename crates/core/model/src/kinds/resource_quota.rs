//! ResourceQuotas.

use k8s_openapi::api::core::v1::{
    ResourceQuota, ResourceQuotaSpec, ScopedResourceSelectorRequirement,
};
use serde_json::{Value, json};

use crate::defaults::set;
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::text;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::quantity::nanos;
use crate::quota::QuotaUsage;
use crate::resource::{ALL, Resource, RoleAccess, Typed, resource, status, typed};
use crate::validate::name::qualified_name;
use crate::validate::{ErrorList, FieldPath, SPEC, check_quantity};

/// The resource `resourcequotas`.
pub const RESOURCE_QUOTAS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["quota"],
    subresources: &[status("", "v1", "ResourceQuota")],
    returns_deleted: true,
    merge: &MergeType {
        name: "ResourceQuota",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "ResourceQuotaSpec",
                    fields: &[MergeField::atomic("scopeSelector")],
                },
            ),
        ],
    },
    quantities: &[&["spec", "hard", "*"], &["status", "hard", "*"], &["status", "used", "*"]],
    quota: QuotaUsage::NamedNumber,
    role_access: RoleAccess::View,
    printer: Printer {
        columns: &[
            NAME,
            string("Request", "What is used of the limits on objects and requests."),
            string("Limit", "What is used of the limits on the limits of containers."),
            AGE,
        ],
        cells: |quota, now| {
            let (requests, limits) = usage(quota);
            vec![name(quota), requests.into(), limits.into(), age(quota, now)]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<ResourceQuota>(),
    ..resource!("", "v1", "ResourceQuota", "resourcequota", "resourcequotas")
};

/// What is used of what: `pods: 1/10, requests.cpu: 1/2`. The limits of containers have a column of
/// their own.
fn usage(quota: &Value) -> (String, String) {
    let hard = quota.pointer("/status/hard").and_then(Value::as_object);
    let used = quota.pointer("/status/used").unwrap_or(&Value::Null);
    let (mut requests, mut limits) = (Vec::new(), Vec::new());
    for (resource, limit) in hard.into_iter().flatten() {
        let used = used.get(resource).and_then(Value::as_str).unwrap_or("0");
        let column = if resource.starts_with("limits.") { &mut limits } else { &mut requests };
        column.push(format!("{resource}: {used}/{}", text(limit, "")));
    }
    (requests.join(", "), limits.join(", "))
}

/// The amounts that a quota can limit, besides those with qualified names.
const AMOUNTS: &[&str] = &[
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
];
/// The standard resources that a scope can select pods for.
const SCOPED: &[&str] =
    &["cpu", "limits.cpu", "limits.memory", "memory", "pods", "requests.cpu", "requests.memory"];
const SCOPES: &[&str] = &[
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
];

impl Typed for ResourceQuota {
    const RESOURCE: &'static Resource = RESOURCE_QUOTAS;

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        let Some(spec) = &self.spec else { return };
        let hard = SPEC.child("hard");
        for (resource, limit) in spec.hard.iter().flatten() {
            let at = hard.key(resource);
            check_name(&at, resource, errors);
            check_quantity(&at, &limit.0, errors);
            let is_whole = nanos(&limit.0).is_ok_and(|limit| limit % 1_000_000_000 == 0);
            if (is_number(resource) || resource.starts_with("count/")) && !is_whole {
                errors.invalid(&at, &limit.0, "must be an integer");
            }
        }
        check_scopes(spec, errors);
        let selector = SPEC.child("scopeSelector");
        let list = selector.child("matchExpressions");
        let expressions = spec.scope_selector.iter().flat_map(|s| &s.match_expressions).flatten();
        for (i, expression) in expressions.enumerate() {
            check_expression(&list.index(i), expression, errors);
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        let scopes = |quota: &Self| {
            let mut scopes = quota.spec.as_ref().and_then(|spec| spec.scopes.clone());
            scopes.iter_mut().for_each(|scopes| scopes.sort_unstable());
            scopes.unwrap_or_default()
        };
        errors.immutable(&SPEC.child("scopes"), &scopes(self), &scopes(old));
    }
}

/// Whether a quota resource without a prefix is a number of objects.
fn is_number(resource: &str) -> bool {
    matches!(resource, "services.loadbalancers" | "services.nodeports")
        || ALL.iter().any(|kind| kind.has_plain_quota_name() && kind.plural == resource)
}

fn check_name(at: &FieldPath<'_>, resource: &str, errors: &mut ErrorList) {
    errors.all_invalid(at, resource, qualified_name(resource));
    let is_standard = AMOUNTS.contains(&resource)
        || is_number(resource)
        || resource.starts_with("hugepages-")
        || resource.starts_with("requests.hugepages-");
    if !resource.contains('/') && !is_standard {
        errors.invalid(at, resource, "must be a standard resource for quota");
    }
}

fn check_scopes(spec: &ResourceQuotaSpec, errors: &mut ErrorList) {
    let at = SPEC.child("scopes");
    let scopes = spec.scopes.as_deref().unwrap_or_default();
    for scope in scopes {
        if !SCOPES.contains(&scope.as_str()) {
            errors.invalid(&at, scopes, "unsupported scope");
            continue;
        }
        let can_select = |resource: &String| match scope.as_str() {
            "BestEffort" => resource == "pods",
            _ => SCOPED.contains(&resource.as_str()),
        };
        let is_standard = |resource: &&String| !resource.contains('/');
        let resources = spec.hard.iter().flatten().map(|(resource, _)| resource);
        if !resources.filter(is_standard).all(can_select) {
            errors.invalid(&at, scopes, "unsupported scope applied to resource");
        }
    }
    let has = |scope: &str| scopes.iter().any(|s| s == scope);
    for (one, other) in [("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating")] {
        if has(one) && has(other) {
            errors.invalid(&at, scopes, "conflicting scopes");
        }
    }
}

fn check_expression(
    at: &FieldPath<'_>,
    expression: &ScopedResourceSelectorRequirement,
    errors: &mut ErrorList,
) {
    let scope = expression.scope_name.as_str();
    if !SCOPES.contains(&scope) {
        errors.invalid(&at.child("scopeName"), scope, "unsupported scope");
    }
    let (operator, at_operator) = (expression.operator.as_str(), at.child("operator"));
    if scope != "PriorityClass" && operator != "Exists" {
        errors.invalid(
            &at_operator,
            operator,
            "must be 'Exists' unless the scope is PriorityClass",
        );
        return;
    }
    let has_values = expression.values.as_ref().is_some_and(|values| !values.is_empty());
    match operator {
        "In" | "NotIn" if !has_values => {
            let why = "must be at least one value when `operator` is 'In' or 'NotIn'";
            errors.required(&at.child("values"), why);
        }
        "Exists" | "DoesNotExist" if has_values => {
            let why = "must be no value when `operator` is 'Exists' or 'DoesNotExist'";
            errors.invalid(&at.child("values"), &expression.values, why);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => errors.invalid(&at_operator, other, "not a valid selector operator"),
    }
}
