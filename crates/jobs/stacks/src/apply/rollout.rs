//! Writes the objects of a version as the stack's account, and watches the view until they run.

mod displaced;
mod dissolution;
mod exclusive;
mod failure;
mod indexes;
mod moved_files;
mod objects;
mod probation;
mod progress;
mod seats;
pub(crate) mod stops;
mod watch;

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_compose::{
    DependencyCondition, DesiredService, DesiredStack, StackEvent, StackReporter,
};
use pontoon_docker_types::app::LABEL_DEPLOYMENT;
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::names::shown_labels;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_services::{FoundService, ServiceChange, WrittenService, already_exists, named};
use pontoon_stack_types::Adjustment;
use tokio::time::{Instant, sleep};

use self::failure::LINES_OF_STEP;
use self::watch::Watch;
use crate::apply::account::Account;
use crate::apply::handover;
use crate::plan::runs::{has_unreported_volume, needs_restart};
use crate::shared::workloads::spec_with_ports;

/// How long a service may crash while it waits for another, as many do until their database is up.
const CRASH_GRACE: Duration = Duration::from_secs(60);
/// How long a node may take to report a new volume, and how often that is checked. A node with too
/// many volumes never does.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

type ServiceFilter<'f> = dyn Fn(&DesiredService) -> bool + Sync + 'f;

pub(crate) struct Rollout<'r> {
    pub account: &'r Account<'r>,
    pub desired: &'r DesiredStack,
    /// For each wait.
    pub timeout: Duration,
    /// Whether the services that exist have proven that they keep running.
    pub is_settled: bool,
    /// Whether users wait for it, so that an unhealthy replica is a failure before the timeout.
    pub is_site_down: bool,
    pub report: &'r StackReporter<'r>,
    /// Each warning is reported once.
    pub warned: Mutex<BTreeSet<String>>,
}

