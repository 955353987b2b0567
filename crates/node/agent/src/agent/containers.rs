//! [`ContainerAccess`]: operations on single containers, such as exec, attach, signals and logs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::StartFailure;
use pontoon_agent_state::pod_spec::{self, docker_settings, is_docker_container};
use pontoon_container::{
    AttachStdin, AttachedStreams, ContainerInfo, ContainerUsage, ExecSession, ExecSpec,
    SandboxRuntime, WindowSize,
};
use pontoon_model::task_id::container_id;
use pontoon_mounts::{NamedVolume, PodDirs, users};
use tokio::sync::oneshot;

use super::{Agent, sleeping_volumes};
use crate::access::AccessError;
use crate::aside::container::VerificationLayers;
use crate::images::NodeImages;
use crate::pod::worker::{PodHandle, PodSnapshot};
use crate::probe::health::ContainerHealth;
use crate::shared::{FindContainer, RunningContainer};

/// A container on this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ContainerKey {
    /// The uid of its pod.
    pub pod: String,
    /// Its name in the pod.
    pub container: String,
}

/// Access to the containers of all pods on the node. It starts and removes no pod.
#[derive(Clone)]
pub struct ContainerAccess(Agent);

impl Agent {
    #[must_use]
    pub fn containers(&self) -> ContainerAccess {
        ContainerAccess(self.clone())
    }

    /// See [`FindContainer`].
    pub(super) fn container_finder(&self) -> FindContainer {
        // The agent owns the workers that call this.
        let inner = Arc::downgrade(&self.inner);
        Box::new(move |wanted| {
            let snapshots = Self { inner: inner.upgrade()? }.pod_snapshots();
            snapshots.into_iter().find_map(|PodSnapshot { pod, sandbox, containers, .. }| {
                let uid = pod.metadata.uid.as_deref()?;
                let own_id = docker_settings(&pod).filter(|_| is_docker_container(&pod));
                let own_id = own_id.and_then(|settings| settings.id);
                let (_, found) = containers.into_iter().find(|(name, container)| {
                    let is_main =
                        || pod_spec::containers(&pod).iter().any(|main| main.name == *name);
                    let id = own_id.clone().filter(|_| is_main());
                    id.unwrap_or_else(|| container_id(uid, name, container.restarts)) == wanted
                })?;
                sandbox.zip(found.running_id)
            })
        })
    }

    /// Whether a pod with this name is on this node. If so, its removal will be reported.
    #[must_use]
    pub fn has_pod(&self, namespace: &str, name: &str) -> bool {
        let pods = self.lock();
        let mut present = pods.values().filter(|handle| !handle.is_finished());
        present.any(|handle| handle.id.namespace == namespace && handle.id.name == name)
    }

    pub(crate) fn runtime(&self) -> &SandboxRuntime {
        &self.inner.runtime
    }

    pub(crate) fn node_images(&self) -> &NodeImages {
        &self.inner.images
    }

    pub(crate) fn verification_layers(&self) -> &VerificationLayers {
        &self.inner.verification_layers
    }

    /// The directory with the writable layers of a pod's containers.
    pub(crate) fn writable_layers(&self, uid: &str) -> PathBuf {
        self.inner.runtime.state_dir(uid)
    }
}

impl ContainerAccess {
    /// See [`Agent::pods`].
    #[must_use]
    pub fn pods(&self) -> Vec<Pod> {
        self.0.pods()
    }

    /// See [`crate::LocalRuns::pods`].
    #[must_use]
    pub fn local_pods(&self) -> Vec<Pod> {
        self.0.local_runs().pods()
    }

    /// Whether a volume may be that of a service which sleeps.
    #[must_use]
    pub fn may_have_sleeping_user(&self, volume: &NamedVolume) -> bool {
        let assignments = self.0.inner.assigned.lock().borrow().clone();
        sleeping_volumes::may_include(&assignments, volume)
    }

    /// Whether the mounts of a pod's sandbox may use the files of its containers. That is also so
    /// until the agent has recovered the pods of an earlier daemon.
    #[must_use]
    pub fn may_have_mounts(&self, uid: &str) -> bool {
        let has_sandbox = |handle: &PodHandle| match handle.snapshot() {
            Some(snapshot) => snapshot.sandbox.is_some(),
            None => !handle.is_finished(),
        };
        !self.0.has_adopted() || self.0.lock().get(uid).is_some_and(has_sandbox)
    }

    /// The cause of a container's last failed start, if Docker has words for it.
    #[must_use]
    pub fn start_failure(&self, key: &ContainerKey) -> Option<StartFailure> {
        let snapshot = self.0.lock().get(&key.pod)?.snapshot()?;
        snapshot.containers.get(&key.container)?.start_failure.clone()
    }

    /// The result of a container's Docker health check; `None` if the container has no check.
    #[must_use]
    pub fn container_health(&self, key: &ContainerKey) -> Option<ContainerHealth> {
        let snapshot = self.0.lock().get(&key.pod)?.snapshot()?;
        snapshot.containers.get(&key.container)?.health.as_deref().cloned()
    }

