//! Waits until services run. It looks again whenever the view has a change in their namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_cache::CacheChange;
use pontoon_compose::{DependencyCondition, DesiredService, Lifetime, StackEvent};
use pontoon_controllers::volumes::nodes_meeting;
use pontoon_model::docker::{self, UpdateState, UpdateStatus};
use pontoon_model::names::ANNOTATION_UPDATE_STATUS;
use pontoon_model::pod_state::PodExt;
use pontoon_services::mounted::constraints;
use pontoon_services::tasks::{Task, TaskSource, TaskState};
use pontoon_services::{FoundService, named};
use tokio::sync::broadcast::Receiver;
use tokio::time::Instant;

use super::probation::{Probation, health_limit};
use super::progress::{Progress, has_failed};
use super::{Rollout, failure};
use crate::apply::account::Account;
use crate::plan::lost_nodes::why_hopeless;
use crate::plan::runs::{present_pod, tasks};
use crate::shared::workloads::{present_specs, spec_of};

/// The least time between two looks, in which changes gather.
const LOOK_PAUSE: Duration = Duration::from_millis(25);
/// How long one rollout waits in all for services that others name in a plain `depends_on`.
const HEAD_START: Duration = Duration::from_secs(30);
const WAIT_LONGER: &str = "To wait longer, deploy with --timeout";

/// The services of one rollout, and their state before it.
pub(super) struct Watch<'w> {
    rollout: &'w Rollout<'w>,
    services: &'w [&'w DesiredService],
    /// From when on a second crash is a failure.
    grace_ends_at: Instant,
    head_start_left: Duration,
    earlier_updates: BTreeMap<&'w str, UpdateStatus>,
    earlier_failures: BTreeSet<String>,
    /// The tasks that ran before the rollout, by service. They count as running even while they are
    /// unhealthy, so that a slow database doesn't block a fix to the app.
    exempt_tasks: BTreeMap<&'w str, BTreeSet<String>>,
    earlier_constraints: BTreeMap<String, Vec<String>>,
    probations: BTreeMap<&'w str, Probation>,
    /// When each task was first seen running, but not healthy yet.
    starting_since: BTreeMap<String, Instant>,
}

fn update_of(found: &FoundService) -> Option<UpdateStatus> {
    docker::annotation(Some(&found.workload.meta().annotations), ANNOTATION_UPDATE_STATUS)
}

/// The tasks of a service that have its present specification. Runs on a schedule say nothing about
/// a deployment.
pub(super) fn tasks_of(account: &Account<'_>, service: &DesiredService) -> Vec<Task> {
    let cache = account.access.view.read();
    let found = named(&cache, &account.stack.namespace, &service.spec.name);
    let found = found.filter(|_| !service.spec.is_scheduled());
    let all = found.into_iter().flat_map(|found| tasks(&cache, &found));
    all.filter(|task| task.is_current).collect()
}

/// Why a deploy fails when `late` has used up its time.
fn timed_out(late: &DesiredService, progress: &str, timeout: Duration) -> String {
    let seconds = timeout.as_secs();
    let what = if late.spec.is_step() {
        format!("the pre-deploy command for {} has not finished after {seconds} s", late.name)
    } else {
        format!("some services are still not running after {seconds} s: {progress}")
    };
    format!("{}: {what}. {WAIT_LONGER}", late.place)
}

