//! Handles the events of a pod worker: exits of containers, pulled images, probe results,
//! evictions.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use pontoon_agent_state::EventCause;
use pontoon_agent_state::pod_spec::{all_containers, find_container, grace_seconds};
use pontoon_container::ProgramExit;
use pontoon_image::Keychain;
use pontoon_logs::tail_for_message;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::task_runs::REASON_UNHEALTHY;
use pontoon_tokens::PodToken;
use rustix::fs::{Mode, OFlags};
use tracing::{debug, warn};

use super::{PodEventType, PodWorker, ShutdownGuard};
use crate::images::{EnsuredImage, ImageUnavailable, PullPolicy};
use crate::pod::pull_secrets::pull_secrets;
use crate::pod::record::{container_id, parse_container_id};
use crate::pod::restart::{RestartPolicy, restart_policy};
use crate::pod::state::{
    ContainerExit, ImageState, KUBELET_BACKOFF, PodFailure, SandboxState, StopRequest, after,
};
use crate::probe::health::ContainerHealth;
use crate::probe::timing::ProbeKind;
use crate::probe::worker::ProbeResult;
use crate::volume::tokens::TokenKey;

/// The maximum size of a termination message in bytes; its end is kept.
const MAX_MESSAGE_BYTES: u64 = 4096;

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
    /// The image of a container is present or was pulled, or the pull failed.
    Pulled {
        container: String,
        took: Duration,
        result: Result<Box<EnsuredImage>, ImageUnavailable>,
    },
    /// The image of a volume is present or was pulled, or the pull failed.
    VolumePulled {
        volume: String,
        image: String,
        result: Result<Box<EnsuredImage>, ImageUnavailable>,
    },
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
}

