//! Applies a stack's image updates on its schedule. Each batch is an ordinary deployment, so a
//! failure rolls it back. A new leader repeats the run, and finds its deployments by their requests.

mod batches;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use futures::FutureExt;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pontoon_apiserver::load_time_zone;
use pontoon_image::Digest;
use pontoon_model::cron_schedule::CronSchedule;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::stack::{ANNOTATION_CHANGED_BY, DeploymentPhase};
use pontoon_model::status::Status;
use pontoon_stack_types::{
    ImageRequest, Stack, StackDeployment, UpdateFailure, UpdateReport, UpdateSchedule, UpdateStatus,
};
use serde_json::json;
use tokio::time::{sleep, timeout};

use self::batches::{Batch, is_still_relevant, skipped};
use crate::apply::handle::StackHandle;
use crate::plan::updates::{check_updates, is_idle};
use crate::read::controls::inherit_controls;
use crate::read::history;
use crate::read::store::read_history;

/// The user in the history.
const USER: &str = "schedule";
/// A run that is later than this is left out, so that an outage doesn't move it to working hours.
const LATENESS_MAX: SignedDuration = SignedDuration::from_hours(1);
/// The longest wait between two looks at the clock, which can be set meanwhile.
const CLOCK_INTERVAL: Duration = Duration::from_mins(10);
/// How often a run looks for the end of a deployment, besides when the stack's status changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A registry that fails gets more attempts before that is reported.
const CHECK_RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(40)];
const FAILURES_MAX: usize = 20;

