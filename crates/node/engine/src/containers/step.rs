//! The container in which a build runs one command. It is confined like any other container, but has
//! no mirror, which would show the command and its secrets to the cluster's users.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::{Agent, ContainerDirectory};
use pontoon_agent_network::BuildNetwork;
use pontoon_container::{AttachStdin, AttachedStreams};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::id;
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::TaskMount;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;

use super::connections::is_default;
use super::found::FoundContainer;
use super::record::{ContainerRecord, DockerRun};
use super::remove::{forget, remove};
use super::request::ContainerRequest;
use super::start::start;
use super::table::DockerContainer;
use crate::engine::Engine;
use crate::host::MemberState;

/// The name of the image of all steps, which tells them from other containers.
const IMAGE: &str = "pontoon.local/build-step";
/// How long a new daemon waits for the end of a step that the last one has left.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

impl ContainerRecord {
    /// Whether a build runs a command in this container.
    #[must_use]
    pub fn is_build_step(&self) -> bool {
        self.image == IMAGE
    }
}

pub(crate) fn is_step_pod(pod: &Pod) -> bool {
    let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    container.is_some_and(|container| container.image.as_deref() == Some(IMAGE))
}

/// A step's container. Dropping this kills and removes it.
pub struct StepContainer {
    engine: Engine,
    container: Arc<DockerContainer>,
    /// Held from the exit on, so that no client removes the files.
    files: Option<OwnedMutexGuard<()>>,
    /// What the command uses. It is dropped when the command has ended or was killed.
    borrowed: Option<Box<dyn Send + Sync>>,
    network_problem: Option<String>,
}

/// How a step has ended.
pub struct StepExit {
    pub code: i64,
    pub is_out_of_memory: bool,
}

impl StepContainer {
    /// Creates a container on these layers. `config` and `host` are in the form of Docker's API.
    pub async fn create(
        engine: &Engine,
        layers: Vec<PathBuf>,
        (mut config, mut host): (Value, Value),
        mounts: Vec<TaskMount>,
        borrowed: Box<dyn Send + Sync>,
    ) -> DockerResult<Self> {
        // The steps of an earlier daemon are removed before this returns.
        let agent = engine.agent().await?;

        let mut network_problem = None;
        let mode = host["NetworkMode"].as_str().unwrap_or_default();
        if is_default(mode, &engine.node_name()) {
            let has_pod_network = engine.cluster.membership().state == MemberState::Running;
            match agent.build_network().await {
                BuildNetwork::Pods if has_pod_network => {
                    host["NetworkMode"] = json!(builtin::GATEWAY.name);
                }
                BuildNetwork::Blocked(problem) => network_problem = Some(problem),
                BuildNetwork::Pods | BuildNetwork::Bridge => {}
            }
        }

        let id = id::random();
        config["Image"] = json!(IMAGE);
        host["LogConfig"] = json!({"Type": "none"});
        // Neither its record nor its layer is synced then.
        host["AutoRemove"] = json!(true);
        let record = ContainerRecord {
            name: format!("build-{}", &id[..12]),
            created: Timestamp::now(),
            image: IMAGE.to_owned(),
            image_id: String::new(),
            request: Arc::new(ContainerRequest { config, host, ..ContainerRequest::default() }),
            mounts,
            run: DockerRun::default(),
            is_removed: false,
            is_restarting: false,
        };

        // In a task, which drops the container if the build is cancelled meanwhile.
        let engine = engine.clone();
        let creating = async move {
            let prepare = |directory: &ContainerDirectory| directory.set_layers(IMAGE, layers);
            let container = engine.containers.add(id, record, prepare).await?;
            Ok(Self { engine, container, files: None, borrowed: Some(borrowed), network_problem })
        };
        tokio::spawn(creating.boxed()).await.map_err(DockerError::internal)?
    }

    /// Why the command cannot reach the outside, if the host's firewall is known to block it.
    #[must_use]
    pub fn network_problem(&self) -> Option<&str> {
        self.network_problem.as_deref()
    }

    /// The directory with the files that the command has changed.
    #[must_use]
    pub fn changes(&self) -> PathBuf {
        self.container.directory.layer().join("upper")
    }

    /// See [`ContainerDirectory::set_secret_variables`].
    pub fn set_secret_variables(&self, files: &[(String, PathBuf)]) -> io::Result<()> {
        self.container.directory.set_secret_variables(files)
    }

    /// Starts the command, and returns all of its output.
    pub async fn start(&self) -> DockerResult<AttachedStreams> {
        let lost = || DockerError::internal("cannot attach to the command");
        let streams =
            self.engine.access().await?.attach_at_start(&self.container.id, AttachStdin::No);
        let streams = streams.ok_or_else(lost)?;

        // In a task, because a start that is cut off would leave its pod.
        let (engine, container) = (self.engine.clone(), Arc::clone(&self.container));
        let starting = async move { start(&engine, &container).await };
        tokio::spawn(starting.boxed()).await.map_err(DockerError::internal)??;

        let streams = tokio::time::timeout(KILL_TIMEOUT, streams).await;
        streams.ok().and_then(Result::ok).ok_or_else(lost)
    }

    /// Waits for the end of the command.
    pub async fn exit(&mut self) -> DockerResult<StepExit> {
        let mut records = self.container.subscribe();
        drop(records.wait_for(|record| record.is_removed || !record.run.is_active()).await);

        self.borrowed = None;
        self.files = Some(Arc::clone(&self.container.actions).lock_owned().await);
        let record = self.container.record();
        if record.is_removed {
            return Err(DockerError::conflict(format!(
                "its container {} was removed",
                record.name
            )));
        }
        // A command can handle the signal of `docker stop`, and exit with 0 before its work is done.
        if record.run.stopped_by_user {
            return Err(DockerError::conflict(format!(
                "its container {} was stopped",
                record.name
            )));
        }
        Ok(StepExit { code: record.run.exit_code, is_out_of_memory: record.run.oom_killed })
    }
}

impl Drop for StepContainer {
    fn drop(&mut self) {
        self.files = None;
        let (engine, borrowed) = (self.engine.clone(), self.borrowed.take());
        let found = FoundContainer::Own(Arc::clone(&self.container));
        let removing = async move {
            if let Err(error) = remove(&engine, &found, true, false).await {
                tracing::warn!(container = found.id(), %error, "cannot remove the container of a build");
            }
            drop(borrowed);
        };
        // Without a runtime, the daemon is exiting. The next one removes the container.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(removing.boxed());
        }
    }
}

/// Kills and removes the steps that an earlier daemon has left.
pub(super) async fn remove_abandoned(engine: &Engine, agent: &Agent) {
    let mut steps = engine.containers.all();
    steps.retain(|container| container.read(ContainerRecord::is_build_step));

    kill(agent, steps.iter().filter_map(|step| step.directory.pod()).collect()).await;
    steps.iter().for_each(|step| forget(engine, step, false));
}

/// Kills the running steps, which nothing would limit once the daemon has stopped.
pub async fn kill_build_steps(agent: &Agent) {
    let pods = agent.local_runs().pods().into_iter().filter(is_step_pod);
    kill(agent, pods.filter_map(|pod| pod.metadata.name.clone()).collect()).await;
}

async fn kill(agent: &Agent, pods: Vec<String>) {
    let runs = agent.local_runs();
    for pod in &pods {
        runs.delete(pod, Duration::ZERO);
    }
    let removals = futures::future::join_all(pods.iter().map(|pod| runs.removed(pod)));
    // Their files are removed anyway. If that fails, the next daemon tries again.
    drop(tokio::time::timeout(KILL_TIMEOUT, removals).await);
}
