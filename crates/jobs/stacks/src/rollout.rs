//! Writes the objects of a version as the stack's account, and watches the view until they run.

mod cleanup;
mod failure;
mod objects;
mod progress;
mod watch;

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_compose::{
    DEPLOYMENT_LABEL, DependencyCondition, DesiredService, DesiredStack, StackEvent, StackReporter,
    plain_message,
};
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::names::shown_labels;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_services::{FoundService, ServiceChange, WrittenService, already_exists, named};

pub(crate) use self::cleanup::{
    forget_revisions, remove_all, remove_leftovers, remove_others, remove_steps,
};
use self::failure::LINES_OF_STEP;
use self::watch::Watch;
use crate::account::Account;

/// How long a service may crash while it waits for another, as many do until their database is up.
const CRASH_PATIENCE: Duration = Duration::from_secs(60);
/// How long tasks must keep running: some programs exit soon after their start. The cluster itself
/// monitors the tasks of an update, but not those of a new service.
const SETTLE_TIME: Duration = Duration::from_millis(800);
const SETTLE_TIME_OF_NEW: Duration = Duration::from_secs(3);

pub(crate) struct Rollout<'r> {
    pub account: &'r Account<'r>,
    pub desired: &'r DesiredStack,
    /// For each wait.
    pub timeout: Duration,
    /// Whether the services that exist have proven that they keep running.
    pub is_settled: bool,
    pub report: &'r StackReporter<'r>,
    /// Each warning is reported once.
    pub warned: Mutex<BTreeSet<String>>,
}

impl Rollout<'_> {
    /// Runs the commands in `x-pre_deploy`, after the services that they need. A step that an
    /// earlier leader has begun does not run twice.
    pub(crate) async fn run_steps(&self) -> Result<(), String> {
        for step in &self.desired.steps {
            (self.report)(StackEvent::Done(format!("running the step before {}", step.name)));
            let mut services = needed_by(self.desired, step);
            services.push(step);
            self.deploy(&services, Duration::ZERO).await?;

            for task in watch::tasks_of(self.account, step) {
                let lines = failure::last_lines(self.account.host, &task, LINES_OF_STEP).await;
                lines.into_iter().for_each(|line| (self.report)(StackEvent::Done(line)));
            }
        }
        Ok(())
    }

    /// Creates or updates all services, and waits until they run. The error says why one does not,
    /// with the last output of its task.
    pub(crate) async fn replace_services(&self) -> Result<(), String> {
        let services = Vec::from_iter(&self.desired.services);
        self.deploy(&services, if services.len() == 1 { Duration::ZERO } else { CRASH_PATIENCE })
            .await
    }

    /// Deploys these services. A second crash of one is a failure once the `patience` is over.
    async fn deploy(&self, services: &[&DesiredService], patience: Duration) -> Result<(), String> {
        let watch = Watch::new(self, services, patience);
        objects::check_external(self.account, self.desired, services)?;
        objects::write(self.account, self.desired, self.report).await?;

        // How long the tasks of each service must keep running.
        let mut settle_times = Vec::new();
        for service in services {
            for needed in service
                .dependencies
                .iter()
                .filter(|needed| needed.condition != DependencyCondition::Started)
            {
                let mut written = services.iter().zip(&settle_times);
                if let Some((other, time)) = written.find(|(other, _)| other.name == needed.service)
                {
                    watch.until(&[other], needed.condition, *time).await?;
                }
            }
            settle_times.push(self.write_service(service).await?);
        }

        match services.last().filter(|last| last.is_step) {
            Some(step) => {
                watch.until(&[step], DependencyCondition::Completed, Duration::ZERO).await
            }
            None => {
                let longest = settle_times.into_iter().max().unwrap_or_default();
                watch.until(services, DependencyCondition::Healthy, longest).await
            }
        }
    }

    /// Returns how long its tasks must keep running.
    async fn write_service(&self, service: &DesiredService) -> Result<Duration, String> {
        let name = &service.spec.name;
        let (verb, settle_time) = match self.present(service) {
            None => ("create", SETTLE_TIME_OF_NEW),
            Some(_) => ("update", SETTLE_TIME),
        };

        let written = self.account.write(verb, "service", name, || self.attempt(service)).await;
        let is_changed =
            written.map_err(|why| format!("{}: {}", service.place, plain_message(&why.message)))?;
        if is_changed {
            (self.report)(StackEvent::Done(format!("{verb}d service {name}")));
        }

        let replicas = service.spec.mode.replicated.as_ref().and_then(|mode| mode.replicas);
        let has_new_tasks = replicas != Some(0) && (is_changed || !self.is_settled);
        Ok(if has_new_tasks { settle_time } else { Duration::ZERO })
    }

    fn present(&self, service: &DesiredService) -> Option<FoundService> {
        named(&self.account.access.view.read(), &self.account.stack.namespace, &service.spec.name)
    }

    async fn attempt(&self, service: &DesiredService) -> DockerResult<bool> {
        let (access, stack, spec) = (&self.account.access, self.account.stack, &service.spec);
        let WrittenService { is_changed, warnings, .. } = match self.present(service) {
            None => pontoon_services::create(access, &stack.namespace, spec, None).await?,
            Some(found) => {
                let labels = shown_labels(found.workload.meta());
                if labels.get(LABEL_DOCKER_STACK) != Some(&stack.label()) {
                    return Err(already_exists(&spec.name));
                }
                // An update would run a job again.
                let run = spec.labels.get(DEPLOYMENT_LABEL);
                if run.is_some() && run == labels.get(DEPLOYMENT_LABEL) {
                    return Ok(false);
                }
                let change = ServiceChange::Apply(Box::new(spec.clone()));
                pontoon_services::update(access, &found.id(), &change).await?
            }
        };

        let mut warned = self.warned.lock();
        let warnings = warnings.into_iter().chain(self.account.warnings());
        let new = warnings.filter(|warning| warned.insert(warning.clone()));
        new.for_each(|warning| (self.report)(StackEvent::Notice(warning)));
        Ok(is_changed)
    }
}

/// The services that a step depends on, also through others, in their order.
fn needed_by<'d>(desired: &'d DesiredStack, step: &DesiredService) -> Vec<&'d DesiredService> {
    let mut names = BTreeSet::from_iter(step.dependencies.iter().map(|needed| &needed.service));
    for service in desired.services.iter().rev() {
        if names.contains(&service.name) {
            names.extend(service.dependencies.iter().map(|needed| &needed.service));
        }
    }
    desired.services.iter().filter(|service| names.contains(&service.name)).collect()
}
