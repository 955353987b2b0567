//! Access to running pods: logs, exec, attach and their ports.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use k8s_openapi::api::core::v1::ContainerStatus;
use pontoon_agent_state::pod_spec::find_container;
use pontoon_container::{AttachStdin, AttachedStreams, ContainerInfo, ExecSession, ExecSpec};
use pontoon_logs::{LogOptions, read_log};
use pontoon_mounts::PodDirs;
use thiserror::Error;

use crate::agent::Agent;
use crate::files::copy::UserFiles;
use crate::kept;
use crate::pod::record::PodRecord;
use crate::pod::worker::{ContainerSnapshot, PodSnapshot};
use crate::runtime::SandboxHandle;

/// Why a pod's logs cannot be read, or a command cannot run in it.
#[derive(Debug, Error)]
pub enum AccessError {
    /// No such pod on this node.
    #[error("pod {namespace}/{name} is not on this node")]
    NoPod { namespace: String, name: String },
    /// The pod has no such container.
    #[error("container {container} is not valid for pod {pod}")]
    NoContainer { pod: String, container: String },
    /// The container has not run yet.
    #[error("container \"{container}\" in pod \"{pod}\" is waiting to start: {reason}")]
    NotStarted { pod: String, container: String, reason: String },
    /// The container has not been restarted, so it has no previous log.
    #[error("previous terminated container \"{container}\" in pod \"{pod}\" not found")]
    NoPrevious { pod: String, container: String },
    /// The container is not running.
    #[error("container {container} of pod {pod} is not running")]
    NotRunning { pod: String, container: String },
    /// The pod has no sandbox yet, or not any more.
    #[error("pod {0} is not running")]
    PodNotRunning(String),
    /// The container runtime failed.
    #[error("{0}")]
    Runtime(#[from] pontoon_container::ContainerError),
    /// The agent's own task failed.
    #[error("internal error in Pontoon, please report it: {0}")]
    Fault(String),
}

impl AccessError {
    pub(crate) fn task(error: tokio::task::JoinError) -> Self {
        Self::Fault(error.to_string())
    }
}

/// Why the image layers in use cannot be listed.
#[derive(Debug, Error)]
pub enum InUseError {
    /// The agent is not running, or has not recovered the pods of an earlier daemon yet.
    #[error("this node is still recovering its pods; try again in a moment")]
    Recovering,
    /// A pod record cannot be read.
    #[error("cannot read the pod records: {0}")]
    Records(#[from] io::Error),
}

/// The unpacked image layers that the pod records below `data_dir` name, and those of the
/// containers of `docker run`. A record is written before its containers start, so this also works
/// while the agent is not running.
///
/// # Errors
/// When a record cannot be read.
pub fn recorded_layers(data_dir: &Path) -> Result<HashSet<PathBuf>, InUseError> {
    let mut layers = PodRecord::layers(data_dir)?;
    layers.extend(kept::layers(data_dir)?);
    Ok(layers)
}

/// A command to run in a container.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExecOptions {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Attach stdin.
    pub stdin: bool,
    /// Allocate a terminal.
    pub tty: bool,
}

/// A client that is attached to a container.
pub(crate) struct AttachedClient {
    pub streams: AttachedStreams,
    /// Whether it is detached when it closes its stdin. With `stdinOnce` the container's stdin is
    /// closed instead.
    pub ends_with_stdin: bool,
}

impl Agent {
    fn find_pod(&self, namespace: &str, pod: &str) -> Result<PodSnapshot, AccessError> {
        self.pod_snapshot(namespace, pod).ok_or_else(|| AccessError::NoPod {
            namespace: namespace.to_owned(),
            name: pod.to_owned(),
        })
    }

    /// The snapshot of a pod that must have this container.
    fn find_pod_with(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
    ) -> Result<PodSnapshot, AccessError> {
        let snapshot = self.find_pod(namespace, pod)?;
        let has_container = find_container(&snapshot.pod, container).is_some();
        has_container.then_some(snapshot).ok_or_else(|| AccessError::NoContainer {
            pod: pod.to_owned(),
            container: container.to_owned(),
        })
    }

