//! Saves the files in a task's anonymous volumes and in its image's `VOLUME`s before its sandbox is
//! removed, if a stack has given the next task a lasting volume there. The pod stays `Running`
//! until then, so that the next task waits. The same goes for the data that an app has
//! [in its container](pontoon_mounts::app_files).

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_agent_state::pod_spec::{containers, docker_settings};
use pontoon_model::docker;
use pontoon_model::docker_volumes::{VolumeLabels, recorded_name};
use pontoon_model::names::{ANNOTATION_HANDOVERS, NAMESPACE_DEFAULT};
use pontoon_model::stack_volumes::Handover;
use pontoon_model::volumes::{absolute_path, is_provisioned_here, only_node};
use pontoon_mounts::app_files::{ANNOTATION_MOVED_FILES, MovedFiles};
use pontoon_mounts::{LeftFiles, NamedVolumes};

use super::PodWorker;
use crate::pod::kept_files::KeptFiles;
use crate::pod::record::container_id;
use crate::pod::state::SANDBOX_BACKOFF;

/// How long the next task is held up for the record that leads it to a new volume.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);
/// In the directory of a pod whose app's files are in their volume. The next task may be using them.
const FILES_MOVED: &str = "files-moved";

/// What a handover takes from an ended container.
enum Source {
    Volume(LeftFiles),
    App { files: MovedFiles, root: PathBuf, was_mounted: bool, marker: PathBuf },
}

impl Source {
    /// A claim's directory has a quota, so no other directory may replace it.
    async fn save_in(self, target: PathBuf, is_claim: bool) -> io::Result<()> {
        match self {
            Self::Volume(files) if is_claim => files.copy_to(target).await,
            Self::Volume(files) => files.move_to(target).await,
            Self::App { files, root, was_mounted, marker } => {
                let copy = move || {
                    if !marker.exists() {
                        files.copy(&root, &target, was_mounted)?;
                    }
                    std::fs::write(marker, "")
                };
                pontoon_blocking::spawn(copy).await?
            }
        }
    }
}

impl PodWorker {
    /// The handovers that are still to be done.
    pub(super) fn handovers(&self) -> Vec<Handover> {
        let annotations = self.pod.metadata.annotations.as_ref().filter(|_| self.sandbox.is_some());
        docker::annotation(annotations, ANNOTATION_HANDOVERS).unwrap_or_default()
    }

    /// Retries until the files are safe, or the pod is deleted by force.
    pub(super) async fn hand_over_volumes(&mut self) {
        for handover in self.handovers() {
            let mut backoff = SANDBOX_BACKOFF.start();
            while let Err(error) = self.hand_over(&handover).await {
                let Handover { path, volume, .. } = &handover;
                let message = format!("cannot move {path} to the volume {volume}: {error}");
                self.recorder.warn(&self.pod, None, "FailedKillPod", message);
                if !self.may_be_assigned() {
                    break;
                }
                tokio::time::sleep(backoff.next_exact_delay()).await;
            }
        }
    }

    async fn hand_over(&self, handover: &Handover) -> io::Result<()> {
        let source = self.app_files(handover);
        let source = source.or_else(|| self.left_files(handover).map(Source::Volume));
        let Some(source) = source else { return Ok(()) };
        // Only pods in the default namespace can have Docker's volumes.
        if handover.is_claim || self.id.namespace != NAMESPACE_DEFAULT {
            let directory = self.claim_directory(&handover.volume);
            let directory = directory.ok_or_else(|| io::Error::other("it is not on this node"))?;
            return source.save_in(directory, true).await;
        }

        let named = NamedVolumes::new(&self.shared.config.data_dir);
        let Handover { volume: name, labels, .. } = handover.clone();
        let ensure = move || named.ensure(&name, &VolumeLabels::new(), &labels);
        source.save_in(pontoon_blocking::spawn(ensure).await??.path, false).await?;
        NamedVolumes::note_change();

        let is_record = |volume: &PersistentVolume| recorded_name(volume) == Some(&handover.volume);
        let mut assignments = self.shared.assignments.clone();
        let recorded = assignments.wait_for(|all| all.volumes.values().any(|pv| is_record(pv)));
        drop(tokio::time::timeout(RECORD_TIMEOUT, recorded).await);
        Ok(())
    }

