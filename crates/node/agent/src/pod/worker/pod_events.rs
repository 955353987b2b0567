//! Handles the events of a pod worker: exits of containers, pulled images, probe results,
//! evictions.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_agent_state::pod_spec::{all_containers, grace_seconds};
use pontoon_container::ProgramExit;
use pontoon_model::task_runs::{HOOK_FAILED, REASON_UNHEALTHY};
use pontoon_tokens::PodToken;
use tokio::sync::oneshot;
use tracing::{debug, warn};

use super::pulls::PullResult;
use super::sandbox::runs_once;
use super::{Original, PodWorker, ShutdownGuard};
use crate::pod::record::{container_id, parse_container_id};
use crate::pod::restart::{RestartPolicy, restart_policy};
use crate::pod::state::{
    ContainerExit, ContainerRun, PodFailure, REASON_INTERRUPTED, SandboxState, StopRequest,
    TrackedContainer,
};
use crate::probe::health::ContainerHealth;
use crate::probe::timing::ProbeKind;
use crate::probe::worker::ProbeResult;
use crate::volume::tokens::TokenKey;

/// An event for a pod worker.
#[derive(Debug)]
pub(crate) enum PodEvent {
    /// A container has exited. The id identifies the container in its sandbox.
    Exited { container_id: String, exit: ProgramExit },
    /// The sandbox's shim has died, and with it all containers.
    SandboxDied,
    /// A host port on IPv6 is not served, for this reason.
    NotRelayed(String),
    /// Events were lost: the state must be compared with the sandbox.
    Resync,
    /// A container that waits for devices may get them now.
    DevicesChanged,
    /// A one-off task has its client.
    ClientAttached,
    /// That client has disconnected before the end of the command.
    ClientLeft,
    /// The image of a container is present or was pulled, or the pull failed.
    Pulled { container: String, took: Duration, result: PullResult },
    /// The image of a volume is present or was pulled, or the pull failed.
    VolumePulled { volume: String, image: String, result: PullResult },
    /// A probe has run.
    Probed { container_id: String, result: ProbeResult },
    /// Docker's health check has run.
    HealthChecked { container_id: String, health: ContainerHealth },
    /// The pod is evicted, within `grace` or its own grace period.
    Evicted { failure: PodFailure, grace: Option<Duration> },
    /// The machine is shutting down: stop the containers by the deadline.
    Shutdown { deadline: Timestamp, guard: ShutdownGuard },
    /// The node is leaving the cluster: stop the containers by the deadline if the pod must not run
    /// on two nodes.
    Leaving { deadline: Timestamp, guard: ShutdownGuard },
    /// The machine does not shut down, or the node has not left: start the containers again.
    Staying,
    /// A preStop hook failed; the container is stopped anyway.
    PreStopFailed { container_id: String, problem: String },
    /// A postStart hook has finished.
    PostStartFinished { container_id: String, problem: Option<String> },
    /// A manager has issued a new token for the volumes.
    TokenRenewed { key: TokenKey, issued: PodToken },
    /// A CSI driver has published or unpublished a volume, or has failed to.
    VolumesChanged,
    /// The task of a pair is about to restart its server, or has new data for it.
    SkipRestartDelay { container: String },
    /// That task needs a container that copies the primary to this directory.
    StartHelper { container: String, directory: PathBuf, reply: oneshot::Sender<io::Result<()>> },
    /// A verification container is to be made from a container.
    Describe { container: String, reply: oneshot::Sender<Result<Box<Original>, String>> },
}

impl PodWorker {
    pub(super) async fn handle_pod_event(&mut self, pod_event: PodEvent) {
        match pod_event {
            PodEvent::Exited { container_id, exit } => self.handle_exit(&container_id, &exit),
            PodEvent::SandboxDied => self.sandbox_died().await,
            PodEvent::NotRelayed(why) => {
                warn!("{why}");
                self.recorder.warn(&self.pod, None, "PortInUse", why);
            }
            PodEvent::VolumesChanged => self.retry_volumes().await,
            PodEvent::Describe { container, reply } => drop(reply.send(self.describe(&container))),
            PodEvent::SkipRestartDelay { container } => self.skip_restart_delay(&container),
            PodEvent::StartHelper { container, directory, reply } => {
                drop(reply.send(Box::pin(self.start_helper(&container, &directory)).await));
            }
            PodEvent::Resync => self.resync().await,
            PodEvent::DevicesChanged | PodEvent::ClientAttached => self.retry_starts(),
            PodEvent::ClientLeft => self.client_left(),
            PodEvent::Pulled { container, took, result } => {
                self.pulls.pulled(&self.pod, &mut self.state, &container, took, result)
            }
            PodEvent::VolumePulled { volume, image, result } => {
                self.pulls.volume_pulled(&self.pod, &mut self.state, &volume, &image, result)
            }
            PodEvent::Probed { container_id, result } => self.probed(&container_id, result),
            PodEvent::HealthChecked { container_id, health } => {
                self.health_checked(&container_id, health)
            }
            PodEvent::Evicted { failure, grace } => self.evicted(failure, grace),
            PodEvent::Shutdown { deadline, guard } => self.shut_down(deadline, guard),
            PodEvent::Leaving { deadline, guard } if runs_once(&self.shared, &self.pod) => {
                self.shut_down(deadline, guard);
            }
            PodEvent::Leaving { .. } => {}
            PodEvent::Staying => self.shutdown_cancelled = true,
            PodEvent::PreStopFailed { container_id, problem } => {
                self.pre_stop_failed(&container_id, &problem);
            }
            PodEvent::PostStartFinished { container_id, problem } => {
                self.post_start_finished(&container_id, problem)
            }
            PodEvent::TokenRenewed { key, issued } => {
                if self.tokens.replace(&key, issued) {
                    self.refresh_volumes().await;
                }
            }
        }
    }

