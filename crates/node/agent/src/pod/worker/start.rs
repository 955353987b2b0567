//! Creates and starts a container.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::EventCause;
use pontoon_agent_state::pod_spec::{containers, docker_settings};
use pontoon_backoff::Schedule;
use pontoon_container::{ContainerError, MountKind, Refusal};
use pontoon_model::one_off::{LEASE, REASON_AWAITS_CLIENT};
use pontoon_model::task_runs::{REASON_NOT_STARTED, REASON_REJECTED};
use pontoon_mounts::fill::{fill, find_new};
use pontoon_mounts::host_mounts::check_propagation;
use pontoon_mounts::{VolumeError, bind_sub_paths};
use thiserror::Error;
use tracing::debug;

use super::attach_first::start_program;
use super::container_spec::{PreparedContainer, SpecBuilder};
use super::devices::{MissingDevice, with_devices};
use super::member::REASON_AWAITS_COPY;
use super::run_files::kept;
use super::{PodEventType, PodWorker};
use crate::container::ConfigError;
use crate::pod::record::container_id;
use crate::pod::restart::{RestartPolicy, restart_policy};
use crate::pod::state::{ContainerExit, ContainerRun, ImageState, SandboxState, Wait, after};
use crate::runtime::SandboxHandle;
use crate::shared::WorkerContext;
use crate::start_failure;

/// First and longest back-off after a container could not be created.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(60));
/// How often a server without data checks whether it is still a member of a pair.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
/// The exit code of a container that could not be started, as in Kubernetes.
const START_ERROR: i32 = 128;

