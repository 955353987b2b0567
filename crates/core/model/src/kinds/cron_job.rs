//! CronJobs.

use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec};
use serde_json::{Value, json};

use super::job::{JOB_SPEC, set_template_defaults};
use crate::cron_schedule::{CronSchedule, is_time_zone_name};
use crate::defaults::{set, set_default, set_default_text, with};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{flag, list, text, text_or};
use crate::printer::workload::{CONTAINERS, IMAGES, SELECTOR, with_template};
use crate::printer::{AGE, NAME, Printer, age, boolean, name, number, since, string};
use crate::resource::{Admission, Resource, RoleAccess, Typed, resource, status, typed};
use crate::unsupported::{UnsupportedField, When, reject};
use crate::validate::{ErrorList, FieldPath, SPEC, job_spec};

/// The longest name: that of a Job is 11 characters longer, and is a label of its pods.
const MAX_NAME: usize = 52;
const POLICIES: &[&str] = &["Allow", "Forbid", "Replace"];

/// The resource `cronjobs`.
pub const CRON_JOBS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["cj"],
    categories: &["all"],
    subresources: &[status("batch", "v1", "CronJob")],
    has_generation: true,
    merge: &MergeType {
        name: "CronJob",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "CronJobSpec",
                    fields: &[MergeField::of(
                        "jobTemplate",
                        &MergeType {
                            name: "JobTemplateSpec",
                            fields: &[
                                MergeField::of("metadata", &OBJECT_META),
                                MergeField::of("spec", &JOB_SPEC),
                            ],
                        },
                    )],
                },
            ),
        ],
    },
    pod_spec: Some("spec.jobTemplate.spec.template.spec"),
    unsupported_fields: UNSUPPORTED,
    admission: &[Admission::TimeZone],
    role_access: RoleAccess::ViewAndEdit,
    printer: PRINTER,
    strategy: typed::<CronJob>(),
    ..resource!("batch", "v1", "CronJob", "cronjob", "cronjobs")
};

const UNSUPPORTED: &[UnsupportedField] =
    &[reject(&["jobTemplate", "spec", "scheduling"], When::Set)];

const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("Schedule", "When Jobs start, in cron format."),
        string("Timezone", "The time zone of the schedule."),
        boolean("Suspend", "Whether no more Jobs are started."),
        number("Active", "How many Jobs of the schedule have not ended."),
        string("Last Schedule", "Time since the schedule last started a Job."),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ],
    cells: |cron_job, now| {
        let last_schedule = match text(cron_job, "/status/lastScheduleTime") {
            "" => "<none>".to_owned(),
            time => since(time, now),
        };
        let suspended = if flag(cron_job, "/spec/suspend") { "True" } else { "False" };
        let mut cells = vec![
            name(cron_job),
            text(cron_job, "/spec/schedule").into(),
            text_or(cron_job, "/spec/timeZone", "<none>").into(),
            suspended.into(),
            list(cron_job, "/status/active").len().into(),
            last_schedule.into(),
            age(cron_job, now),
        ];
        // The first of these cells would be the age of the Job's template.
        let template_cells = with_template(Vec::new(), &cron_job["spec"]["jobTemplate"], now);
        cells.extend(template_cells.into_iter().skip(1));
        cells
    },
    row_conditions: |_| None,
};

impl Typed for CronJob {
    const RESOURCE: &'static Resource = CRON_JOBS;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), |spec| {
            set_default_text(spec, "concurrencyPolicy", "Allow");
            for (field, default) in [
                ("suspend", json!(false)),
                ("successfulJobsHistoryLimit", json!(3)),
                ("failedJobsHistoryLimit", json!(1)),
            ] {
                set_default(spec, field, default);
            }
            with(spec.get_mut("jobTemplate"), |job| {
                with(job.get_mut("spec"), set_template_defaults);
            });
        });
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        if let Some(name) = self.metadata.name.as_deref().filter(|name| name.len() > MAX_NAME) {
            let why = format!("must be no more than {MAX_NAME} characters");
            errors.invalid(&FieldPath::root("metadata").child("name"), name, &why);
        }
        let spec = &self.spec;
        check_schedule(spec, errors);
        for (field, value) in [
            ("startingDeadlineSeconds", spec.starting_deadline_seconds),
            ("successfulJobsHistoryLimit", spec.successful_jobs_history_limit.map(i64::from)),
            ("failedJobsHistoryLimit", spec.failed_jobs_history_limit.map(i64::from)),
        ] {
            errors.not_negative(&SPEC.child(field), value);
        }
        let policy = spec.concurrency_policy.as_deref().unwrap_or_default();
        errors.one_of(&SPEC.child("concurrencyPolicy"), policy, POLICIES);
        let template = SPEC.child("jobTemplate");
        let at = template.child("spec");
        let Some(job) = &spec.job_template.spec else {
            errors.required(&at, "");
            return;
        };
        job_spec::check(&at, job, errors);
        if job.selector.is_some() {
            let why = "`selector` will be auto-generated";
            errors.invalid(&at.child("selector"), &job.selector, why);
        }
        if job.manual_selector == Some(true) {
            errors.not_supported(&at.child("manualSelector"), "true", &["nil", "false"]);
        }
    }
}

fn check_schedule(spec: &CronJobSpec, errors: &mut ErrorList) {
    let at = SPEC.child("schedule");
    let schedule = &spec.schedule;
    if schedule.is_empty() {
        errors.required(&at, "");
    } else if schedule.contains("TZ") {
        let why = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
        errors.invalid(&at, schedule, why);
    } else if let Err(why) = CronSchedule::parse(schedule) {
        errors.invalid(&at, schedule, &why);
    }
    let at = SPEC.child("timeZone");
    match spec.time_zone.as_deref() {
        None => {}
        Some("") => errors.invalid(&at, "", "timeZone must be nil or non-empty string"),
        Some(zone) if zone.eq_ignore_ascii_case("local") => {
            let why = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
            errors.invalid(&at, zone, why);
        }
        Some(zone) if !is_time_zone_name(zone) => {
            errors.invalid(&at, zone, &format!("unknown time zone {zone}"));
        }
        // `Admission::TimeZone` checks that the time zone exists.
        Some(_) => {}
    }
}
