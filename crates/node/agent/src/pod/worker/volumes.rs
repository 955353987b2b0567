//! Connects the worker to the pod's volumes: resolves them, renders their files, and records their
//! events. [`PodVolumes`](pontoon_mounts::PodVolumes) has their state, and does the work.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pontoon_agent_state::lease_file;
use pontoon_container::lease;
use pontoon_model::pod_state::PodPhase;
use pontoon_mounts::{Cause, NamedVolumes, PodVolumeSpec, VolumeError};

use super::PodWorker;
use super::hostname::filled_in;
use super::next_task::present_run;
use super::pulls::mount_volume_images;
use super::sandbox::{SandboxError, has_lease};
use crate::container::file_templates;
use crate::pod::rehearsal;
use crate::pod::state::{SandboxState, after};
use crate::volume::{files, sources};

/// How often a deleted pod whose volumes are still published checks whether it is still assigned.
const RELEASE_INTERVAL: Duration = Duration::from_secs(2);
/// How often a pod with CSI volumes, in which nothing runs, looks at the node's lease.
const LEASE_INTERVAL: Duration = Duration::from_secs(10);

fn is_final(status: &PodStatus) -> bool {
    PodPhase::of(status).is_finished()
}

impl PodWorker {
    /// The volumes of `pod`, which is the worker's pod with or without its placeholders.
    pub(super) fn resolve_volumes(&self, pod: &Pod) -> PodVolumeSpec {
        let assignments = self.shared.assignments.borrow().clone();
        let context = self.shared.context(pod, &self.state, &assignments);
        sources::resolve_on_node(&context, &self.shared.config)
    }

    /// Fails if the disk of a volume does not respond, or an NFS server that is mounted in the
    /// sandbox with this pid.
    pub(super) async fn check_disks(&mut self, sandbox: Option<u32>) -> Result<(), VolumeError> {
        let pod =
            filled_in(&self.shared, &self.pod, &self.state, 0).unwrap_or_else(|_| self.pod.clone());
        let spec = self.resolve_volumes(&pod);
        self.volumes.check_disks(&spec, sandbox).await
    }

    /// Whether the ConfigMaps and Secrets that the pod uses are known, if it uses any. After a
    /// restart of the daemon, they are unknown until a manager has sent the assignments, and a
    /// missing object must not count as deleted.
    pub(super) fn knows_used_objects(&self) -> bool {
        self.object_versions.is_empty() || self.shared.assignments.borrow().complete
    }

    /// Sets up the pod's volumes, or updates their files.
    pub(super) async fn set_up_volumes(&mut self) -> Result<PodVolumeSpec, SandboxError> {
        // Nothing here accesses an NFS server, so a silent one does not hold up a new token.
        self.check_disks(None).await?;
        let running = (self.state.sandbox == SandboxState::Ready).then_some(&self.dirs);
        let tokens = self.tokens.get(&self.pod, running).await?;

        // Volumes outlive the restarts of containers, so template variables in them have the values
        // of the first run.
        let shared = self.shared.clone();
        let pod = filled_in(&shared, &self.pod, &self.state, 0)?;
        let (assignments, run) =
            (shared.assignments.borrow().clone(), present_run(&self.pod, &self.state));
        let assignments =
            file_templates::expand(&shared.context(&self.pod, &self.state, &assignments), run)?;
        let context = shared.context(&pod, &self.state, &assignments);

        let spec = sources::resolve_on_node(&context, &shared.config);
        if self.state.sandbox != SandboxState::Ready {
            self.check_rehearsal(&spec).map_err(SandboxError::Rehearsal)?;
            super::named_volumes::check(&shared, &pod, &spec).await?;
        }
        if let Some(volume) = spec.volumes.iter().find(|volume| volume.source.is_csi())
            && self.has_lost_lease()
        {
            let cause = Cause::Unavailable("the node's lease on the pod has ended".to_owned());
            return Err(VolumeError { volume: volume.name.clone(), cause }.into());
        }
        shared.kubelet_files.create_directories(&pod).map_err(SandboxError::Mount)?;
        self.volumes.set_up(&spec, &|name| files::render(&context, &tokens, name)).await?;
        Ok(spec)
    }

    /// Fails if a rehearsal does not let the pod start with these volumes.
    fn check_rehearsal(&self, spec: &PodVolumeSpec) -> Result<(), String> {
        let state = self.shared.rehearsal.borrow().clone();
        let Some(allowed) = state.rehearsal else { return Ok(()) };

        let named = NamedVolumes::new(&self.shared.config.data_dir);
        let has_remote_volume =
            spec.volumes.iter().any(|volume| rehearsal::is_remote(&volume.source, &named));
        let obstacle = rehearsal::obstacle(&allowed, &self.pod, has_remote_volume);
        state.failure.or(obstacle).map_or(Ok(()), Err)
    }

