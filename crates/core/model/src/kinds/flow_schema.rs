//! FlowSchemas, which assign requests to priority levels.

use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, FlowSchemaSpec, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule,
    Subject,
};
use serde_json::{Value, json};

use crate::defaults::{set, set_default_number, with};
use crate::flow_control::{CATCH_ALL, DANGLING, EXEMPT, LAST_PRECEDENCE, mandatory_schema};
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META};
use crate::printer::value::{NONE, condition, integer, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, Typed, resource, status, typed};
use crate::validate::name::{dns_label, dns_subdomain};
use crate::validate::{ErrorList, FieldPath, SPEC};

const DEFAULT_PRECEDENCE: i64 = 1000;
const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

/// The resource `flowschemas`.
pub const FLOW_SCHEMAS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    subresources: &[status("flowcontrol.apiserver.k8s.io", "v1", "FlowSchema")],
    has_generation: true,
    protected_names: &[CATCH_ALL, EXEMPT],
    status_metadata: &[],
    merge: &MergeType {
        name: "FlowSchema",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of("status", &MergeType { name: "FlowSchemaStatus", fields: CONDITIONS }),
        ],
    },
    printer: Printer {
        columns: &[
            NAME,
            string("PriorityLevel", "The level of its requests."),
            string("MatchingPrecedence", "The lowest wins if several schemas match."),
            string("DistinguisherMethod", "What divides its requests into flows."),
            AGE,
            string("MissingPL", "Whether the level is missing."),
        ],
        cells: |schema, now| {
            vec![
                name(schema),
                text(schema, "/spec/priorityLevelConfiguration/name").into(),
                integer(schema, "/spec/matchingPrecedence").into(),
                text_or(schema, "/spec/distinguisherMethod/type", NONE).into(),
                age(schema, now),
                condition(schema, DANGLING).map_or("?", |found| text(found, "/status")).into(),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<FlowSchema>(),
    ..resource!("flowcontrol.apiserver.k8s.io", "v1", "FlowSchema", "flowschema", "flowschemas")
};

impl Typed for FlowSchema {
    const RESOURCE: &'static Resource = FLOW_SCHEMAS;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), |spec| {
            set_default_number(spec, "matchingPrecedence", DEFAULT_PRECEDENCE);
        });
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        let name = self.metadata.name.as_deref().unwrap_or_default();
        check_spec(name, &self.spec, errors);
        if mandatory_schema(name).is_some_and(|fixed| fixed != self.spec) {
            let why = format!("spec of '{name}' must equal the fixed value");
            errors.invalid(&SPEC, &self.spec, &why);
        }
    }
}

fn check_spec(name: &str, spec: &FlowSchemaSpec, errors: &mut ErrorList) {
    let precedence = spec.matching_precedence.unwrap_or(0);
    let fault = match precedence {
        ..=0 => Some("must be a positive value"),
        1 if name != EXEMPT => Some("only the schema named 'exempt' may have matchingPrecedence 1"),
        1..=LAST_PRECEDENCE => None,
        _ => Some("must not be greater than 10000"),
    };
    if let Some(why) = fault {
        errors.invalid(&SPEC.child("matchingPrecedence"), precedence, why);
    }
    if let Some(method) = &spec.distinguisher_method {
        let at = SPEC.child("distinguisherMethod.type");
        errors.one_of(&at, &method.type_, &["ByNamespace", "ByUser"]);
    }
    let at = SPEC.child("priorityLevelConfiguration.name");
    errors.required_name(&at, &spec.priority_level_configuration.name, dns_subdomain);
    for (i, rule) in spec.rules.iter().flatten().enumerate() {
        check_rule(&SPEC.child("rules").index(i), rule, errors);
    }
}