    /// `None` unless the handover is for an app's files, and its container still exists.
    fn app_files(&self, handover: &Handover) -> Option<Source> {
        let annotations = self.pod.metadata.annotations.as_ref();
        let files: MovedFiles = docker::annotation(annotations, ANNOTATION_MOVED_FILES)?;
        let is_for_files = handover.container == 0 && handover.path == files.directory;
        let container = containers(&self.pod).first().filter(|_| is_for_files)?;

        let id = container_id(&container.name, self.state.container(&container.name).restarts);
        // Between two runs, there are only the files that the container has changed.
        let changed = KeptFiles::new(&self.dirs, &container.name).layer().join("upper");
        let roots = [self.sandbox.as_ref()?.rootfs_path(&id), changed];
        let root = roots.into_iter().find(|root| root.is_dir())?;
        let mut mounts = container.volume_mounts.iter().flatten();
        let was_mounted = mounts.any(|mount| absolute_path(&mount.mount_path) == files.directory);
        Some(Source::App { files, root, was_mounted, marker: self.dirs.data.join(FILES_MOVED) })
    }

    /// Leads a container that hasn't started to the files that an earlier task has handed over.
    pub(super) async fn link_moved_files(&self, name: &str, root: PathBuf) -> io::Result<()> {
        let is_first = containers(&self.pod).first().is_some_and(|first| first.name == name);
        let settings = docker_settings(&self.pod).filter(|_| is_first);
        let Some(files) = settings.and_then(|it| MovedFiles::of(&it.labels)) else { return Ok(()) };
        let linked = pontoon_blocking::spawn(move || files.link(&root)).await?;
        linked.map_err(|error| io::Error::other(format!("cannot link the app's files: {error}")))
    }

    /// `None` unless the path is a volume that ends with the task.
    fn left_files(&self, handover: &Handover) -> Option<LeftFiles> {
        let container = containers(&self.pod).get(handover.container)?;
        let mounts = container.volume_mounts.as_deref().unwrap_or_default();
        let is_path = |path: &str| Path::new(&absolute_path(path)) == Path::new(&handover.path);
        if let Some(mount) = mounts.iter().find(|mount| is_path(&mount.mount_path)) {
            let is_anonymous =
                docker_settings(&self.pod)?.volumes.get(&mount.name)?.name.is_empty();
            let directory = self.dirs.volume(&mount.name);
            return (is_anonymous && directory.is_dir()).then_some(LeftFiles::Directory(directory));
        }

        // The shim numbers the volumes that no mount covers, in their sorted order.
        let mut paths = self.state.images.get(&container.name)?.defaults.volumes.clone();
        paths.retain(|path| {
            !mounts.iter().any(|mount| Path::new(path).starts_with(&mount.mount_path))
        });
        paths.sort();
        let number = paths.iter().position(|path| is_path(path))?;

        let id = container_id(&container.name, self.state.container(&container.name).restarts);
        let sandbox = self.sandbox.as_ref()?;
        let kept = KeptFiles::new(&self.dirs, &container.name).image_volume(number);
        match sandbox.image_volume_path(&id, number).or(kept) {
            Some(directory) => Some(LeftFiles::Directory(directory)),
            None => {
                let root = Some(sandbox.rootfs_path(&id)).filter(|root| root.is_dir())?;
                Some(LeftFiles::InRoot(root, handover.path.clone()))
            }
        }
    }

    /// The directory that this node has made for a claim in the pod's namespace.
    fn claim_directory(&self, claim: &str) -> Option<PathBuf> {
        let assignments = self.shared.assignments.borrow().clone();
        assignments.volumes.values().find_map(|volume| {
            let spec = volume.spec.as_ref()?;
            let owner = spec.claim_ref.as_ref()?;
            let is_claimed = owner.namespace.as_ref() == Some(&self.id.namespace)
                && owner.name.as_deref() == Some(claim)
                && volume.status.as_ref()?.phase.as_deref() == Some("Bound");
            let is_here = is_provisioned_here(volume)
                && only_node(volume) == Some(self.shared.config.node_name.as_str());
            let local = spec.local.as_ref().filter(|_| is_claimed && is_here)?;
            Some(PathBuf::from(&local.path))
        })
    }
}