impl PodWorker {
    pub(super) async fn handle_pod_event(&mut self, pod_event: PodEvent) {
        match pod_event {
            PodEvent::Exited { container_id, exit } => self.handle_exit(&container_id, &exit),
            PodEvent::SandboxDied => self.sandbox_died().await,
            PodEvent::NotRelayed(why) => {
                warn!("{why}");
                self.record_event(PodEventType::Warning, "PortInUse", why);
            }
            PodEvent::Resync => self.resync().await,
            PodEvent::Pulled { container, took, result } => self.pulled(&container, took, result),
            PodEvent::VolumePulled { volume, image, result } => {
                self.volume_pulled(&volume, &image, result)
            }
            PodEvent::Probed { container_id, result } => self.probed(&container_id, result),
            PodEvent::HealthChecked { container_id, health } => {
                self.health_checked(&container_id, health)
            }
            PodEvent::Evicted { failure, grace } => self.evicted(failure, grace),
            PodEvent::Shutdown { deadline, guard } => self.shut_down(deadline, guard),
            PodEvent::Leaving { deadline, guard } if self.runs_once() => {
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
        let container_state = self.state.container(&name);
        let started_at = match &container_state.run {
            crate::pod::state::ContainerRun::Running { started_at, .. } => Some(*started_at),
            _ => None,
        };
        let reason = match exit.code {
            _ if exit.oom_killed => "OOMKilled",
            _ if self.is_stopped_as_unhealthy(&name) => REASON_UNHEALTHY,
            0 => "Completed",
            _ => "Error",
        };
        let exit = ContainerExit {
            container_id: self.full_container_id(&name, container_state.restarts),
            code: exit.code,
            signal: exit.signal,
            reason: reason.to_owned(),
            message: self.termination_message(&name, container_state.restarts, exit.code != 0),
            started_at,
            finished_at: Timestamp::try_from(exit.at).unwrap_or_else(|_| self.shared.now()),
        };
        self.record_exit(&name, exit);
    }

    /// Records a container's exit, with an event if the restart is delayed for its failures.
    pub(super) fn record_exit(&mut self, name: &str, exit: ContainerExit) {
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
            self.record_container_event(name, PodEventType::Warning, "BackOff", message);
        }
    }

    /// The termination message, by the container's `terminationMessagePolicy`.
    fn termination_message(&self, name: &str, restarts: u32, failed: bool) -> Option<String> {
        let container = find_container(&self.pod, name)?;
        let bytes = read_termination_log(&self.dirs.termination_message(name)).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let falls_back_to_log =
            container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        let text = if text.is_empty() && falls_back_to_log && failed {
            tail_for_message(&self.log_path(name, restarts))
        } else {
            text.into_owned()
        };
        Some(text).filter(|text| !text.is_empty())
    }

    async fn sandbox_died(&mut self) {
        if self.sandbox.is_none() {
            return;
        }
        self.record_event(
            PodEventType::Normal,
            "SandboxChanged",
            "Pod sandbox changed, it will be killed and re-created.".to_owned(),
        );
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

    /// Pulls a container's image in the background; `PodEvent::Pulled` has the result.
    pub(super) fn pull(&mut self, name: &str) {
        let Some(container) = find_container(&self.pod, name).map(Cow::into_owned) else { return };
        if let Some(image) = self.kept(name).and_then(|kept| kept.image()) {
            // The container keeps the image with which it was created, even if the image's name
            // refers to another image now.
            let ensured = EnsuredImage { image, fetched: false, stale: None };
            return self.pulled(name, Duration::ZERO, Ok(Box::new(ensured)));
        }
        let image = container.image.clone().unwrap_or_default();
        let labels = self.pod.metadata.labels.as_ref();
        let is_task = labels.is_some_and(|labels| labels.contains_key(LABEL_DOCKER_SERVICE));
        let policy = match PullPolicy::parse(container.image_pull_policy.as_deref()) {
            PullPolicy::Always if is_task => PullPolicy::AlwaysTry,
            policy => policy,
        };
        self.state.container_mut(name).image = ImageState::Pulling;
        if !self.shared.images.is_present(&image, policy) && policy != PullPolicy::Never {
            self.record_container_event(
                name,
                PodEventType::Normal,
                "Pulling",
                format!("Pulling image \"{image}\""),
            );
        }
        let keychain = self.keychain();
        let (images, pod_events) = (self.shared.images.clone(), self.pod_events.clone());
        let container = name.to_owned();
        // Drop the tasks of pulls that have ended.
        while self.pulls.try_join_next().is_some() {}
        let pulling = async move {
            let started_at = tokio::time::Instant::now();
            let result = images.ensure(&image, policy, &keychain).await.map(Box::new);
            // The pod worker may have ended already.
            drop(pod_events.send(PodEvent::Pulled {
                container,
                took: started_at.elapsed(),
                result,
            }));
        };
        self.pulls.spawn(pulling.boxed());
    }

    /// The pod's credentials for registries.
    pub(super) fn keychain(&mut self) -> Keychain {
        let (keychain, problems) = pull_secrets(&self.pod, &self.shared.assignments.borrow());
        if !problems.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                problems.join("; ")
            );
            self.record_event(PodEventType::Warning, "FailedToRetrieveImagePullSecret", message);
        }
        keychain
    }

    /// Handles the result of a pull.
    fn pulled(
        &mut self,
        name: &str,
        took: Duration,
        result: Result<Box<EnsuredImage>, ImageUnavailable>,
    ) {
        let Some(container) = find_container(&self.pod, name).map(Cow::into_owned) else { return };
        let image = container.image.unwrap_or_default();
        match result {
            Ok(ensured) => {
                let message = if ensured.fetched {
                    format!("Successfully pulled image \"{image}\" in {}ms", took.as_millis())
                } else {
                    format!("Container image \"{image}\" already present on machine")
                };
                let cause = ensured.fetched.then(|| EventCause::ImagePulled(image.clone()));
                self.record(Some(name), (PodEventType::Normal, "Pulled"), message, cause);
                if let Some(why) = ensured.stale {
                    let message = format!(
                        "Using the local image \"{image}\", because a newer one was not pulled: {why}"
                    );
                    self.record_container_event(name, PodEventType::Warning, "PullFailed", message);
                }
                let container_state = self.state.container_mut(name);
                container_state.image = ImageState::Ready;
                container_state.image_id = ensured.image.id.clone();
                self.state.images.insert(name.to_owned(), ensured.image);
            }
            Err(error) => self.pull_failed(name, &image, error),
        }
    }