    /// Mounts the volumes that exist only in the new sandbox with this pid. Each container's
    /// `subPath`s are mounted when it starts.
    pub(super) async fn mount_volumes(
        &mut self,
        spec: &PodVolumeSpec,
        sandbox: u32,
    ) -> Result<(), SandboxError> {
        self.volumes.mount_memory(spec, sandbox).await?;
        for warning in self.volumes.mount_published(sandbox).await.map_err(SandboxError::Mount)? {
            self.recorder.warn(&self.pod, None, "LocalLocks", warning);
        }
        let mounted = mount_volume_images(&mut self.volumes, &mut self.state, sandbox).await;
        mounted.map_err(SandboxError::Mount)
    }

    /// Updates the files of ConfigMaps, Secrets, tokens and the downward API after a change.
    pub(super) async fn refresh_volumes(&mut self) {
        if self.state.sandbox != SandboxState::Ready || self.state.stop.is_some() {
            return;
        }
        if let Err(error) = self.set_up_volumes().await
            && !error.is_pending()
        {
            self.recorder.warn(&self.pod, None, "FailedMount", error.to_string());
        }
    }

    /// Goes on at once with what has waited for a CSI driver.
    pub(super) async fn retry_volumes(&mut self) {
        match &mut self.state.sandbox {
            SandboxState::Failed { retry_at } => *retry_at = Timestamp::MIN,
            _ => self.refresh_volumes().await,
        }
    }

    /// Whether the managers may soon give the pod's volumes to another node.
    fn has_lost_lease(&self) -> bool {
        let end = lease::read_end(&lease_file(&self.shared.config.run_dir));
        // Without its claims, it is unknown whether the pod may run only once.
        let is_known = self.shared.assignments.borrow().complete;
        end.is_some_and(|end| end <= lease::now())
            && (!is_known || has_lease(&self.shared, &self.pod))
    }

    /// Gives up the CSI volumes of a pod that has stopped for a shutdown, while their drivers still
    /// run, or at the end of the lease: an unmount after another node has got a disk would write
    /// over that node's data. If the pod may run again, it gets a new sandbox. Returns when to plan
    /// again.
    pub(super) async fn release_if_stopped(&mut self) -> Option<Timestamp> {
        let is_running = self.state.containers.values().any(|container| container.is_running());
        if is_running || !self.shared.volumes.csi().pods().contains(&self.id.uid) {
            return None;
        }
        let later = after(self.shared.now(), LEASE_INTERVAL);
        if self.state.shutdown.is_none() && !self.has_lost_lease() {
            return Some(later);
        }

        if self.sandbox.is_some() {
            self.drop_sandbox().await;
            self.state.sandbox_lost(self.shared.now());
        }
        if self.shared.runtime.remove_leftover(&self.id.uid).await.is_ok() {
            self.volumes.release();
        }
        Some(later)
    }

    /// Releases the CSI volumes of a deleted pod. Returns when to look again if they are still
    /// published: as in Kubernetes, the pod's object stays until then. A pod whose object is gone
    /// does not wait, because it would hold up the next pod of its name.
    pub(super) fn release_volumes(&self) -> Option<Timestamp> {
        if self.volumes.release() {
            return None;
        }
        self.may_be_assigned().then(|| after(self.shared.now(), RELEASE_INTERVAL))
    }

    /// False once the pod's object is known to be gone.
    pub(super) fn may_be_assigned(&self) -> bool {
        let assignments = self.shared.assignments.borrow().clone();
        let pod = assignments.pods.get(&(self.id.namespace.clone(), self.id.name.clone()));
        let is_assigned = pod.is_some_and(|pod| pod.metadata.uid.as_ref() == Some(&self.id.uid));
        is_assigned || !assignments.complete
    }

    /// Keeps a deleted pod `Running` while nothing else keeps other nodes from one of its volumes:
    /// the scheduler does not count a finished pod. The same holds during its handovers.
    pub(super) fn running_while_guard(&self, mut status: PodStatus) -> PodStatus {
        let is_ending = is_final(&status) && !self.reported_status.as_ref().is_some_and(is_final);
        let is_deleted = self.state.stop.as_ref().is_some_and(|request| request.delete);
        let is_guard =
            || self.shared.volumes.csi().is_guard(&self.id.uid) || !self.handovers().is_empty();
        if is_ending && is_deleted && is_guard() {
            status.phase = Some("Running".to_owned());
        }
        status
    }

    /// Reports the phase that [`Self::running_while_guard`] may have held back.
    pub(super) fn report_final_phase(&mut self) {
        if self.reported_status.as_ref().is_some_and(|status| !is_final(status)) {
            self.report_status();
        }
    }
}