fn check_rule(at: &FieldPath<'_>, rule: &PolicyRulesWithSubjects, errors: &mut ErrorList) {
    if rule.subjects.is_empty() {
        errors.required(&at.child("subjects"), "subjects must contain at least one value");
    }
    for (i, subject) in rule.subjects.iter().enumerate() {
        check_subject(&at.child("subjects").index(i), subject, errors);
    }
    let of_resources = rule.resource_rules.as_deref().unwrap_or_default();
    let of_paths = rule.non_resource_rules.as_deref().unwrap_or_default();
    if of_resources.is_empty() && of_paths.is_empty() {
        errors
            .required(at, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    for (i, rule) in of_resources.iter().enumerate() {
        check_resource_rule(&at.child("resourceRules").index(i), rule, errors);
    }
    for (i, rule) in of_paths.iter().enumerate() {
        check_path_rule(&at.child("nonResourceRules").index(i), rule, errors);
    }
}

fn check_subject(at: &FieldPath<'_>, subject: &Subject, errors: &mut ErrorList) {
    let account = subject.service_account.as_ref();
    let kinds = [
        ("Group", "group", subject.group.as_ref().map(|group| &group.name)),
        ("ServiceAccount", "serviceAccount", account.map(|account| &account.name)),
        ("User", "user", subject.user.as_ref().map(|user| &user.name)),
    ];
    errors.one_of(&at.child("kind"), &subject.kind, &kinds.map(|(kind, ..)| kind));
    for (kind, field, name) in kinds {
        let at = at.child(field);
        match (name, subject.kind == kind) {
            (None, true) => {
                errors.required(&at, &format!("{field} is required when subject kind is '{kind}'"));
            }
            (Some(name), true) if name.is_empty() => errors.required(&at.child("name"), ""),
            (Some(_), false) => {
                let why = format!("{field} is forbidden when subject kind is not '{kind}'");
                errors.forbidden(&at, &why);
            }
            _ => {}
        }
    }
    if let Some(account) = account {
        errors.required_name(&at.child("serviceAccount.namespace"), &account.namespace, dns_label);
    }
}

fn check_resource_rule(at: &FieldPath<'_>, rule: &ResourcePolicyRule, errors: &mut ErrorList) {
    check_verbs(at, &rule.verbs, errors);
    check_list(at, "apiGroups", &rule.api_groups, errors);
    check_list(at, "resources", &rule.resources, errors);
    let namespaces = rule.namespaces.as_deref().unwrap_or_default();
    if !namespaces.is_empty() || rule.cluster_scope != Some(true) {
        check_list(at, "namespaces", namespaces, errors);
    }
    for (i, namespace) in namespaces.iter().enumerate().filter(|(_, name)| *name != "*") {
        errors.all_invalid(&at.child("namespaces").index(i), namespace, dns_label(namespace));
    }
}

fn check_path_rule(at: &FieldPath<'_>, rule: &NonResourcePolicyRule, errors: &mut ErrorList) {
    check_verbs(at, &rule.verbs, errors);
    check_list(at, "nonResourceURLs", &rule.non_resource_urls, errors);
    for (i, path) in rule.non_resource_urls.iter().enumerate().filter(|(_, path)| *path != "*") {
        let faults = [
            (!path.starts_with('/'), "must start with slash"),
            (path.contains(' '), "must not contain white-space"),
            (path.contains("//"), "must not contain double slash"),
            (
                path.strip_suffix("/*").unwrap_or(path).contains('*'),
                "wildcard can only do suffix matching",
            ),
        ];
        if let Some((_, why)) = faults.iter().find(|(is_wrong, _)| *is_wrong) {
            errors.invalid(&at.child("nonResourceURLs").index(i), path, why);
        }
    }
}

fn check_verbs(rule: &FieldPath<'_>, verbs: &[String], errors: &mut ErrorList) {
    check_list(rule, "verbs", verbs, errors);
    for verb in verbs.iter().filter(|verb| *verb != "*") {
        errors.one_of(&rule.child("verbs"), verb, VERBS);
    }
}

/// Checks that a list of a rule has names, or only `*`.
fn check_list(rule: &FieldPath<'_>, field: &str, list: &[String], errors: &mut ErrorList) {
    if list.is_empty() {
        errors.required(&rule.child(field), &format!("{field} must contain at least one value"));
    } else if list.len() > 1 && list.iter().any(|item| item == "*") {
        let why = format!("if '*' is present, must not specify other {field}");
        errors.invalid(&rule.child(field), list, &why);
    }
}
