//! Waits until services run. It looks again whenever the view has a change in their namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_cache::{Cache, CacheChange};
use pontoon_compose::{DependencyCondition, DesiredService, StackEvent};
use pontoon_model::docker::{self, UpdateState, UpdateStatus};
use pontoon_model::names::ANNOTATION_UPDATE_STATUS;
use pontoon_services::tasks::{Task, TaskService, TaskState, of_service};
use pontoon_services::{FoundService, named};
use tokio::sync::broadcast::Receiver;
use tokio::time::Instant;

use super::progress::{Progress, has_failed};
use super::{Rollout, failure};
use crate::account::Account;

/// The least time between two looks, in which changes gather.
const LOOK_PAUSE: Duration = Duration::from_millis(25);

/// The services of one rollout, and their state before it.
pub(super) struct Watch<'w> {
    rollout: &'w Rollout<'w>,
    services: &'w [&'w DesiredService],
    /// From when on a second crash is a failure.
    impatient_at: Instant,
    earlier_updates: BTreeMap<&'w str, UpdateStatus>,
    earlier_failures: BTreeSet<String>,
}

fn tasks(cache: &Cache, found: &FoundService) -> Vec<Task> {
    let service = TaskService::new(cache, &found.workload).map(Arc::new);
    service.map(|service| of_service(cache, &service)).unwrap_or_default()
}

fn update_of(found: &FoundService) -> Option<UpdateStatus> {
    docker::annotation(Some(&found.workload.meta().annotations), ANNOTATION_UPDATE_STATUS)
}

/// The tasks of a service that have its present specification.
pub(super) fn tasks_of(account: &Account<'_>, service: &DesiredService) -> Vec<Task> {
    let cache = account.access.view.read();
    let found = named(&cache, &account.stack.namespace, &service.spec.name);
    let all = found.into_iter().flat_map(|found| tasks(&cache, &found));
    all.filter(|task| task.is_current).collect()
}

impl<'w> Watch<'w> {
    pub(super) fn new(
        rollout: &'w Rollout<'w>,
        services: &'w [&'w DesiredService],
        patience: Duration,
    ) -> Self {
        let (mut earlier_updates, mut earlier_failures) = (BTreeMap::new(), BTreeSet::new());
        for service in services {
            let Some(found) = rollout.present(service) else { continue };
            earlier_updates
                .extend(update_of(&found).map(|update| (service.spec.name.as_str(), update)));

            let all = tasks(&rollout.account.access.view.read(), &found).into_iter();
            earlier_failures
                .extend(all.filter(|task| has_failed(&task.status)).map(|task| task.id));
        }
        let impatient_at = Instant::now() + patience;
        Self { rollout, services, impatient_at, earlier_updates, earlier_failures }
    }

    /// Waits until these services have met a condition for the `settle_time`.
    pub(super) async fn until(
        &self,
        awaited: &[&DesiredService],
        condition: DependencyCondition,
        settle_time: Duration,
    ) -> Result<(), String> {
        let mut changes = self.rollout.account.access.view.subscribe();
        let (deadline, mut settled_at) = (Instant::now() + self.rollout.timeout, None);
        loop {
            let now = Instant::now();
            let late = match self.late(awaited, condition) {
                Ok(late) => late,
                Err(why) => return Err(self.explain(why).await),
            };
            let waiting = Vec::from_iter(late.iter().map(|(_, text)| text.as_str())).join(", ");
            (self.rollout.report)(StackEvent::Waiting(waiting.clone()));

            settled_at = late.is_empty().then(|| settled_at.unwrap_or(now + settle_time));
            if settled_at.is_some_and(|time| time <= now) {
                return Ok(());
            }
            if let Some((first, _)) = late.first().filter(|_| now >= deadline) {
                let seconds = self.rollout.timeout.as_secs();
                let why =
                    format!("{}: not everything runs after {seconds} s: {waiting}", first.place);
                return Err(self.explain(why).await);
            }

            let next = [settled_at, Some(deadline), Some(self.impatient_at)].into_iter().flatten();
            let next = next.filter(|time| *time > now).min().unwrap_or(now);
            drop(tokio::time::timeout_at(next, self.changed(&mut changes)).await);
        }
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
        if Instant::now() >= self.impatient_at
            && self.services.iter().any(|service| self.keeps_failing(service))
        {
            return Err("a service keeps failing".to_owned());
        }

        let mut late = Vec::new();
        for service in awaited {
            let (progress, name) = (self.progress(service)?, &service.spec.name);
            if let Some(why) = &progress.failure {
                return Err(format!("{}: the service {name} does not run: {why}", service.place));
            }
            if !progress.meets(condition) {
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
            .ok_or_else(|| format!("somebody has removed the service {name}"))?;
        let is_of_this_rollout = |update: &UpdateStatus| {
            matches!(update.state, UpdateState::Updating | UpdateState::RollbackStarted)
                || self.earlier_updates.get(name.as_str()) != Some(update)
        };
        let update = update_of(&found).filter(is_of_this_rollout);

        // An autoscaler or a webhook may have changed what was written.
        let cache = self.rollout.account.access.view.read();
        let stored = pontoon_docker_types::spec::read(&found.workload, None, &*cache);
        let tasks = tasks(&cache, &found);
        let tasks =
            Vec::from_iter(tasks.iter().filter(|task| task.is_current).map(|task| &task.status));
        Ok(Progress::new(stored.as_ref().unwrap_or(&service.spec), update.as_ref(), &tasks))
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
        tasks.sort_by_key(|(_, task)| task.status.since);

        let crashed = tasks.iter().rfind(|(_, task)| self.is_crash(task));
        let starting = || tasks.iter().find(|(_, task)| task.status.state == TaskState::Starting);
        match crashed.or_else(starting) {
            Some((service, task)) => {
                failure::describe(account.host, service, task, self.rollout.timeout).await
            }
            None => why,
        }
    }
}