    /// The name of the container with this id, if it is running.
    pub(super) fn running_container(&self, id: &str) -> Option<String> {
        let (name, restarts) = parse_container_id(id)?;
        let container_state = self.state.containers.get(name)?;
        (container_state.is_running() && container_state.restarts == restarts)
            .then(|| name.to_owned())
    }

    /// Handles the exit of a container, if it has not been recorded yet.
    pub(super) fn handle_exit(&mut self, id: &str, exit: &ProgramExit) {
        let Some(name) = self.running_container(id) else { return };
        self.tasks.remove(&name);
        let TrackedContainer { run, restarts, kill_reason, .. } = self.state.container(&name);
        let started_at = match run {
            ContainerRun::Running { started_at, .. } => Some(started_at),
            _ => None,
        };
        let reason = match exit.code {
            _ if exit.oom_killed => "OOMKilled",
            _ if self.is_stopped_as_unhealthy(&name) => REASON_UNHEALTHY,
            0 => "Completed",
            _ => "Error",
        };
        let message = kill_reason
            .filter(|why| why.starts_with(HOOK_FAILED))
            .or_else(|| self.files.termination_message(&self.pod, &name, restarts, exit.code != 0));
        let exit = ContainerExit {
            container_id: self.full_container_id(&name, restarts),
            code: exit.code,
            signal: exit.signal,
            reason: reason.to_owned(),
            message,
            started_at,
            finished_at: Timestamp::try_from(exit.at).unwrap_or_else(|_| self.shared.now()),
        };
        self.record_exit(&name, exit);
    }

    /// Records a container's exit, with an event if the restart is delayed for its failures.
    pub(super) fn record_exit(&mut self, name: &str, mut exit: ContainerExit) {
        // A service without `restart` must come back after a reboot, although it has exited with 0.
        let is_interrupted =
            self.state.shutdown.is_some() || self.state.container(name).kill_reason.is_some();
        if is_interrupted
            && exit.succeeded()
            && crate::pod::compose::settings(&self.pod, name).is_some()
        {
            REASON_INTERRUPTED.clone_into(&mut exit.reason);
        }
        let policy = restart_policy(&self.pod, name);
        let container_state = self.state.container_mut(name);
        container_state.set_exited(exit);
        let backs_off = match policy {
            // Swarm and `docker run` do not report their delay.
            Some(RestartPolicy::Docker(restart)) => {
                restart.exited(container_state);
                false
            }
            Some(policy) => {
                let restarts = policy.restart_at(container_state).is_some();
                restarts && !policy.delay(container_state).is_zero()
            }
            None => false,
        };
        if backs_off && self.state.stop.is_none() {
            let message = format!("Back-off restarting failed container {name} in pod {}", self.id);
            self.recorder.warn(&self.pod, Some(name), "BackOff", message);
        }
    }

    async fn sandbox_died(&mut self) {
        if self.sandbox.is_none() {
            return;
        }
        let message = "Pod sandbox changed, it will be killed and re-created.".to_owned();
        self.recorder.normal(&self.pod, None, "SandboxChanged", message);
        self.drop_sandbox().await;
        self.state.sandbox_lost(self.shared.now());
    }

    /// Handles exits whose events were lost.
    async fn resync(&mut self) {
        let Some(sandbox) = self.sandbox.clone() else { return };
        match sandbox.list().await {
            Ok(list) => {
                for info in list {
                    if let Some(exit) = info.exit {
                        self.handle_exit(&info.id, &exit);
                    }
                }
            }
            Err(error) => debug!(%error, "cannot list a sandbox's containers"),
        }
    }

