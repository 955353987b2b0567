//! Docker's health checks. A container with a health check is ready only while it is healthy.
//! [`must_restart`] decides whether an unhealthy container is also restarted.

use std::sync::Arc;

use futures::FutureExt;
use pontoon_agent_state::EventCause;
use pontoon_agent_state::pod_spec::{docker_settings, find_container};
use pontoon_model::docker::secret_part_at;
use tokio_util::task::AbortOnDropHandle;

use super::{PodEvent, PodEventType, PodWorker};
use crate::container::environment::environment;
use crate::pod::state::ContainerRun;
use crate::pod::unhealthy::must_restart;
use crate::probe::health::{ContainerHealth, HealthCommand, HealthStatus, HealthWatch};

impl PodWorker {
    /// Starts the health check of a container whose program has just started, or that another
    /// daemon has started.
    pub(super) fn start_health_check(&mut self, name: &str) {
        self.health.remove(name);
        let Some(command) = self.health_command(name) else { return };
        let Some(target) = self.probe_target(name) else { return };
        let container_state = self.state.container_mut(name);
        let ContainerRun::Running { started_at, .. } = container_state.run else { return };
        let was_healthy = container_state.started && !container_state.is_unhealthy;
        container_state.is_unhealthy = !was_healthy;
        let status = match container_state.unhealthy_since {
            _ if was_healthy => HealthStatus::Healthy,
            Some(_) => HealthStatus::Unhealthy,
            None => HealthStatus::Starting,
        };
        let health = ContainerHealth { status, ..ContainerHealth::default() };
        self.health.insert(name.to_owned(), Arc::new(health.clone()));
        let watch = HealthWatch { command, started_at, health };
        let (shared, pod_events) = (self.shared.clone(), self.pod_events.clone());
        let container_id = target.container_id.clone();
        let watching = async move {
            let report = |health| {
                let container_id = container_id.clone();
                // The pod worker may have ended already.
                drop(pod_events.send(PodEvent::HealthChecked { container_id, health }));
            };
            watch.run(target, || shared.now(), report).await;
        };
        let task = tokio::spawn(watching.boxed());
        let tasks = self.tasks.entry(name.to_owned()).or_default();
        tasks.health = Some(AbortOnDropHandle::new(task));
    }

    /// `None` if the container is not checked.
    pub(super) fn health_command(&self, name: &str) -> Option<HealthCommand> {
        let mut settings = docker_settings(&self.pod)?.of_container(name);
        self.reveal_secret_parts(
            name,
            &mut settings.healthcheck.iter_mut().flat_map(|check| &mut check.test),
        );
        let defaults =
            self.state.images.get(name).map(|image| image.defaults.clone()).unwrap_or_default();
        let (own, of_image) = (settings.healthcheck.as_ref(), defaults.healthcheck.as_ref());
        HealthCommand::new(own, of_image, &defaults.shell)
    }

    /// Replaces the arguments of a health check or hook that stand for variables of a stack.
    pub(super) fn reveal_secret_parts(
        &self,
        name: &str,
        arguments: &mut dyn Iterator<Item = &mut String>,
    ) {
        for argument in arguments {
            let Some((part, "")) = secret_part_at(argument) else { continue };
            let Some(container) = find_container(&self.pod, name) else { return };

            let assignments = self.shared.assignments.borrow().clone();
            let context = self.shared.context(&self.pod, &self.state, &assignments);
            let variables = environment(&context, &container).ok();
            if let Some(value) = variables.and_then(|variables| variables.get(part)) {
                *argument = value;
            }
        }
    }

    /// Handles the result of a health check.
    pub(super) fn health_checked(&mut self, id: &str, health: ContainerHealth) {
        let running = self.running_container(id);
        let Some(name) = running.filter(|name| !self.state.container(name).stopping) else {
            return;
        };
        if let Some(result) = health.log.last().filter(|result| result.exit_code != 0) {
            let message = match result.output.trim_end() {
                "" => format!("Health check failed: exit code {}", result.exit_code),
                output => format!("Health check failed: {output}"),
            };
            self.recorder.warn(&self.pod, Some(&name), "Unhealthy", message);
        }
        let status = health.status;
        let before = self.health.insert(name.clone(), Arc::new(health)).map(|it| it.status);
        if before != Some(status) {
            self.health_changed(&name, before, status);
        }

        let container_state = self.state.container_mut(&name);
        let assignments = self.shared.assignments.borrow().clone();
        if status == HealthStatus::Unhealthy
            && container_state.kill_reason.is_none()
            && must_restart(self.shared.now(), &self.pod, &name, container_state, &assignments)
        {
            container_state.kill_reason =
                Some(format!("Container {name} is unhealthy, will be stopped"));
        }
    }

    fn health_changed(&mut self, name: &str, before: Option<HealthStatus>, status: HealthStatus) {
        let message = format!("Container {name} is {}", status.name());
        let is_healthy = status == HealthStatus::Healthy;
        let cause = (is_healthy || status == HealthStatus::Unhealthy)
            .then(|| EventCause::HealthChanged { container: name.to_owned(), is_healthy });
        let kind = (PodEventType::Normal, "HealthStatus");
        self.recorder.record(&self.pod, Some(name), kind, message, cause);

        let container_state = self.state.container_mut(name);
        container_state.is_unhealthy = !is_healthy;
        container_state.unhealthy_since =
            (before == Some(HealthStatus::Healthy)).then(|| self.shared.now());
    }

    /// Whether a container is being stopped because of its health.
    pub(super) fn is_stopped_as_unhealthy(&self, name: &str) -> bool {
        let health = self.health.get(name).map(|health| health.status);
        let is_killed = self.state.container(name).kill_reason.is_some();
        is_killed && health == Some(HealthStatus::Unhealthy)
    }
}
