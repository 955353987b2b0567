//! Deletes the oldest finished Jobs of a CronJob beyond its history limits.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use pontoon_cache::time;

use super::CronRun;
use crate::job::{COMPLETE, final_condition};
use crate::plan::Plan;

impl CronRun<'_> {
    pub(super) fn delete_old_jobs(&self, plan: &mut Plan) {
        let spec = &self.cron_job.spec;
        for (are_complete, limit) in
            [(true, spec.successful_jobs_history_limit), (false, spec.failed_jobs_history_limit)]
        {
            let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { continue };
            let is_concerned = |job: &&&Arc<Job>| {
                job.metadata.deletion_timestamp.is_none()
                    && final_condition(job)
                        .is_some_and(|end| (end.type_ == COMPLETE) == are_complete)
            };
            let mut finished: Vec<&Arc<Job>> =
                self.jobs.iter().filter(is_concerned).copied().collect();
            // A Job from a clock that was ahead counts as the oldest.
            let is_past = |at: &Timestamp| !time::is_in_future(*at, self.now);
            finished
                .sort_by_key(|job| (started_at(job).filter(is_past), job.metadata.name.clone()));
            let surplus = finished.len().saturating_sub(limit);
            finished.iter().take(surplus).for_each(|job| self.delete_job(job, plan));
        }
    }
}

fn started_at(job: &Job) -> Option<Timestamp> {
    let started = job.status.as_ref().and_then(|status| status.start_time.as_ref());
    started.or(job.metadata.creation_timestamp.as_ref()).map(|time| time.0)
}