/// Why a container could not be started.
#[derive(Debug, Error)]
enum ContainerStartError {
    #[error("{0}")]
    Config(#[from] ConfigError),
    #[error("{0}")]
    Create(ContainerError),
    /// A file of the pod on the node, or a mount, failed.
    #[error("{0}")]
    Files(#[from] io::Error),
    #[error("failed to prepare subPath for a volumeMount: {0}")]
    SubPath(io::Error),
    /// The disk of a `hostPath` volume does not respond.
    #[error("{0}")]
    Volume(#[from] VolumeError),
    #[error("{0}")]
    Device(#[from] MissingDevice),
    /// The container was created, but its program cannot be executed.
    #[error("{0}")]
    Program(ContainerError),
    #[error("the database server waits for a copy of its primary's data")]
    AwaitsCopy,
}

impl ContainerStartError {
    /// The reason in the container's status.
    fn reason(&self) -> &'static str {
        match self {
            Self::Config(_) | Self::SubPath(_) => "CreateContainerConfigError",
            Self::Create(_) | Self::Files(_) | Self::Volume(_) | Self::Device(_) => {
                "CreateContainerError"
            }
            Self::Program(_) => REASON_NOT_STARTED,
            Self::AwaitsCopy => REASON_AWAITS_COPY,
        }
    }

    /// Whether the next attempt would fail, too, unless the user changes something.
    fn is_final(&self) -> bool {
        match self {
            Self::Config(error) => error.is_final(),
            Self::Device(MissingDevice::Cdi { is_final, .. }) => *is_final,
            Self::Create(ContainerError::Refused(refusal)) => {
                matches!(refusal, Refusal::InvalidSpec(_) | Refusal::NoSuchUser(_))
            }
            _ => false,
        }
    }
}

impl PodWorker {
    /// Starts the next run of a container. After a failure, the next attempt is delayed.
    pub(super) async fn start(&mut self, name: &str) {
        // The start of another container has found that the sandbox cannot be used.
        if self.state.sandbox != SandboxState::Ready {
            return;
        }
        if self.shared.waiting_clients.is_awaited_by(&self.pod) {
            let (reason, retry_at) =
                (REASON_AWAITS_CLIENT.to_owned(), after(self.shared.now(), LEASE));
            let wait = Wait { reason, message: None, retry_at: Some(retry_at) };
            self.state.container_mut(name).run = ContainerRun::Waiting(wait);
            return;
        }
        if self.needs_new_sandbox(name) {
            // The next plan starts the container there.
            return self.renew_sandbox().await;
        }
        self.remove_last_run(name).await;
        self.begin_run(name);
        let created = self.create(name).await;
        if let Err(error) = self.networks.wait_until_attached().await {
            return self.sandbox_failed(error.into()).await;
        }
        self.state.sandbox_failures = 0;
        let started = match created {
            Ok((sandbox, id)) => {
                let started = start_program(&self.shared, &self.pod, &*sandbox, &id).await;
                started.map_err(ContainerStartError::Program)
            }
            Err(error) => Err(error),
        };
        match started {
            Ok(info) => {
                let started_at = info.started_at.and_then(|at| Timestamp::try_from(at).ok());
                let started_at = started_at.unwrap_or_else(|| self.shared.now());
                let id = self.full_container_id(name, self.state.container(name).restarts);
                self.state.container_mut(name).set_running(id, started_at);
                let message = format!("Started container {name}");
                self.recorder.normal(&self.pod, Some(name), "Started", message);
                self.run_post_start(name);
            }
            Err(error @ ContainerStartError::AwaitsCopy) => {
                self.state.container_mut(name).run = ContainerRun::Waiting(Wait {
                    reason: error.reason().to_owned(),
                    message: Some(error.to_string()),
                    retry_at: Some(after(self.shared.now(), COPY_INTERVAL)),
                });
            }
            Err(error) => self.start_failed(name, &error),
        }
    }

    /// Ends the pauses after containers could not be created.
    pub(super) fn retry_starts(&mut self) {
        for container_state in self.state.containers.values_mut() {
            if let ContainerRun::Waiting(wait) = &mut container_state.run {
                wait.retry_at = None;
            }
        }
    }

    /// Counts the next run of a container.
    fn begin_run(&mut self, name: &str) {
        let (now, policy) = (self.shared.now(), restart_policy(&self.pod, name));
        let container_state = self.state.container_mut(name);
        let is_restart = container_state.exit().is_some();
        if let Some(RestartPolicy::Docker(restart)) = policy.filter(|_| is_restart) {
            restart.restarted(container_state, now);
        }
        container_state.next_run();
    }

    /// Ends a run of the pod's container that cannot begin, as Docker's pods have no sandbox
    /// without their volumes. Returns when the next one does.
    pub(super) fn reject_run(&mut self, message: String) -> Option<Timestamp> {
        let name = containers(&self.pod).first()?.name.clone();
        self.begin_run(&name);
        self.state.container_mut(&name).start_failure = None;
        self.record_failed_start(&name, REASON_REJECTED, message);
        restart_policy(&self.pod, &name)?.restart_at(&self.state.container(&name))
    }

    /// Creates a container without starting its program. Returns it with its sandbox.
    async fn create(
        &mut self,
        name: &str,
    ) -> Result<(Arc<dyn SandboxHandle>, String), ContainerStartError> {
        let Some(sandbox) = self.sandbox.clone() else {
            return Err(io::Error::other("the pod has no sandbox").into());
        };
        self.check_disks(Some(sandbox.pid())).await?;
        self.apply_uploads(name, sandbox.pid()).await?;
        self.prepare_kept_files(name).await?;
        self.files.prepare(&self.pod, name, self.state.container(name).restarts)?;
        if docker_settings(&self.pod).is_some() {
            // It can be another one in each run.
            self.etc_files().write_names()?;
        }
        let sandbox_pid = sandbox.pid();
        let PreparedContainer { mut spec, mut sub_paths, must_not_be_root, filled_volumes } =
            self.prepare_run(name, sandbox_pid).await?;
        spec = with_devices(&self.shared, &self.recorder, &self.pod, name, spec).await?;
        let copies = self.build_copies(name, sandbox_pid, &mut sub_paths).await?;
        bind_sub_paths(sandbox.pid(), sub_paths).await.map_err(ContainerStartError::SubPath)?;
        for mount in &spec.mounts {
            if let (Some(propagation), MountKind::Bind { source }) =
                (spec.propagation.get(&mount.target), &mount.kind)
            {
                check_propagation(source, *propagation)?;
            }
        }
        // After that check, because these files propagate from the sandbox and not from the host.
        let kubelet_files = self.shared.kubelet_files.clone();
        if let Err(error) = kubelet_files.provide(&self.pod, sandbox_pid, &mut spec).await {
            let message = format!("Cannot provide all logs or volumes of other pods: {error}");
            self.recorder.warn(&self.pod, Some(name), "FailedMount", message);
        }
        let new_volumes = find_new(filled_volumes).await?;
        spec.join_pid_namespace_at = process_owner(&self.shared, &self.pod, name).await?;
        let id = spec.id.clone();
        let created = sandbox.create(spec).await.map_err(ContainerStartError::Create)?;
        if must_not_be_root && created.uid == 0 {
            sandbox.delete(&id).await.map_err(ContainerStartError::Create)?;
            return Err(ConfigError::RunsAsRoot.into());
        }
        let shared_files = self.share_project_files(name, sandbox.pid(), created.uid).await;
        let shared_copies = copies.give_to(created.pid, sandbox.rootfs_path(&id)).await;
        if let Err(error) = shared_files.and(shared_copies) {
            sandbox.delete(&id).await.map_err(ContainerStartError::Create)?;
            return Err(error.into());
        }
        if let Err(error) = fill(new_volumes, sandbox.rootfs_path(&id)).await {
            sandbox.delete(&id).await.map_err(ContainerStartError::Create)?;
            let text = format!("cannot copy the image's files to a new volume: {error}");
            return Err(io::Error::other(text).into());
        }
        if let Err(error) = self.link_moved_files(name, sandbox.rootfs_path(&id)).await {
            sandbox.delete(&id).await.map_err(ContainerStartError::Create)?;
            return Err(error.into());
        }
        let message = format!("Created container: {name}");
        self.recorder.normal(&self.pod, Some(name), "Created", message);
        Ok((sandbox, id))
    }

    /// Builds the spec of the container's next run.
    async fn prepare_run(
        &self,
        name: &str,
        sandbox_pid: u32,
    ) -> Result<PreparedContainer, ContainerStartError> {
        let Self { id, shared, pod, state, files, volumes, .. } = self;
        let builder = SpecBuilder { id, shared, pod, state, files, volumes, sandbox_pid };
        let mut prepared = builder.prepare_container(name)?;
        if prepared.spec.docker.is_none() {
            return Ok(prepared);
        }

        let volume = self.member_volume(name);
        let is_member = volume.is_some();
        if let Some(volume) = volume
            && !self.provide_data(&prepared, volume).await?
        {
            return Err(ContainerStartError::AwaitsCopy);
        }
        builder.use_docker_root(name, &mut prepared.spec)?;
        builder.wrap_postgres(name, &mut prepared.spec, is_member)?;
        Ok(prepared)
    }

    /// Deletes the container of the previous run, which was kept for its files and exit status.
    async fn remove_last_run(&self, name: &str) {
        let container_state = self.state.container(name);
        if let (ContainerRun::Exited(_), Some(sandbox)) = (&container_state.run, &self.sandbox)
            && let Err(error) = sandbox.delete(&container_id(name, container_state.restarts)).await
        {
            debug!(%error, "cannot delete a container's previous run");
        }
    }

    fn start_failed(&mut self, name: &str, error: &ContainerStartError) {
        let message = error.to_string();
        let failure = match error {
            ContainerStartError::Create(error) | ContainerStartError::Program(error) => {
                start_failure::of_runtime(error)
            }
            _ => None,
        };
        self.state.container_mut(name).start_failure.clone_from(&failure);
        let cause = failure.map(EventCause::StartFailed);
        let (kind, text) = ((PodEventType::Warning, "Failed"), format!("Error: {message}"));
        self.recorder.record(&self.pod, Some(name), kind, text, cause);

        let now = self.shared.now();
        if let ContainerStartError::Program(_) = error {
            return self.record_failed_start(name, error.reason(), message);
        }
        if error.is_final() && docker_settings(&self.pod).is_some() {
            return self.record_failed_start(name, REASON_REJECTED, message);
        }
        let container_state = self.state.container_mut(name);
        if matches!(error, ContainerStartError::Create(_)) {
            // The image's layers may have been removed meanwhile: ensure that the image is present.
            container_state.image = ImageState::Unknown;
        }
        let pause = BACKOFF.delay(container_state.start_failures);
        container_state.start_failures = container_state.start_failures.saturating_add(1);
        container_state.run = ContainerRun::Waiting(Wait {
            reason: error.reason().to_owned(),
            message: Some(message),
            retry_at: Some(after(now, pause)),
        });
    }

    /// Records a failed start as an exit, so that the restart policy and its delay apply.
    fn record_failed_start(&mut self, name: &str, reason: &str, message: String) {
        let exit = ContainerExit {
            container_id: self.full_container_id(name, self.state.container(name).restarts),
            code: START_ERROR,
            signal: None,
            reason: reason.to_owned(),
            message: Some(message),
            started_at: None,
            finished_at: self.shared.now(),
        };
        self.record_exit(name, exit);
    }
}

/// The first process of the container that `docker run --pid container:` has named.
async fn process_owner(
    shared: &WorkerContext,
    pod: &Pod,
    name: &str,
) -> Result<Option<u32>, ConfigError> {
    let settings = kept(shared, pod, name).and_then(|_| docker_settings(pod));
    let owner = settings.map(|settings| settings.run.processes_of).unwrap_or_default();
    if owner.is_empty() {
        return Ok(None);
    }

    let not_running = || {
        ConfigError::Docker(format!(
            "failed to join PID namespace: container {owner} is not running"
        ))
    };
    let (sandbox, id) = (shared.find_container)(&owner).ok_or_else(not_running)?;
    let mut containers = sandbox.list().await.unwrap_or_default().into_iter();
    let pid = containers.find(|info| info.id == id).and_then(|info| info.pid);
    pid.map(Some).ok_or_else(not_running)
}
