//! The step from one task of a Docker service to the next. Both are runs of a container in the same
//! pod, but as in Swarm the next one inherits only named volumes: it gets a new sandbox, with new
//! namespaces and tmpfs mounts, and new anonymous volumes. A Compose container
//! [keeps its files](crate::pod::kept_files) and its anonymous volumes instead.

use std::io;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{
    all_containers, containers, docker_settings, find_container, is_task,
};
use tracing::warn;

use super::PodWorker;
use crate::ended_tasks::history_length;
use crate::pod::compose;
use crate::pod::kept_files::{BaseImage, KeptFiles, keeps_files};
use crate::pod::record::parse_container_id;
use crate::pod::state::{PodState, TrackedContainer};

impl PodWorker {
    /// Whether the container must not start before [`Self::renew_sandbox`]. The sandbox stays while
    /// `kubectl debug` uses it. It also stays if no manager has responded since the daemon started,
    /// because no other one could be set up, and for a member of a pair, whose gate and helper
    /// container are in it.
    pub(super) fn needs_new_sandbox(&self, name: &str) -> bool {
        containers(&self.pod).iter().any(|container| container.name == name)
            && ended_task(&self.pod, &self.state).is_some_and(|task| !task.lost)
            && !self.state.containers.values().any(TrackedContainer::is_running)
            && self.member_volume(name).is_none()
            && self.shared.assignments.borrow().complete
    }

    /// Replaces the sandbox of the last task. The pod keeps its addresses.
    pub(super) async fn renew_sandbox(&mut self) {
        // Otherwise, only the sandbox may know the exit.
        self.save_record();
        self.drop_sandbox().await;
        self.state.sandbox_lost(self.shared.now());
        self.prepare_sandbox().await;
    }

    /// Moves the anonymous volumes of the last task out of the way of a new sandbox.
    pub(super) async fn set_volumes_aside(&self) -> io::Result<()> {
        if is_task(&self.pod) {
            self.volumes.begin_history(&self.resolve_volumes(&self.pod))?;
        }

        let Some(task) = ended_task(&self.pod, &self.state) else { return Ok(()) };
        if containers(&self.pod).iter().any(|container| keeps_files(&self.pod, &container.name)) {
            return Ok(());
        }
        let history = history_length(&self.pod, &self.shared.assignments.borrow());
        self.volumes.set_aside(self.resolve_volumes(&self.pod), task.restarts, history).await
    }

    /// Prepares the files that a container's next run begins with.
    pub(super) async fn prepare_kept_files(&self, name: &str) -> io::Result<()> {
        self.empty_tmpfs(name).await?;
        let kept = KeptFiles::new(&self.dirs, name);
        match self.base_image(name) {
            Some(base) => pontoon_blocking::spawn(move || kept.prepare(&base)).await?,
            None if kept.path().exists() => pontoon_blocking::spawn(move || kept.remove()).await?,
            None => Ok(()),
        }
    }

    /// Empties the tmpfs mounts of a Compose container that restarts, as Docker does. They belong
    /// to the sandbox, which stays if the pod has a sidecar.
    async fn empty_tmpfs(&self, name: &str) -> io::Result<()> {
        let is_restart = self.state.container(name).restarts > 0;
        let container = find_container(&self.pod, name)
            .filter(|_| is_restart && compose::settings(&self.pod, name).is_some());
        let (Some(container), Some(sandbox)) = (container, &self.sandbox) else { return Ok(()) };

        let mounts = container.volume_mounts.as_deref().unwrap_or_default();
        let mut own = self.resolve_volumes(&self.pod);
        own.volumes.retain(|volume| mounts.iter().any(|mount| mount.name == volume.name));
        own.renew_tmpfs(sandbox.pid(), &self.dirs).await
    }

    /// Keeps the files of a container that the previous release has started with a temporary layer.
    pub(super) async fn adopt_files(&self, id: &str) {
        let layer = self.sandbox.as_ref().and_then(|sandbox| sandbox.layer_path(id));
        let Some(layer) = layer.filter(|layer| layer.join("upper").exists()) else { return };
        let Some((name, _)) = parse_container_id(id) else { return };
        let Some(base) = self.base_image(name) else { return };
        let kept = KeptFiles::new(&self.dirs, name);
        if let Ok(Err(error)) = pontoon_blocking::spawn(move || kept.adopt(&layer, &base)).await {
            warn!(container = name, %error, "cannot keep a container's files for its next restart");
        }
    }

    /// `None` unless the container keeps its files.
    fn base_image(&self, name: &str) -> Option<BaseImage> {
        let container = find_container(&self.pod, name).filter(|_| keeps_files(&self.pod, name))?;
        let image = self.state.images.get(name)?.clone();
        Some(BaseImage { name: container.image.clone()?, image })
    }

    /// Frees the disk space of a pod that won't run again. Its object may exist for a long time.
    pub(super) async fn remove_kept_files(&self) {
        for container in containers(&self.pod) {
            let kept = KeptFiles::new(&self.dirs, &container.name);
            if kept.path().exists()
                && let Ok(Err(error)) = pontoon_blocking::spawn(move || kept.remove()).await
            {
                warn!(container = container.name, %error, "cannot remove a container's files");
            }
        }
    }
}

/// The state of the pod's container, if that is a task which has ended. The containers of a pod
/// with a sidecar share their files by the rules of Kubernetes.
fn ended_task(pod: &Pod, state: &PodState) -> Option<TrackedContainer> {
    let mut all = all_containers(pod);
    let only = all.next().filter(|_| all.next().is_none())?;
    let state = state.container(&only.name);
    let has_ended = state.exit().is_some();
    (has_ended && is_task(pod) && docker_settings(pod).is_some()).then_some(state)
}

/// The number of the run that the pod's container is in, or begins next.
pub(super) fn present_run(pod: &Pod, state: &PodState) -> u32 {
    let Some(container) = containers(pod).first() else { return 0 };
    let state = state.container(&container.name);
    state.restarts.saturating_add(state.exit().is_some().into())
}