    /// The selected part of a container's log, as the container wrote it. Dropping the stream stops
    /// reading.
    pub fn logs(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
        options: LogOptions,
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + use<>, AccessError> {
        let snapshot = self.find_pod_with(namespace, pod, container)?;
        let ContainerSnapshot { restarts, running_id, .. } =
            snapshot.containers.get(container).cloned().unwrap_or_default();
        let uid = snapshot.pod.metadata.uid.clone().unwrap_or_default();
        let config = self.config();
        let dirs = PodDirs::new(&config.data_dir, &config.run_dir, &uid);
        // Each run has its own log, numbered by the restarts before it.
        let kept = kept::ContainerDirectory::of_pod(&config.data_dir, &snapshot.pod);
        let has_one_log = kept.is_some();
        let newest_log =
            kept.map_or_else(|| dirs.log(container, restarts), |directory| directory.log());
        let (pod, container) = (pod.to_owned(), container.to_owned());
        let path = match status_of(&snapshot, &container).and_then(previous_run) {
            None if options.previous => return Err(AccessError::NoPrevious { pod, container }),
            // All runs of a container of `docker run` write to the same file.
            _ if has_one_log => newest_log,
            // During its restart a container has no log yet: use that of the previous run.
            Some(run) if run < restarts && (options.previous || !newest_log.exists()) => {
                dirs.log(&container, run)
            }
            _ => newest_log,
        };
        if !path.exists() && running_id.is_none() {
            let reason = waiting_reason(&snapshot, &container);
            return Err(AccessError::NotStarted { pod, container, reason });
        }
        let (agent, namespace) = (self.clone(), namespace.to_owned());
        let reads_previous_run = options.previous;
        // Whether more output can follow.
        let is_running = move || {
            let snapshot = agent.pod_snapshot(&namespace, &pod);
            let current =
                snapshot.as_ref().and_then(|snapshot| snapshot.containers.get(&container));
            let is_same_run = |current: &ContainerSnapshot| current.restarts == restarts;
            !reads_previous_run && current.is_some_and(|c| is_same_run(c) && c.running_id.is_some())
        };
        Ok(read_log(path, options, is_running))
    }

    /// Runs a command in a running container.
    pub async fn exec(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
        options: ExecOptions,
    ) -> Result<ExecSession, AccessError> {
        let snapshot = self.find_pod_with(namespace, pod, container)?;
        let (sandbox, id) = running(&snapshot, pod, container)?;
        let ExecOptions { command: argv, stdin, tty } = options;
        let spec = ExecSpec { argv, stdin, tty, ..ExecSpec::default() };
        Ok(sandbox.exec(&id, spec).await?)
    }

    /// Opens the files of a running container for `pontoon cp`.
    pub(crate) async fn user_files(
        &self,
        [namespace, pod, container]: [&str; 3],
    ) -> Result<UserFiles, AccessError> {
        let snapshot = self.find_pod_with(namespace, pod, container)?;
        let (sandbox, id) = running(&snapshot, pod, container)?;
        let process = |all: Vec<ContainerInfo>| {
            all.into_iter().find(|info| info.id == id).and_then(|info| Some((info.pid?, info.uid)))
        };

        let before = process(sandbox.list().await?);
        let files = before.and_then(|(pid, uid)| UserFiles::open(pid, uid).ok());
        // The process may have exited before, and another process may have its PID.
        let is_same = process(sandbox.list().await?) == before;
        files.filter(|_| is_same).ok_or_else(|| AccessError::NotRunning {
            pod: pod.to_owned(),
            container: container.to_owned(),
        })
    }

    /// Attaches a client to a running container. If it asks for `stdin`, that is connected if the
    /// container has one.
    pub(crate) async fn attach(
        &self,
        [namespace, pod, container]: [&str; 3],
        stdin: bool,
    ) -> Result<AttachedClient, AccessError> {
        let snapshot = self.find_pod_with(namespace, pod, container)?;
        let (sandbox, id) = running(&snapshot, pod, container)?;
        let closes_stdin = find_container(&snapshot.pod, container)
            .is_some_and(|c| c.stdin_once == Some(true) && c.tty != Some(true));
        let stdin = match (stdin, closes_stdin) {
            (false, _) => AttachStdin::No,
            (true, false) => AttachStdin::Shared,
            (true, true) => AttachStdin::Once,
        };
        let streams = sandbox.attach(&id, stdin).await?;
        let ends_with_stdin = stdin == AttachStdin::Shared && streams.stdin.is_some();
        Ok(AttachedClient { streams, ends_with_stdin })
    }

    /// The sandbox of a running pod.
    pub(crate) fn sandbox(
        &self,
        namespace: &str,
        pod: &str,
    ) -> Result<Arc<dyn SandboxHandle>, AccessError> {
        let sandbox = self.find_pod(namespace, pod)?.sandbox;
        sandbox.ok_or_else(|| AccessError::PodNotRunning(pod.to_owned()))
    }

    /// The unpacked image layers that this node's containers use or are about to use. Garbage
    /// collection must keep them.
    ///
    /// # Errors
    /// While some pods have not been recovered, or when a record cannot be read.
    pub fn layers_in_use(&self) -> Result<HashSet<PathBuf>, InUseError> {
        self.layers_with(recorded_layers)
    }

    /// The same without parsing every pod's record. It may lack the layers of a pod that is just
    /// starting, so it must not decide what is deleted.
    pub(crate) fn layers_of_known_containers(&self) -> Result<HashSet<PathBuf>, InUseError> {
        self.layers_with(|data_dir| Ok(kept::layers(data_dir)?))
    }

    /// The layers of pods and verification containers, and those that `read_disk` finds.
    fn layers_with(
        &self,
        read_disk: fn(&Path) -> Result<HashSet<PathBuf>, InUseError>,
    ) -> Result<HashSet<PathBuf>, InUseError> {
        if !self.has_adopted() {
            return Err(InUseError::Recovering);
        }
        let mut layers = read_disk(&self.config().data_dir)?;
        layers.extend(self.pod_snapshots().into_iter().flat_map(|snapshot| snapshot.layers));
        layers.extend(self.verification_layers().in_use());
        Ok(layers)
    }
}

/// The sandbox of a running container, and its id there.
fn running(
    snapshot: &PodSnapshot,
    pod: &str,
    container: &str,
) -> Result<(Arc<dyn SandboxHandle>, String), AccessError> {
    let running_id = snapshot.containers.get(container).and_then(|c| c.running_id.clone());
    let running = snapshot.sandbox.clone().zip(running_id);
    running.ok_or_else(|| AccessError::NotRunning {
        pod: pod.to_owned(),
        container: container.to_owned(),
    })
}

fn status_of<'s>(snapshot: &'s PodSnapshot, container: &str) -> Option<&'s ContainerStatus> {
    let status = &snapshot.status;
    let lists = [
        &status.init_container_statuses,
        &status.container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists.into_iter().flatten().flatten().find(|status| status.name == container)
}

/// The number of the run that `lastState` describes. During a back-off, that is the newest run.
fn previous_run(status: &ContainerStatus) -> Option<u32> {
    let id = status.last_state.as_ref()?.terminated.as_ref()?.container_id.as_ref()?;
    id.rsplit_once('.')?.1.parse().ok()
}

/// Why a container that has not run yet is waiting, from its status.
fn waiting_reason(snapshot: &PodSnapshot, container: &str) -> String {
    let found = status_of(snapshot, container);
    let waiting = found.and_then(|status| status.state.as_ref()?.waiting.as_ref()?.reason.clone());
    waiting.unwrap_or_else(|| "ContainerCreating".to_owned())
}