impl Rollout<'_> {
    /// Runs the commands in `x-pre_deploy`, after the services that they need. A step that an
    /// earlier leader has begun does not run twice.
    pub(crate) async fn run_steps(&self) -> Result<(), String> {
        for step in &self.desired.steps {
            (self.report)(StackEvent::Done(format!(
                "running the pre-deploy command for {}",
                step.name
            )));
            let mut services = needed_by(self.desired, step);
            services.push(step);
            self.deploy(&services, Duration::ZERO).await?;

            for task in watch::tasks_of(self.account, step) {
                let lines = failure::last_lines(self.account.host, &task, LINES_OF_STEP).await;
                lines.into_iter().for_each(|line| (self.report)(StackEvent::Done(line)));
            }
            self.wait_for_volume_reports(step).await;
        }
        Ok(())
    }

    /// A quick command can end before its node has reported the volume that it created. Its service
    /// could then start on another node, with an empty volume.
    async fn wait_for_volume_reports(&self, step: &DesiredService) {
        let namespace = &self.account.stack.namespace;
        let is_due = || has_unreported_volume(step, namespace, &self.account.access.view.read());
        let deadline = Instant::now() + REPORT_TIMEOUT;
        while is_due() && Instant::now() < deadline {
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Creates or updates all services, and waits until they run. The error says why one does not,
    /// with the last output of its task.
    pub(crate) async fn replace_services(&self) -> Result<(), String> {
        let services = Vec::from_iter(&self.desired.services);
        self.deploy(&services, if services.len() == 1 { Duration::ZERO } else { CRASH_GRACE }).await
    }

    /// Updates all services, but waits only for those that an adjustment affects. Maintenance mode
    /// and scaling are needed most when another service is broken.
    pub(crate) async fn adjust(&self, adjustment: &Adjustment) -> Result<(), String> {
        self.update(&|_| false, &|service| adjustment.affects(&service.name)).await
    }

    /// Deploys one service after those that it depends on, and waits until they run.
    pub(crate) async fn start(&self, name: &str) -> Result<(), String> {
        let Some(service) = self.desired.services.iter().find(|it| it.name == name) else {
            return Ok(());
        };
        let mut services = needed_by(self.desired, service);
        services.push(service);
        self.deploy(&services, Duration::ZERO).await
    }

    /// Updates the services that aren't skipped, and waits for some of them.
    pub(crate) async fn update(
        &self,
        is_skipped: &ServiceFilter<'_>,
        is_awaited: &ServiceFilter<'_>,
    ) -> Result<(), String> {
        let services = self.desired.services.iter().filter(|service| !is_skipped(service));
        let (affected, others): (Vec<_>, Vec<_>) = services.partition(|it| is_awaited(it));
        objects::write(self.account, self.desired, self.report).await?;
        for service in others {
            let primary = Box::pin(self.prepare_seats(service)).await?.map(Box::new);
            self.write_service(primary.as_deref().unwrap_or(service)).await?;
        }
        self.deploy(&affected, if affected.len() == 1 { Duration::ZERO } else { CRASH_GRACE }).await
    }

    /// Deploys these services. A second crash of one is a failure once the `grace` is over.
    async fn deploy(&self, services: &[&DesiredService], grace: Duration) -> Result<(), String> {
        objects::write(self.account, self.desired, self.report).await?;

        let mut primaries = Vec::new();
        for service in services {
            primaries.push(Box::pin(self.prepare_seats(service)).await?.map(Box::new));
        }
        let seats = services.iter().zip(&primaries);
        let services =
            Vec::from_iter(seats.map(|(own, primary)| primary.as_deref().unwrap_or(own)));
        self.deploy_in_order(&services, grace).await
    }

    async fn deploy_in_order(
        &self,
        services: &[&DesiredService],
        grace: Duration,
    ) -> Result<(), String> {
        let mut watch = Watch::new(self, services, grace);
        for (position, service) in services.iter().enumerate() {
            for needed in &service.dependencies {
                let other = services[..position].iter().find(|other| other.name == needed.service);
                match (other, needed.condition) {
                    (Some(other), DependencyCondition::Started) => {
                        watch.give_head_start(other).await
                    }
                    (Some(other), condition) => watch.until_dependency(other, condition).await?,
                    (None, _) => {}
                }
            }

            if service.spec.is_step() {
                self.free_claims_for(service).await?;
            }
            let is_changed = self.write_service(service).await?;
            let is_restarted = self.restart_if_failed(service).await?;
            let replicas = service.spec.mode.replicated.as_ref().and_then(|mode| mode.replicas);
            if replicas != Some(0) && (is_changed || is_restarted || !self.is_settled) {
                watch.note_change(service);
            }
        }

        match services.last().filter(|last| last.spec.is_step()) {
            Some(step) => watch.until(&[step], DependencyCondition::Completed).await,
            None => watch.until(services, DependencyCondition::Healthy).await,
        }
    }

    /// Returns whether the service has changed.
    async fn write_service(&self, service: &DesiredService) -> Result<bool, String> {
        let name = &service.spec.name;
        let verb = if self.present(service).is_some() { "update" } else { "create" };

        self.make_way(service).await?;
        handover::hand_over(self.account, self.desired, service).await?;
        Box::pin(self.wait_for_moved_files(service)).await?;
        let written = self.account.write(verb, "service", name, || self.attempt(service)).await;
        let is_changed = written.map_err(|why| service.place.explain(&why))?;
        if is_changed {
            (self.report)(StackEvent::Done(format!("{verb}d service {name}")));
        }
        Ok(is_changed)
    }

    /// Gives another run to a service that has failed for good, such as a migration. Returns
    /// whether it has needed one.
    async fn restart_if_failed(&self, service: &DesiredService) -> Result<bool, String> {
        let (account, name) = (self.account, &service.spec.name);
        if !needs_restart(service, &account.stack.namespace, &account.access.view.read()) {
            return Ok(false);
        }

        let written = account.write("update", "service", name, || self.restart(service)).await;
        written.map_err(|why| service.place.explain(&why))?;
        (self.report)(StackEvent::Done(format!("restarted service {name}, which had failed")));
        Ok(true)
    }

    async fn restart(&self, service: &DesiredService) -> DockerResult<bool> {
        let access = &self.account.access;
        let Some(found) = self.present(service) else { return Ok(false) };
        let stored = spec_with_ports(&found, &access.view.read());
        let Some(mut spec) = stored.map(Box::new) else { return Ok(false) };

        spec.force_update = spec.force_update.wrapping_add(1);
        let change = ServiceChange::Update { spec, config: None, revision: found.revision() };
        Ok(pontoon_services::update(access, &found.id(), &change).await?.is_changed)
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
                let run = spec.marks.deployment.map(|number| number.to_string());
                if run.is_some() && run.as_ref() == labels.get(LABEL_DEPLOYMENT) {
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