    fn pull_failed(&mut self, name: &str, image: &str, error: ImageUnavailable) {
        let now = self.shared.now();
        let container_state = self.state.container_mut(name);
        let pause = KUBELET_BACKOFF.delay(container_state.image_failures);
        container_state.image_failures = container_state.image_failures.saturating_add(1);
        container_state.image = ImageState::Failed {
            failed_at: now,
            retry_at: after(now, pause),
            reason: error.reason,
            message: error.message.clone(),
        };
        // The other reasons are `ErrImageNeverPull` and `InvalidImageName`: nothing was pulled.
        let message = match error.reason {
            "ErrImagePull" => format!("Failed to pull image \"{image}\": {}", error.message),
            _ => error.message,
        };
        self.record_container_event(name, PodEventType::Warning, "Failed", message);
        self.record_container_event(
            name,
            PodEventType::Warning,
            "Failed",
            format!("Error: {}", error.reason),
        );
        if error.reason == "ErrImagePull" {
            self.record_container_event(
                name,
                PodEventType::Normal,
                "BackOff",
                format!("Back-off pulling image \"{image}\""),
            );
        }
    }

    /// Handles the result of a probe.
    fn probed(&mut self, id: &str, result: ProbeResult) {
        let Some(name) = self.running_container(id) else { return };
        let ProbeResult { kind, healthy, problem, .. } = result;
        if let Some(problem) = problem {
            let message = format!("{} probe {}", kind.name(), problem.probe_event_message());
            self.record_container_event(&name, PodEventType::Warning, "Unhealthy", message);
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
        self.record_event(PodEventType::Warning, "Evicted", failure.message.clone());
        self.state.failure = Some(failure);
        if let Some(grace) = grace.filter(|_| self.state.stop.is_none()) {
            self.request_stop(&StopRequest { grace, delete: false });
        }
    }

    fn pre_stop_failed(&mut self, id: &str, problem: &str) {
        let Some(name) = self.running_container(id) else { return };
        let message = format!("PreStopHook failed: {problem}");
        self.record_container_event(&name, PodEventType::Warning, "FailedPreStopHook", message);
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
                self.record_container_event(
                    &name,
                    PodEventType::Warning,
                    "FailedPostStartHook",
                    message,
                );
                let container_state = self.state.container_mut(&name);
                container_state.kill_reason =
                    Some(format!("FailedPostStartHook of container {name}"));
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
        drop(self.wait_until_attached().await);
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

/// Reads the end of a termination message. The container controls this path: no link is followed,
/// opening does not block, and the read is bounded.
fn read_termination_log(path: &Path) -> io::Result<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(MAX_MESSAGE_BYTES)))?;
    let mut bytes = Vec::new();
    // The file may grow meanwhile.
    file.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn termination_messages_are_bounded_and_read_from_regular_files_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("message");
        // A sparse file far larger than the memory of most machines.
        File::create(&path).unwrap().set_len(1 << 40).unwrap();
        assert_eq!(read_termination_log(&path).unwrap().len(), 4096);
        std::fs::write(&path, "x".repeat(5000) + "the end").unwrap();
        assert!(read_termination_log(&path).unwrap().ends_with(b"xthe end"));
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let pipe = dir.path().join("pipe");
        let fifo = rustix::fs::FileType::Fifo;
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, fifo, Mode::RWXU, 0).unwrap();
        for irregular in [link.as_path(), pipe.as_path(), dir.path()] {
            assert!(read_termination_log(irregular).is_err(), "{}", irregular.display());
        }
    }
}
