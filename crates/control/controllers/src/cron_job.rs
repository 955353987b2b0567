//! The CronJob controller: starts Jobs by a schedule, and deletes old ones.
//!
//! The name of a Job contains the time for which it was scheduled, so that a run cannot start
//! twice. The controller requeues the CronJob for its next run. If several runs were missed, only
//! the last one is started late.

mod history;
mod status;

use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_cache::{Cache, CacheChange, Key, time};
use pontoon_model::cron_schedule::CronSchedule;
use pontoon_model::object::timestamp;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::{names, resource};
use serde_json::{Value, json};

use crate::edit;
use crate::job::final_condition;
use crate::plan::{EventType, Plan, PlanAction};

/// The rules of a time zone are loaded again after this time, because governments change them.
const RULES_LIFETIME: SignedDuration = SignedDuration::from_hours(24);

/// The CronJobs that a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::CRON_JOBS) {
        return vec![change.key.clone()];
    }
    if change.key.is(resource::NAMESPACES) && change.key.name == names::NAMESPACE_SYSTEM {
        return cache.entries(resource::CRON_JOBS, None).map(|(key, _)| key.clone()).collect();
    }
    change.controllers(resource::CRON_JOBS, cache)
}

/// Updates the status, or else deletes old Jobs and starts the one that is due.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(cron_job) = cache.get::<CronJob>(key.namespace.as_deref(), &key.name) else {
        return plan;
    };
    if cron_job.metadata.deletion_timestamp.is_some() {
        return plan;
    }
    let uid = cron_job.metadata.uid.as_deref().unwrap_or_default();
    let jobs = cache.controlled::<Job>(uid).collect();
    let regarding = edit::object_reference(cache, key);
    let run = CronRun { now, key, cache, cron_job, jobs, regarding };
    run.sync_status(&mut plan);
    if !plan.is_empty() {
        // The next plan acts on the new status.
        plan.requeue_in(Duration::ZERO);
        return plan;
    }
    plan.subject = Some(Box::new(run.regarding.clone()));
    run.delete_old_jobs(&mut plan);
    if cron_job.spec.suspend != Some(true)
        && !Outlet::CronJobs.is_closed(cache.setting_annotations())
    {
        run.start_due_job(&mut plan);
    }
    plan
}

/// A CronJob with its Jobs.
struct CronRun<'a> {
    now: Timestamp,
    key: &'a Key,
    cache: &'a Cache,
    cron_job: &'a CronJob,
    jobs: Vec<&'a Arc<Job>>,
    /// The reference to the CronJob in events.
    regarding: ObjectReference,
}

/// The time for which the schedule started the Job; `None` if a user did.
fn scheduled_time(job: &Job) -> Option<Timestamp> {
    job.metadata.annotations.as_ref()?.get(names::ANNOTATION_CRON_JOB_TIME)?.parse().ok()
}

/// Whether the CronJob of an ended Job, if it has one, has recorded in its status that the Job was
/// started and has ended. Until then only the Job shows that the run must not start again.
pub(crate) fn has_recorded(key: &Key, job: &Job, cache: &Cache) -> bool {
    let owner = cache.entry(key).and_then(|entry| cache.by_uid(entry.controller()?));
    let cron_job = owner.and_then(|(_, entry)| entry.get::<CronJob>());
    let cron_job = cron_job.filter(|owner| owner.metadata.deletion_timestamp.is_none());
    let (Some(cron_job), Some(scheduled)) = (cron_job, scheduled_time(job)) else { return true };
    let Some(status) = &cron_job.status else { return false };
    let is_active = status.active.iter().flatten().any(|active| active.uid == job.metadata.uid);
    !is_active && status.last_schedule_time.as_ref().is_some_and(|last| last.0 >= scheduled)
}