impl<'w> Watch<'w> {
    pub(super) fn new(
        rollout: &'w Rollout<'w>,
        services: &'w [&'w DesiredService],
        grace: Duration,
    ) -> Self {
        let (mut earlier_updates, mut earlier_failures) = (BTreeMap::new(), BTreeSet::new());
        let (now, mut probations) = (Instant::now(), BTreeMap::new());
        let mut exempt_tasks = BTreeMap::new();
        for service in services {
            let name = service.spec.name.as_str();
            let Some(found) = rollout.present(service) else {
                probations.insert(name, Probation::of_new_service(now));
                continue;
            };
            earlier_updates.extend(update_of(&found).map(|update| (name, update)));

            let all = tasks(&rollout.account.access.view.read(), &found);
            let failed = all.iter().filter(|task| has_failed(&task.status));
            earlier_failures.extend(failed.map(|task| task.id.clone()));

            let monitor = service.spec.update_config.as_ref().map(|update| update.monitor);
            let monitor = monitor.filter(|nanos| *nanos > 0).map(Duration::from_nanos);
            let running = all.into_iter().filter(|task| task.status.state == TaskState::Running);
            let running = BTreeSet::from_iter(running.map(|task| task.id));
            probations.insert(name, Probation::of_update(monitor, running.iter().cloned(), now));
            exempt_tasks.insert(name, running);
        }

        let earlier = present_specs(rollout.desired, &rollout.account.access.view.read());
        let earlier = earlier.into_iter().map(|spec| (spec.name, spec.placement.constraints));
        let grace_ends_at = now + grace;
        Self {
            rollout,
            services,
            grace_ends_at,
            head_start_left: HEAD_START,
            earlier_updates,
            earlier_failures,
            exempt_tasks,
            earlier_constraints: earlier.collect(),
            probations,
            starting_since: BTreeMap::new(),
        }
    }

    pub(super) fn note_change(&mut self, service: &DesiredService) {
        if let Some(probation) = self.probations.get_mut(service.spec.name.as_str()) {
            probation.note_change(Instant::now());
        }
    }

    /// Notes the tasks that have started, and returns when those of these services have run for
    /// long enough.
    fn settled_at(&mut self, awaited: &[&DesiredService], now: Instant) -> Instant {
        let mut latest = now;
        for service in awaited {
            let Some(probation) = self.probations.get_mut(service.spec.name.as_str()) else {
                continue;
            };
            let tasks = tasks_of(self.rollout.account, service);
            let states = tasks.iter().map(|task| (task.id.as_str(), task.status.state));
            latest = latest.max(probation.end(states, now));
        }
        latest
    }

    /// While the site is down, fails if a new task has used up the retries of its health check.
    /// Returns when the next task will have.
    async fn check_health(&mut self, now: Instant) -> Result<Option<Instant>, String> {
        let Rollout { account, is_site_down, .. } = *self.rollout;
        let mut next = None;
        for service in self.services.iter().filter(|_| is_site_down) {
            let Some(limit) = health_limit(&service.spec) else { continue };
            let tasks = tasks_of(account, service).into_iter();
            for task in tasks.filter(|task| task.status.state == TaskState::Starting) {
                let since = *self.starting_since.entry(task.id.clone()).or_insert(now);
                let Some(end) = since.checked_add(limit) else { continue };
                if end <= now {
                    let why = failure::describe(account.host, service, &task, limit).await;
                    return Err(format!("{why}\nIf it starts slowly, set `start_period`."));
                }
                next = next.into_iter().chain([end]).min();
            }
        }
        Ok(next)
    }

    /// Waits until these services meet a condition, and their new tasks keep running.
    pub(super) async fn until(
        &mut self,
        awaited: &[&DesiredService],
        condition: DependencyCondition,
    ) -> Result<(), String> {
        let mut changes = self.rollout.account.access.view.subscribe();
        let deadline = Instant::now() + self.rollout.timeout;
        loop {
            let now = Instant::now();
            // Around the look at the progress, since tasks start and end meanwhile.
            let before = self.settled_at(awaited, now);
            let late = match self.late(awaited, condition) {
                Ok(late) => late,
                Err(why) => return Err(self.explain(why).await),
            };
            let waiting = Vec::from_iter(late.iter().map(|(_, text)| text.as_str())).join(", ");
            (self.rollout.report)(StackEvent::Waiting(waiting.clone()));

            let settled_at = match condition {
                DependencyCondition::Completed => now,
                _ => before.max(self.settled_at(awaited, now)),
            };
            let settled_at = late.is_empty().then_some(settled_at);
            if settled_at.is_some_and(|time| time <= now) {
                return Ok(());
            }
            if let Some((first, _)) = late.first().filter(|_| now >= deadline) {
                let why = timed_out(first, &waiting, self.rollout.timeout);
                let mut cause = self.explain(why).await;
                if !cause.contains(WAIT_LONGER) {
                    cause += &format!("\n{WAIT_LONGER}.");
                }
                return Err(cause);
            }

            let unhealthy_at = Box::pin(self.check_health(now)).await?;
            let next = [settled_at, Some(deadline), Some(self.grace_ends_at), unhealthy_at];
            let next = next.into_iter().flatten().filter(|time| *time > now).min().unwrap_or(now);
            drop(tokio::time::timeout_at(next, self.changed(&mut changes)).await);
        }
    }

    /// Waits until a service meets the condition of a `depends_on`, which exempts no task.
    pub(super) async fn until_dependency(
        &mut self,
        service: &DesiredService,
        condition: DependencyCondition,
    ) -> Result<(), String> {
        self.exempt_tasks.remove(service.spec.name.as_str());
        self.until(&[service], condition).await
    }

    /// Waits for a service before those that depend on it start, since many programs exit without
    /// their database. It may need those in turn, so a crash or the time limit only ends the wait.
    pub(super) async fn give_head_start(&mut self, service: &DesiredService) {
        let (account, name) = (self.rollout.account, &service.spec.name);
        let mut changes = account.access.view.subscribe();
        let deadline = Instant::now() + self.head_start_left.min(self.rollout.timeout);

        while let Ok(progress) = self.progress(service) {
            let has_failed = progress.failure.is_some()
                || tasks_of(account, service).iter().any(|task| self.is_crash(task));
            if progress.is_up() || has_failed || Instant::now() >= deadline {
                break;
            }
            (self.rollout.report)(StackEvent::Waiting(format!("{name} {}", progress.describe())));
            drop(tokio::time::timeout_at(deadline, self.changed(&mut changes)).await);
        }
        self.head_start_left = deadline.saturating_duration_since(Instant::now());
    }

    async fn changed(&self, changes: &mut Receiver<Arc<CacheChange>>) {
        let namespace = &self.rollout.account.stack.namespace;
        // After an error, changes were missed.
        while changes.recv().await.is_ok_and(|change| change.key.namespace() != namespace) {}
        tokio::time::sleep(LOOK_PAUSE).await;
        *changes = changes.resubscribe();
    }

    /// The services that do not meet the condition yet, each with its progress.
    fn late<'s>(
        &self,
        awaited: &[&'s DesiredService],
        condition: DependencyCondition,
    ) -> Result<Vec<(&'s DesiredService, String)>, String> {
        if Instant::now() >= self.grace_ends_at
            && self.services.iter().any(|service| self.keeps_failing(service))
        {
            return Err("a service keeps failing".to_owned());
        }

        let mut late = Vec::new();
        for service in awaited {
            let (progress, name) = (self.progress(service)?, &service.spec.name);
            if let Some(why) = &progress.failure {
                return Err(format!("{}: the service {name} is not running: {why}", service.place));
            }
            if !progress.meets(condition) {
                let account = self.rollout.account;
                let namespace = &account.stack.namespace;
                if let Some(why) = why_hopeless(service, namespace, &account.access.view.read()) {
                    return Err(why);
                }
                late.push((*service, format!("{name} {}", progress.describe())));
            }
        }
        Ok(late)
    }

    fn progress(&self, service: &DesiredService) -> Result<Progress, String> {
        let name = &service.spec.name;
        let found = self
            .rollout
            .present(service)
            .ok_or_else(|| format!("someone removed the service {name}"))?;
        let is_of_this_rollout = |update: &UpdateStatus| {
            matches!(update.state, UpdateState::Updating | UpdateState::RollbackStarted)
                || self.earlier_updates.get(name.as_str()) != Some(update)
        };
        let update = update_of(&found).filter(is_of_this_rollout);

        // An autoscaler or a webhook may have changed what was written.
        let cache = self.rollout.account.access.view.read();
        let stored = spec_of(&found.workload, &cache);
        let mut tasks = tasks(&cache, &found);
        tasks.retain(|task| {
            task.is_current && (self.is_crash(task) || present_pod(task, &cache).is_some())
        });
        // A change of the constraints is no update, and its tasks are still to be moved.
        let rules = constraints(&service.spec);
        if self.earlier_constraints.get(name.as_str()).is_some_and(|earlier| earlier != rules) {
            let allowed = nodes_meeting(&cache, rules);
            tasks.retain(|task| {
                task.status.state != TaskState::Running
                    || task.node.as_ref().is_none_or(|node| allowed.contains(node))
            });
        }
        tasks.iter_mut().for_each(|task| self.require_health(service, task));
        let states = Vec::from_iter(tasks.iter().map(|task| &task.status));
        let mut progress =
            Progress::new(stored.as_ref().unwrap_or(&service.spec), update.as_ref(), &states);

        // The cluster does not pause the update of such a service.
        if service.lifetime == Lifetime::MayEnd
            && update.is_some()
            && let Some(crashed) = tasks.iter().find(|task| self.is_crash(task))
        {
            progress.failure = Some(crashed.status.error.clone());
        }
        Ok(progress)
    }

    /// Docker shows a task as running once it has been healthy, but the rollout must wait for it.
    fn require_health(&self, service: &DesiredService, task: &mut Task) {
        let exempt = self.exempt_tasks.get(service.spec.name.as_str());
        let is_unhealthy = matches!(&task.source, TaskSource::Pod(pod) if pod.is_running_unready());
        if is_unhealthy
            && task.status.state == TaskState::Running
            && !exempt.is_some_and(|tasks| tasks.contains(&task.id))
        {
            task.status.state = TaskState::Starting;
        }
    }

    fn is_crash(&self, task: &Task) -> bool {
        has_failed(&task.status) && !self.earlier_failures.contains(&task.id)
    }

    fn keeps_failing(&self, service: &DesiredService) -> bool {
        let tasks = tasks_of(self.rollout.account, service);
        !tasks.iter().any(|task| task.status.state == TaskState::Running)
            && tasks.iter().filter(|task| self.is_crash(task)).count() > 1
    }

    /// The cause of a failure as the tasks show it, or else `why`.
    async fn explain(&self, why: String) -> String {
        let account = self.rollout.account;
        let with_service = |service: &&'w DesiredService| {
            let service = *service;
            tasks_of(account, service).into_iter().map(move |task| (service, task))
        };
        let mut tasks = Vec::from_iter(self.services.iter().flat_map(with_service));
        tasks.iter_mut().for_each(|(service, task)| self.require_health(service, task));
        tasks.sort_by_key(|(_, task)| task.status.since);

        let crashed = tasks.iter().rfind(|(_, task)| self.is_crash(task));
        let starting = || tasks.iter().find(|(_, task)| task.status.state == TaskState::Starting);
        let cause = match crashed.or_else(starting) {
            Some((service, task)) => {
                failure::describe(account.host, service, task, self.rollout.timeout).await
            }
            None => why,
        };

        let stuck = Vec::from_iter(tasks.iter().map(|(_, task)| task).filter(|task| {
            self.is_crash(task)
                || matches!(task.status.state, TaskState::Pending | TaskState::Preparing)
        }));
        let disks = failure::disk_problems(&account.access.view.read(), &stuck);
        format!("{cause}{disks}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::needs::tests::desired;

    #[test]
    fn a_timeout_names_what_was_late_and_the_option() {
        let file = "services: {web: {image: a, x-pre_deploy: {command: migrate}}}";
        let shop = desired("default", "shop", file);
        let why = |late| timed_out(late, "shop_web 0/1", Duration::from_secs(20));
        for (late, expected) in [
            (&shop.steps[0], "the pre-deploy command for web has not finished after 20 s"),
            (&shop.services[0], "still not running after 20 s: shop_web 0/1"),
        ] {
            assert!(
                why(late).contains(expected) && why(late).ends_with("--timeout"),
                "{}",
                why(late)
            );
        }
    }
}