/// Follows whichever schedule the stack has. Never returns.
pub(crate) async fn run(handle: &StackHandle) {
    loop {
        let schedule = handle.stack.borrow().spec.updates.clone();
        let following = async {
            match &schedule {
                Some(schedule) => loop {
                    handle.retry(|| advance(handle, schedule).boxed()).await;
                },
                None if handle.stack.borrow().status.updates.is_none() => {}
                None => {
                    handle.retry(|| handle.patch_status(json!({"updates": null})).boxed()).await
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            () = following => {}
            () = handle.wait_for(|stack| stack.spec.updates != schedule) => {}
        }
    }
}

/// Does a run if one is due. Otherwise waits for a while.
async fn advance(handle: &StackHandle, schedule: &UpdateSchedule) -> Result<(), Status> {
    let stack = handle.newest().await?;
    let known = stack.status.updates.clone().unwrap_or_default();
    let mut status = known.clone();
    if status.failures.iter().any(|failure| !failure.is_acknowledged) {
        acknowledge(&mut status.failures, &read_history(handle.objects(), &stack).await?);
    }

    let now = Timestamp::now();
    status.schedule = format!("{} {}", schedule.schedule, schedule.time_zone).trim().to_owned();
    let is_due = |time: &Timestamp| *time <= now && now.duration_since(*time) <= LATENESS_MAX;
    let due = known.next_run.filter(|time| status.schedule == known.schedule && is_due(time));
    let is_rehearsal = Outlet::CronJobs.is_closed(handle.host.view.read().setting_annotations());
    if let Some(due) = due.filter(|_| !is_rehearsal) {
        Run { handle, due, status: &mut status }.apply_all().await?;
    }

    // Runs that were due during a long one are left out.
    let after = if due.is_some() { Timestamp::now() } else { now };
    status.next_run = next_run(schedule, after).await?;
    if status != known {
        save(handle, &status).await?;
    }

    let left = status.next_run.map(|next| Timestamp::now().duration_until(next));
    let wait = left.map_or(CLOCK_INTERVAL, |left| left.try_into().unwrap_or_default());
    let deployed = handle.wait_for(|newer| newer.status.current > stack.status.current);
    drop(timeout(wait.min(CLOCK_INTERVAL), deployed).await);
    Ok(())
}

async fn next_run(
    schedule: &UpdateSchedule,
    after: Timestamp,
) -> Result<Option<Timestamp>, Status> {
    let zone = match schedule.time_zone.as_str() {
        "" => TimeZone::UTC,
        name => load_time_zone(name).await.map_err(Status::internal)?,
    };
    let cron = CronSchedule::parse(&schedule.schedule).map_err(Status::internal)?;
    Ok(cron.next_after(after, &zone))
}

async fn save(handle: &StackHandle, status: &UpdateStatus) -> Result<(), Status> {
    handle.patch_status(json!({ "updates": status })).await
}

/// A failure stays a problem until a deployment succeeds that isn't the schedule's own.
fn acknowledge(failures: &mut [UpdateFailure], history: &[StackDeployment]) {
    let last = history
        .iter()
        .rfind(|one| one.status.phase == DeploymentPhase::Succeeded && !one.spec.is_scheduled());
    for failure in failures {
        failure.is_acknowledged |= last.is_some_and(|last| last.spec.number > failure.deployment);
    }
}

fn latest(history: &[StackDeployment]) -> u32 {
    history.last().map_or(0, |last| last.spec.number)
}

struct Run<'r> {
    handle: &'r StackHandle,
    due: Timestamp,
    status: &'r mut UpdateStatus,
}

impl Run<'_> {
    async fn apply_all(&mut self) -> Result<(), Status> {
        if self.finish_interrupted_rebuild().await?.is_break() {
            return Ok(());
        }
        let (stack, history) = self.wait_until(is_idle).await?;
        if stack.spec.version.stopped {
            return Ok(());
        }
        let report = self.check(&stack, &history).await;
        self.status.failures.retain(|failure| is_still_relevant(failure, &report));
        if let Some(image) = report.images.iter().find(|it| it.is_scheduled && !it.error.is_empty())
        {
            let cause = format!("cannot check {}: {}", image.image, image.error);
            self.record(skipped([image.service.clone()].into(), latest(&history), &cause)).await?;
        }

        let batches = Batch::all(&report, &self.status.failures, &history);
        if let Some(why) = hindrance(&stack, &report).filter(|_| !batches.is_empty()) {
            return self.record(skipped(BTreeSet::new(), latest(&history), why)).await;
        }
        let mut expected = latest(&history);
        for batch in batches {
            let (stack, history) = self.wait_until(is_idle).await?;
            if latest(&history) != expected {
                // A user has deployed since the check, so the run starts over.
                return Err(Status::service_unavailable("the stack changed during its update"));
            }
            let (history, failure) = self.apply(stack, &history, &batch).await?;
            expected = latest(&history);

            self.status.failures.retain(|earlier| earlier.services != batch.services);
            let Some(failure) = failure else { continue };
            // Restoring the data would also roll back any later update.
            let is_last = failure.has_snapshot;
            self.record(failure).await?;
            expected = latest(&self.discard_failed_build().await?);
            if is_last {
                break;
            }
        }
        Ok(())
    }

    /// Records and discards a rebuild that failed while the leader changed. As after any failure
    /// with a snapshot, the run may end there.
    async fn finish_interrupted_rebuild(&mut self) -> Result<ControlFlow<()>, Status> {
        let (stack, history) = self.wait_until(is_idle).await?;
        let failed = history.last().filter(|last| {
            last.spec.is_scheduled() && last.status.phase != DeploymentPhase::Succeeded
        });
        let Some(failed) = failed else { return Ok(ControlFlow::Continue(())) };

        let report = check_updates(&self.handle.host, &stack, &history).await;
        let failure = Batch::of_rebuild(failed, &report).and_then(|batch| batch.failure(failed));
        let Some(failure) = failure else { return Ok(ControlFlow::Continue(())) };

        let is_last = failure.has_snapshot;
        let is_recorded = self.status.failures.iter().any(|earlier| {
            earlier.deployment == failure.deployment && earlier.services == failure.services
        });
        if !is_recorded {
            self.record(failure).await?;
        }
        // A deployment would undo manual changes.
        if stack.status.drift.is_empty() {
            self.discard_failed_build().await?;
        }
        Ok(if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    async fn check(&self, stack: &Stack, history: &[StackDeployment]) -> UpdateReport {
        let mut delays = CHECK_RETRY_DELAYS.into_iter();
        loop {
            let report = check_updates(&self.handle.host, stack, history).await;
            let has_error = report.images.iter().any(|it| it.is_scheduled && !it.error.is_empty());
            match delays.next().filter(|_| has_error) {
                Some(delay) => sleep(delay).await,
                None => return report,
            }
        }
    }

    /// Deploys a batch, unless an earlier leader has. Returns the history after that.
    async fn apply(
        &self,
        mut stack: Stack,
        history: &[StackDeployment],
        batch: &Batch,
    ) -> Result<(Vec<StackDeployment>, Option<UpdateFailure>), Status> {
        let key = Digest::of(batch.key.as_bytes()).short();
        let request = format!("update-{}-{key}", self.due.as_second());
        let is_own = |one: &&StackDeployment| one.spec.request.starts_with(&request);
        let is_submitted = history.iter().any(|one| is_own(&one))
            || stack.spec.git.as_ref().is_some_and(|git| git.request == request);

        if !is_submitted {
            let services = &batch.services;
            tracing::info!(stack = self.handle.name.label(), ?services, "updating images");
            let images = batch.image_request(&request);
            match stack.spec.git.as_mut().filter(|_| batch.is_rebuild) {
                Some(git) => {
                    git.request.clone_from(&request);
                    git.images = Some(images);
                }
                None => {
                    stack.spec.rollback_to = None;
                    self.request_deployment(&mut stack, images, history).await;
                }
            }
            self.handle.objects().update_as(&stack).await?;
        }

        let has_ended = |stack: &Stack, history: &[StackDeployment]| {
            let answered = stack.status.git.as_ref().map(|git| &git.request);
            let is_waiting = stack.spec.git.as_ref().is_some_and(|git| git.request == request)
                && answered != Some(&request);
            !is_waiting && is_idle(stack, history)
        };
        // A build that fails has no deployment, and is a problem of its own.
        let (mut stack, history) = self.wait_until(has_ended).await?;
        let mut failure = None;
        if let Some(own) = history.iter().rfind(is_own) {
            failure = batch.failure(own);
        } else if let Some(cause) = withdraw_rebuild(&mut stack, &request) {
            self.handle.objects().update_as(&stack).await?;
            failure = Some(skipped(batch.services.clone(), latest(&history), &cause));
        }
        Ok((history, failure))
    }

    /// After a failed rebuild, the stack still asks for the new build. That would block all later
    /// updates, and a change of settings would deploy it again.
    async fn discard_failed_build(&self) -> Result<Vec<StackDeployment>, Status> {
        let (mut stack, history) = self.wait_until(is_idle).await?;
        let is_own = history.last().is_some_and(|last| last.spec.is_scheduled());
        let good = history::current(&history).map(|good| &good.spec).filter(|good| {
            is_own
                && good.version.builds != stack.spec.version.builds
                && good.version.commit == stack.spec.version.commit
        });
        let Some(good) = good else { return Ok(history) };

        stack.spec.version.builds.clone_from(&good.version.builds);
        stack.spec.rollback_to = Some(good.number);
        let request = format!("discard-{}", latest(&history));
        let images = ImageRequest { is_scheduled: true, ..ImageRequest::keep(&request) };
        self.request_deployment(&mut stack, images, &history).await;
        self.handle.objects().update_as(&stack).await?;
        Ok(self.wait_until(is_idle).await?.1)
    }

    async fn request_deployment(
        &self,
        stack: &mut Stack,
        images: ImageRequest,
        history: &[StackDeployment],
    ) {
        stack.spec.request.clone_from(&images.request);
        stack.spec.images = Some(images);
        stack.spec.restore_data = None;
        inherit_controls(&self.handle.name, &mut stack.spec.version, history, None).await;
        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_CHANGED_BY.to_owned(), USER.to_owned());
    }

    async fn record(&mut self, failure: UpdateFailure) -> Result<(), Status> {
        let stack = self.handle.name.label();
        tracing::warn!(stack, cause = failure.cause, "a scheduled update was not applied");
        let failures = &mut self.status.failures;
        failures.push(UpdateFailure { since: Some(Timestamp::now()), ..failure });
        failures.drain(..failures.len().saturating_sub(FAILURES_MAX));
        save(self.handle, self.status).await
    }

    async fn wait_until(
        &self,
        condition: impl Fn(&Stack, &[StackDeployment]) -> bool,
    ) -> Result<(Stack, Vec<StackDeployment>), Status> {
        loop {
            let seen = self.handle.stack.borrow().metadata.resource_version.clone();
            let stack = self.handle.newest().await?;
            let history = read_history(self.handle.objects(), &stack).await?;
            if condition(&stack, &history) {
                return Ok((stack, history));
            }
            let changed = self.handle.wait_for(|newer| newer.metadata.resource_version != seen);
            drop(timeout(POLL_INTERVAL, changed).await);
        }
    }
}

/// Takes the update out of a request that Git still has to serve, for example during an outage.
/// Otherwise it would be deployed at any hour, with no run to watch it. Returns why it was delayed.
fn withdraw_rebuild(stack: &mut Stack, request: &str) -> Option<String> {
    let status = stack.status.git.as_ref().filter(|status| status.is_requested)?;
    let cause = [&status.fetch_error, &status.build_error].into_iter().find(|it| !it.is_empty())?;
    let git = stack.spec.git.as_mut().filter(|git| git.request == request)?;
    git.images = Some(ImageRequest { is_scheduled: true, ..ImageRequest::keep(request) });
    Some(cause.clone())
}

/// Why a run must not deploy. A user who applies updates sees the plan, and decides.
fn hindrance<'r>(stack: &Stack, report: &'r UpdateReport) -> Option<&'r str> {
    if !report.obstacle.is_empty() {
        Some(&report.obstacle)
    } else if !stack.status.drift.is_empty() {
        Some("a deploy would undo the manual changes to the stack's services")
    } else if stack.spec.version.controls.maintenance {
        Some("maintenance mode is on")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{GitSource, GitStatus};

    use super::*;

    #[test]
    fn a_rebuild_that_waits_for_git_is_withdrawn() {
        let withdraw = |request: &str, is_requested: bool| {
            let mut stack = Stack::default();
            let images = Some(ImageRequest::update("own", ["db".to_owned()].into()));
            stack.spec.git =
                Some(GitSource { request: "own".to_owned(), images, ..GitSource::default() });
            let fetch_error = "down".to_owned();
            stack.status.git =
                Some(GitStatus { is_requested, fetch_error, ..GitStatus::default() });
            let cause = withdraw_rebuild(&mut stack, request);
            (cause, stack.spec.git.unwrap().image_request().unwrap().services.len())
        };

        assert_eq!(withdraw("own", true), (Some("down".to_owned()), 0));
        assert_eq!(withdraw("own", false), (None, 1));
        assert_eq!(withdraw("earlier", true), (None, 1));
    }
}
