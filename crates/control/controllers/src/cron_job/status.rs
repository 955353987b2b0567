//! The status of a CronJob, which follows from its Jobs.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::{Key, time};
use pontoon_model::resource;

use super::{CronRun, scheduled_time};
use crate::edit;
use crate::job::{COMPLETE, final_condition};
use crate::plan::{Absent, EventType, Plan, PlanAction};

impl CronRun<'_> {
    /// Patches the status if it changed.
    pub(super) fn sync_status(&self, plan: &mut Plan) {
        let stored = self.cron_job.status.as_ref();
        let mut status = stored.cloned().unwrap_or_default();
        let active: Vec<ObjectReference> = self.active_jobs().map(|job| reference(job)).collect();
        let mut events = Plan::none();
        for former in status.active.iter().flatten() {
            if !active.iter().any(|reference| reference.uid == former.uid) {
                self.report_end(former, plan, &mut events);
            }
        }
        status.active = Some(active).filter(|active| !active.is_empty());
        self.update_times(&mut status);
        let patch = edit::status_patch(self.key, &self.cron_job.metadata, stored, &status);
        plan.actions.extend(patch);
        plan.actions.append(&mut events.actions);
    }

    /// Records an event for a Job that is no longer active. If it is missing in the cache, the
    /// plan first makes sure that it does not exist.
    fn report_end(&self, former: &ObjectReference, plan: &mut Plan, events: &mut Plan) {
        let name = former.name.as_deref().unwrap_or_default();
        let uid = former.uid.as_deref().unwrap_or_default();
        let job = self.cache.by_uid(uid).and_then(|(_, entry)| entry.get::<Job>());
        let Some(job) = job else {
            let key = Key::new(resource::JOBS, self.key.namespace.as_deref(), name);
            plan.push(PlanAction::CheckAbsent(Absent { key, uid: Some(uid.to_owned()) }));
            let message = format!("Active job went missing: {name}");
            events.event(&self.regarding, EventType::Normal, "MissingJob", message);
            return;
        };
        if let Some(end) = final_condition(job) {
            let message = format!("Saw completed job: {name}, condition: {}", end.type_);
            events.event(&self.regarding, EventType::Normal, "SawCompletedJob", message);
        }
    }

    /// Updates when the schedule last started a Job, and when one last succeeded, be it one that
    /// a user has started. Times from a clock that was ahead do not count: the schedule would wait
    /// for their date, so it goes on from now.
    fn update_times(&self, status: &mut CronJobStatus) {
        let is_past = |at: &Time| !time::is_in_future(at.0, self.now);
        let scheduled = self.jobs.iter().filter_map(|job| scheduled_time(job)).map(Time);
        let mut stored = status.last_schedule_time.take();
        let created = self.cron_job.metadata.creation_timestamp.as_ref();
        if !stored.as_ref().or(created).is_none_or(is_past) {
            stored = Timestamp::from_second(self.now.as_second()).ok().map(Time);
        }
        status.last_schedule_time = scheduled.filter(is_past).chain(stored).max();

        let is_success =
            |job: &&&Arc<Job>| final_condition(job).is_some_and(|end| end.type_ == COMPLETE);
        let successful = self.jobs.iter().filter(is_success);
        let ends = successful.filter_map(|job| job.status.as_ref()?.completion_time.clone());
        let stored = status.last_successful_time.take();
        status.last_successful_time = ends.chain(stored).filter(is_past).max();
    }
}

/// The reference to a Job. It has no resourceVersion, with which it would change all the time.
fn reference(job: &Job) -> ObjectReference {
    ObjectReference {
        api_version: Some(resource::JOBS.api_version()),
        kind: Some(resource::JOBS.kind.to_owned()),
        namespace: job.metadata.namespace.clone(),
        name: job.metadata.name.clone(),
        uid: job.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}