    fn running_container(&self, key: &ContainerKey) -> Result<RunningContainer, AccessError> {
        let snapshot = self.0.lock().get(&key.pod).and_then(PodHandle::snapshot);
        let running = snapshot.and_then(|snapshot| {
            let id = snapshot.containers.get(&key.container)?.running_id.clone()?;
            Some((snapshot.sandbox?, id))
        });
        running.ok_or_else(|| AccessError::NotRunning {
            pod: key.pod.clone(),
            container: key.container.clone(),
        })
    }

    /// Whether a container is running.
    #[must_use]
    pub fn is_running(&self, key: &ContainerKey) -> bool {
        self.running_container(key).is_ok()
    }

    /// The sandbox's ID of a running container. It is different for each run.
    #[must_use]
    pub fn present_run(&self, key: &ContainerKey) -> Option<String> {
        self.running_container(key).ok().map(|(_, id)| id)
    }

    /// The state of a running container, with the id of its first process.
    ///
    /// # Errors
    /// If it does not run.
    pub async fn container_info(&self, key: &ContainerKey) -> Result<ContainerInfo, AccessError> {
        let (sandbox, id) = self.running_container(key)?;
        let info = sandbox.list().await?.into_iter().find(|info| info.id == id);
        info.ok_or_else(|| AccessError::NotRunning {
            pod: key.pod.clone(),
            container: key.container.clone(),
        })
    }

    /// Runs a command in a running container.
    ///
    /// # Errors
    /// If the container does not run, or the command cannot be executed.
    pub async fn exec_in(
        &self,
        key: &ContainerKey,
        spec: ExecSpec,
    ) -> Result<ExecSession, AccessError> {
        let (sandbox, id) = self.running_container(key)?;
        Ok(sandbox.exec(&id, spec).await?)
    }

    /// Attaches a client to a running container.
    ///
    /// # Errors
    /// If the container does not run, or has too many clients.
    pub async fn attach_to(
        &self,
        key: &ContainerKey,
        stdin: AttachStdin,
    ) -> Result<AttachedStreams, AccessError> {
        let (sandbox, id) = self.running_container(key)?;
        Ok(sandbox.attach(&id, stdin).await?)
    }

    /// Attaches a client to the container of `docker run` with this id as soon as it starts.
    /// `None` if too many clients wait already.
    #[must_use]
    pub fn attach_at_start(
        &self,
        id: &str,
        stdin: AttachStdin,
    ) -> Option<oneshot::Receiver<AttachedStreams>> {
        self.0.inner.waiting_clients.add(id, stdin)
    }

    /// Resizes the terminal of a running container.
    ///
    /// # Errors
    /// If it does not run, or has no terminal.
    pub async fn resize_terminal(
        &self,
        key: &ContainerKey,
        size: WindowSize,
    ) -> Result<(), AccessError> {
        let (sandbox, id) = self.running_container(key)?;
        Ok(sandbox.resize(&id, size).await?)
    }

    /// Sends a signal to the first process of a running container.
    ///
    /// # Errors
    /// If it does not run.
    pub async fn signal_container(
        &self,
        key: &ContainerKey,
        signal: i32,
    ) -> Result<(), AccessError> {
        let (sandbox, id) = self.running_container(key)?;
        Ok(sandbox.kill(&id, signal).await?)
    }

    /// Freezes or thaws the processes of a running container.
    ///
    /// # Errors
    /// If it does not run, or they do not stop in time.
    pub async fn set_frozen(&self, key: &ContainerKey, is_frozen: bool) -> Result<(), AccessError> {
        let (_, id) = self.running_container(key)?;
        let (runtime, pod) = (self.0.inner.runtime.clone(), key.pod.clone());
        let change = move || match is_frozen {
            true => runtime.freeze(&pod, &id),
            false => runtime.thaw(&pod, &id),
        };
        Ok(pontoon_blocking::spawn(change).await.map_err(AccessError::task)??)
    }

    /// Whether the processes of a container are frozen.
    #[must_use]
    pub fn is_frozen(&self, key: &ContainerKey) -> bool {
        let running = self.running_container(key);
        running.is_ok_and(|(_, id)| self.0.inner.runtime.is_frozen(&key.pod, &id))
    }

    /// The ids of a running container's processes on this machine.
    ///
    /// # Errors
    /// If it does not run.
    pub fn processes(&self, key: &ContainerKey) -> Result<Vec<u32>, AccessError> {
        let (_, id) = self.running_container(key)?;
        Ok(self.0.inner.runtime.processes(&key.pod, &id)?)
    }

    /// The resource usage of a running container.
    ///
    /// # Errors
    /// If it does not run.
    pub fn container_usage(&self, key: &ContainerKey) -> Result<ContainerUsage, AccessError> {
        let (_, id) = self.running_container(key)?;
        Ok(self.0.inner.runtime.usage(&key.pod, &id)?)
    }

    /// The log of the run of a container after this number of restarts.
    #[must_use]
    pub fn log_of_run(&self, key: &ContainerKey, restarts: u32) -> PathBuf {
        let config = self.0.config();
        PodDirs::new(&config.data_dir, &config.run_dir, &key.pod).log(&key.container, restarts)
    }

    /// The uids of the pods on this node that use the directory of a named volume.
    ///
    /// # Errors
    /// If the pods' volumes cannot be read.
    pub fn volume_users(&self, directory: &Path) -> io::Result<Vec<String>> {
        users(&self.0.config().run_dir, directory)
    }
}