    /// Handles the result of a probe.
    fn probed(&mut self, id: &str, result: ProbeResult) {
        let Some(name) = self.running_container(id) else { return };
        let ProbeResult { kind, healthy, problem, .. } = result;
        if let Some(problem) = problem {
            let message = format!("{} probe {}", kind.name(), problem.probe_event_message());
            self.recorder.warn(&self.pod, Some(&name), "Unhealthy", message);
        }
        let pod_is_stopping = self.state.stop.is_some();
        let container = all_containers(&self.pod).find(|c| c.name == name);
        let spec_of_probe = |kind| {
            let container = container?;
            match kind {
                ProbeKind::Startup => container.startup_probe.as_ref(),
                ProbeKind::Liveness => container.liveness_probe.as_ref(),
                ProbeKind::Readiness => container.readiness_probe.as_ref(),
            }
        };
        let has_readiness_probe = spec_of_probe(ProbeKind::Readiness).is_some();
        let own_grace =
            spec_of_probe(kind).and_then(|probe| probe.termination_grace_period_seconds);
        let container_state = self.state.container_mut(&name);
        match (kind, healthy) {
            (ProbeKind::Startup, Some(true)) => {
                container_state.started = true;
                container_state.has_started_in_sandbox = true;
                container_state.ready = !has_readiness_probe;
            }
            (ProbeKind::Readiness, Some(ready)) => container_state.ready = ready,
            // The next plan stops the container, and then restarts it.
            (ProbeKind::Startup | ProbeKind::Liveness, Some(false))
                if !pod_is_stopping && container_state.kill_reason.is_none() =>
            {
                container_state.probe_grace = own_grace.and_then(grace_seconds);
                let kind = kind.name().to_ascii_lowercase();
                container_state.kill_reason =
                    Some(format!("Container {name} failed {kind} probe, will be restarted"));
            }
            _ => {}
        }
    }

    /// Marks the pod as failed, so that the next plan stops its containers.
    fn evicted(&mut self, failure: PodFailure, grace: Option<Duration>) {
        if self.state.failure.is_some() {
            return;
        }
        self.recorder.warn(&self.pod, None, "Evicted", failure.message.clone());
        self.state.failure = Some(failure);
        if let Some(grace) = grace {
            let delete = self.state.stop.as_ref().is_some_and(|request| request.delete);
            self.request_stop(&StopRequest { grace, delete });
        }
    }

    /// Marks a one-off task as failed, so that the next plan stops its command.
    pub(super) fn client_left(&mut self) {
        let message = "The client of the command has disconnected.".to_owned();
        self.state.failure.get_or_insert(PodFailure { reason: "ClientLeft".to_owned(), message });
    }

    fn pre_stop_failed(&mut self, id: &str, problem: &str) {
        let Some(name) = self.running_container(id) else { return };
        let message = format!("PreStopHook failed: {problem}");
        self.recorder.warn(&self.pod, Some(&name), "FailedPreStopHook", message);
    }

    fn post_start_finished(&mut self, id: &str, problem: Option<String>) {
        let Some(name) = self.running_container(id) else { return };
        if let Some(tasks) = self.tasks.get_mut(&name) {
            tasks.hook = None;
        }
        match problem {
            None => self.start_probes(&name),
            Some(problem) => {
                let message = format!("PostStartHook failed: {problem}");
                self.recorder.warn(&self.pod, Some(&name), "FailedPostStartHook", message);
                let why = match crate::pod::compose::settings(&self.pod, &name) {
                    Some(_) => format!("{HOOK_FAILED}: {problem:.500}"),
                    None => format!("FailedPostStartHook of container {name}"),
                };
                self.state.container_mut(&name).kill_reason = Some(why);
            }
        }
    }

    /// The container id in the pod's status, unique in the cluster: the pod's uid and the id in the
    /// sandbox, as in `UID.web.3`.
    pub(super) fn full_container_id(&self, name: &str, restarts: u32) -> String {
        format!("{}.{}", self.id.uid, container_id(name, restarts))
    }

    /// Removes the sandbox and aborts the tasks of its containers.
    pub(super) async fn drop_sandbox(&mut self) {
        self.tasks.clear();
        self.volumes.forget();
        self.publish_ports();
        drop(self.networks.wait_until_attached().await);
        // `self.sandbox` is kept until the removal has ended. If the removal fails, the remains are
        // removed before the next sandbox is created.
        if let Some(sandbox) = self.sandbox.clone()
            && let Err(error) = sandbox.remove().await
        {
            warn!(%error, "cannot remove a sandbox");
        }
        self.sandbox = None;
        self.state.sandbox = SandboxState::Absent;
    }
}
