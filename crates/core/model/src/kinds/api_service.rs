//! APIServices: each names a group version, and the Service that serves it, unless it is local.

use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{
    APIService, APIServiceSpec, ServiceReference,
};
use serde_json::{Value, json};

use crate::conditions::{ConditionExt, ConditionStatus};
use crate::defaults::{set, set_default, with};
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META};
use crate::printer::value::{condition, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{ALL, Resource, Typed, resource, status, typed};
use crate::validate::name::{dns_label_1035, dns_subdomain, path_segment};
use crate::validate::{ErrorList, FieldPath, SPEC};

/// The resource `apiservices`.
pub const API_SERVICES: &Resource = &RESOURCE;

/// The built-in groups without stored kinds.
const REVIEW_GROUPS: [&str; 2] = ["authentication.k8s.io", "authorization.k8s.io"];

static RESOURCE: Resource = Resource {
    categories: &["api-extensions"],
    namespaced: false,
    subresources: &[status("apiregistration.k8s.io", "v1", "APIService")],
    status_metadata: &[],
    merge: &MergeType {
        name: "APIService",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of("status", &MergeType { name: "APIServiceStatus", fields: CONDITIONS }),
        ],
    },
    printer: Printer {
        columns: &[
            NAME,
            string("Service", "The Service that gets the requests."),
            string("Available", "Whether it answers them."),
            AGE,
        ],
        cells: |object, now| {
            vec![
                name(object),
                service(object).into(),
                availability(object).into(),
                age(object, now),
            ]
        },
        row_conditions: |_| None,
    },
    validate_name: path_segment,
    strategy: typed::<APIService>(),
    ..resource!("apiregistration.k8s.io", "v1", "APIService", "apiservice", "apiservices")
};

fn service(object: &Value) -> String {
    match &object["spec"]["service"] {
        Value::Null => "Local".to_owned(),
        service => format!("{}/{}", text(service, "/namespace"), text(service, "/name")),
    }
}

fn availability(object: &Value) -> String {
    let available = condition(object, "Available").unwrap_or(&Value::Null);
    let status = text_or(available, "/status", ConditionStatus::Unknown.as_str());
    match available.reason() {
        reason if reason.is_empty() || available.is_true() => status.to_owned(),
        reason => format!("{status} ({reason})"),
    }
}

impl Typed for APIService {
    const RESOURCE: &'static Resource = API_SERVICES;

    fn set_defaults(object: &mut Value) {
        with(object.pointer_mut("/spec/service"), |service| {
            set_default(service, "port", json!(443));
        });
    }

    fn prepare_for_create(object: &mut Value) {
        let mut status = json!({});
        if object["spec"]["service"].is_null() {
            let mut available = json!({
                "type": "Available", "status": ConditionStatus::True, "reason": "Local",
                "message": "Local APIServices are always available",
            });
            if let Some(created) = object.pointer("/metadata/creationTimestamp") {
                available["lastTransitionTime"] = created.clone();
            }
            status["conditions"] = json!([available]);
        }
        set(object, "status", status);
    }

    fn validate(&self, errors: &mut ErrorList) {
        let no_spec = APIServiceSpec::default();
        let spec = self.spec.as_ref().unwrap_or(&no_spec);
        check_names(self.metadata.name.as_deref().unwrap_or_default(), spec, errors);
        let priorities = [
            ("groupPriorityMinimum", spec.group_priority_minimum, 20_000),
            ("versionPriority", spec.version_priority, 1000),
        ];
        for (field, priority, max) in priorities {
            if !(1..=max).contains(&priority) {
                let why = format!("must be positive and less than {max}");
                errors.invalid(&SPEC.child(field), priority, &why);
            }
        }
        check_trust(spec, errors);
        if let Some(service) = &spec.service {
            check_service(service, spec.group.as_deref().unwrap_or_default(), errors);
        }
    }
}

fn check_names(name: &str, spec: &APIServiceSpec, errors: &mut ErrorList) {
    let group = spec.group.as_deref().unwrap_or_default();
    let version = spec.version.as_deref().unwrap_or_default();
    let required = format!("{version}.{group}");
    if name != required && path_segment(name).is_empty() {
        let why = format!("must be `spec.version+\".\"+spec.group`: {required:?}");
        errors.invalid(&FieldPath::root("metadata.name"), name, &why);
    }
    if !group.is_empty() {
        errors.all_invalid(&SPEC.child("group"), group, dns_subdomain(group));
    } else if version != "v1" {
        let why = "only v1 may have an empty group and it better be legacy kube";
        errors.required(&SPEC.child("group"), why);
    }
    errors.all_invalid(&SPEC.child("version"), version, dns_label_1035(version));
}

fn check_trust(spec: &APIServiceSpec, errors: &mut ErrorList) {
    let bundle_bytes = spec.ca_bundle.as_ref().map_or(0, |bundle| bundle.0.len());
    let is_local = spec.service.is_none();
    if is_local && bundle_bytes > 0 {
        let why = "local APIServices may not have a caBundle";
        errors.invalid(&SPEC.child("caBundle"), format!("{bundle_bytes} bytes"), why);
    }
    if spec.insecure_skip_tls_verify == Some(true) && (is_local || bundle_bytes > 0) {
        let why = match is_local {
            true => "local APIServices may not have insecureSkipTLSVerify",
            false => "may not be true if caBundle is present",
        };
        errors.invalid(&SPEC.child("insecureSkipTLSVerify"), true, why);
    }
}

fn check_service(service: &ServiceReference, group: &str, errors: &mut ErrorList) {
    let at = SPEC.child("service");
    if REVIEW_GROUPS.contains(&group) || ALL.iter().any(|resource| resource.group == group) {
        errors.forbidden(&at, "this cluster does not pass a built-in group on to a Service");
    }
    for (field, value) in [("namespace", &service.namespace), ("name", &service.name)] {
        if value.as_deref().unwrap_or_default().is_empty() {
            errors.required(&at.child(field), "");
        }
    }
    let port = service.port.unwrap_or_default();
    if !(1..=65_535).contains(&port) {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid(&at.child("port"), port, why);
    }
}
