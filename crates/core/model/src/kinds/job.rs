//! Jobs.

mod printer;
mod selector;
mod update;

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use serde_json::{Value, json};

use crate::conditions::ConditionStatus;
use crate::defaults::{JsonObject, each_of, set, set_default, with, workload};
use crate::patch::{Atomic, MergeField, MergeType, OBJECT_META, POD_TEMPLATE_SPEC};
use crate::resource::{Resource, RoleAccess, Typed, resource, status, typed};
use crate::unsupported::{UnsupportedField, When, reject};
use crate::validate::{ErrorList, FieldPath, SPEC, job_spec, name};

/// How often a Job starts other pods for failed ones, by default.
const DEFAULT_BACKOFF_LIMIT: i32 = 6;

/// The resource `jobs`.
pub const JOBS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    categories: &["all"],
    subresources: &[status("batch", "v1", "Job")],
    has_generation: true,
    orphans_by_default: true,
    selectable_fields: &["status.successful"],
    merge: &MergeType {
        name: "Job",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of("spec", &JOB_SPEC),
            MergeField::of("status", &JOB_STATUS),
        ],
    },
    pod_spec: Some("spec.template.spec"),
    unsupported_fields: UNSUPPORTED,
    // After a rollback of all managers, nobody would remove the finalizers of its pods.
    role_access: RoleAccess::ViewAndEdit,
    printer: printer::PRINTER,
    strategy: typed::<Job>(),
    ..resource!("batch", "v1", "Job", "job", "jobs")
};

const UNSUPPORTED: &[UnsupportedField] = &[reject(&["scheduling"], When::Set)];

pub(super) static JOB_SPEC: MergeType = MergeType {
    name: "JobSpec",
    fields: &[MergeField::atomic("selector"), MergeField::of("template", &POD_TEMPLATE_SPEC)],
};

static JOB_STATUS: MergeType = MergeType {
    name: "JobStatus",
    fields: &[
        MergeField { atomic: Atomic::List, ..MergeField::by("conditions", "type") },
        MergeField::of("uncountedTerminatedPods", &UNCOUNTED_TERMINATED_PODS),
    ],
};

static UNCOUNTED_TERMINATED_PODS: MergeType = MergeType {
    name: "UncountedTerminatedPods",
    fields: &[MergeField::applied_set("failed"), MergeField::applied_set("succeeded")],
};

impl Typed for Job {
    const RESOURCE: &'static Resource = JOBS;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), |spec| {
            let is_unset = |field: &str| spec.get(field).is_none_or(Value::is_null);
            let has_limit_per_index = !is_unset("backoffLimitPerIndex");
            let has_failure_policy = !is_unset("podFailurePolicy");
            if is_unset("completions") && is_unset("parallelism") {
                spec.insert("completions".to_owned(), json!(1));
            }
            let backoff_limit = if has_limit_per_index { i32::MAX } else { DEFAULT_BACKOFF_LIMIT };
            let replacement_policy =
                if has_failure_policy { "Failed" } else { "TerminatingOrFailed" };
            for (field, default) in [
                ("parallelism", json!(1)),
                ("backoffLimit", json!(backoff_limit)),
                ("completionMode", json!("NonIndexed")),
                ("suspend", json!(false)),
                ("manualSelector", json!(false)),
                ("podReplacementPolicy", json!(replacement_policy)),
            ] {
                set_default(spec, field, default);
            }
            set_template_defaults(spec);
        });
    }

    fn prepare_for_create(object: &mut Value) {
        if object.pointer("/spec/manualSelector") != Some(&Value::Bool(true)) {
            selector::generate(object);
        }
        set(object, "status", json!({}));
    }

    /// The template is immutable, also if an earlier version has stored it with other defaults.
    fn prepare_for_update(new: &mut Value, old: &Value) {
        const POD_SPEC: &str = "/spec/template/spec";
        let completed = |spec: &Value| {
            let mut spec = spec.clone();
            crate::defaults::complete_template_spec(&mut spec);
            spec
        };
        if let (Some(new), Some(old)) = (new.pointer_mut(POD_SPEC), old.pointer(POD_SPEC))
            && new != old
            && completed(new) == completed(old)
        {
            new.clone_from(old);
        }
    }

    fn validate(&self, errors: &mut ErrorList) {
        let Some(spec) = &self.spec else {
            errors.required(&SPEC, "");
            return;
        };
        selector::check(&self.metadata, spec, errors);
        job_spec::check(&SPEC, spec, errors);
        check_hostnames(self.metadata.name.as_deref().unwrap_or_default(), spec, errors);
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        update::check(self, old, errors);
    }
}

/// Checks that the hostnames of an Indexed Job's pods are DNS labels. They end with the indexes.
fn check_hostnames(job_name: &str, spec: &JobSpec, errors: &mut ErrorList) {
    let is_indexed = spec.completion_mode.as_deref() == Some("Indexed");
    let Some(completions) = spec.completions.filter(|count| is_indexed && *count > 0) else {
        return;
    };
    let longest = format!("{job_name}-{}", completions - 1);
    if !name::dns_label(&longest).is_empty() {
        let why = format!("will not able to create pod with invalid DNS label: {longest}");
        errors.invalid(&FieldPath::root("metadata").child("name"), job_name, &why);
    }
}

/// Sets the defaults that a Job's specification also has in a CronJob.
pub(super) fn set_template_defaults(spec: &mut JsonObject) {
    with(spec.get_mut("podFailurePolicy"), |policy| {
        each_of(policy, "rules", |rule| {
            each_of(rule, "onPodConditions", |pattern| {
                set_default(pattern, "status", json!(ConditionStatus::True));
            });
        });
    });
    workload::set_template_defaults(spec);
}