impl<'a> CronRun<'a> {
    /// The Jobs of the schedule that have not ended.
    fn active_jobs(&self) -> impl Iterator<Item = &'a Arc<Job>> {
        let jobs = self.jobs.iter().copied();
        jobs.filter(|job| scheduled_time(job).is_some() && final_condition(job).is_none())
    }

    /// Starts the Job that is due, if `concurrencyPolicy` allows it, and requeues the CronJob for
    /// its next run.
    fn start_due_job(&self, plan: &mut Plan) {
        let spec = &self.cron_job.spec;
        let Ok(schedule) = CronSchedule::parse(&spec.schedule) else { return };
        let Some(zone) = self.time_zone(plan) else { return };
        if let Some(next) = schedule.next_after(self.now, &zone) {
            plan.requeue_in(next.duration_since(self.now).unsigned_abs());
        }
        let last_run = self.cron_job.status.as_ref().and_then(|s| s.last_schedule_time.as_ref());
        let last_run = last_run.or(self.cron_job.metadata.creation_timestamp.as_ref());
        let last_run = last_run.map_or(self.now, |time| time.0);
        let Some(due) = schedule.last_between(last_run, self.now, &zone) else { return };
        let deadline = spec.starting_deadline_seconds.map(SignedDuration::from_secs);
        if deadline.is_some_and(|deadline| self.now.duration_since(due) > deadline) {
            return;
        }
        let policy = spec.concurrency_policy.as_deref();
        if policy == Some("Forbid") && self.active_jobs().next().is_some() {
            // The run starts when the active Job has ended.
            return;
        }
        // Another leader may have started it, and its Job may be gone again.
        plan.push(edit::check_unchanged(self.cache, self.key));
        if policy == Some("Replace") {
            self.active_jobs().for_each(|job| self.delete_job(job, plan));
        }
        let (name, body) = self.new_job(due, &zone);
        plan.push(PlanAction::Create {
            resource: resource::JOBS,
            namespace: self.key.namespace.clone(),
            body,
        });
        let message = format!("Created job {name}");
        plan.event(&self.regarding, EventType::Normal, "SuccessfulCreate", message);
    }

    /// The time zone of the schedule; `None` if its rules have to be loaded first.
    fn time_zone(&self, plan: &mut Plan) -> Option<TimeZone> {
        let Some(name) = &self.cron_job.spec.time_zone else { return Some(TimeZone::UTC) };
        if let Some(rules) = self.cache.time_zones.get(name) {
            let left = RULES_LIFETIME - time::age(rules.loaded, self.now);
            if left > SignedDuration::ZERO {
                plan.requeue_in(left.unsigned_abs());
                return Some(rules.zone.clone());
            }
        }
        plan.push(PlanAction::LoadTimeZone { name: name.clone() });
        plan.requeue_in(Duration::ZERO);
        None
    }

    /// The name of the Job for this run, and the Job.
    fn new_job(&self, due: Timestamp, zone: &TimeZone) -> (String, Value) {
        let object = self.cache.entry(self.key).and_then(|entry| entry.object.value().ok());
        let template = object.map(|object| object["spec"]["jobTemplate"].clone());
        let mut template = template.unwrap_or_default();
        let name = format!("{}-{}", self.key.name, due.as_second() / 60);
        let time = match self.cron_job.spec.time_zone {
            Some(_) => due.display_with_offset(zone.to_offset(due)).to_string(),
            None => timestamp(due),
        };
        let mut annotations = template["metadata"]["annotations"].take();
        if !annotations.is_object() {
            annotations = json!({});
        }
        annotations[names::ANNOTATION_CRON_JOB_TIME] = json!(time);
        let uid = self.cron_job.metadata.uid.as_deref().unwrap_or_default();
        let metadata = json!({
            "name": name,
            "namespace": self.key.namespace,
            "labels": template["metadata"]["labels"].take(),
            "annotations": annotations,
            "ownerReferences": [edit::controller_reference(self.key, uid)],
        });
        let body = json!({
            "apiVersion": resource::JOBS.api_version(),
            "kind": resource::JOBS.kind,
            "metadata": metadata,
            "spec": template["spec"].take(),
        });
        (name, body)
    }

    fn delete_job(&self, job: &Job, plan: &mut Plan) {
        let name = job.metadata.name.as_deref().unwrap_or_default();
        plan.push(PlanAction::delete(
            Key::new(resource::JOBS, job.metadata.namespace.as_deref(), name),
            job.metadata.uid.clone().unwrap_or_default(),
        ));
        let message = format!("Deleted job {name}");
        plan.event(&self.regarding, EventType::Normal, "SuccessfulDelete", message);
    }
}
