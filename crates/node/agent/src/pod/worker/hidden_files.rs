//! Tells users about files that earlier versions have put into the wrong volume.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::VolumeMount;
use pontoon_agent_state::pod_spec::find_container;
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::hidden_files::{ListedMount, MountedFiles, hidden_files};
use pontoon_mounts::{DISK_TIMEOUT, Medium};
use tracing::warn;

use super::PodWorker;
use super::hostname::filled_in;
use crate::mount_points;
use crate::pod::record::container_id;

impl PodWorker {
    /// Records an event for each place with hidden files. The container must exist in the sandbox.
    pub(super) async fn report_hidden_files(&mut self, name: &str) {
        let Some(upgraded) = mount_points::upgraded(&self.shared.config.data_dir) else { return };
        let state = self.state.container(name);
        let (restarts, has_run) = (state.restarts, state.restarts > 0 || state.is_running());
        let filled = filled_in(&self.shared, &self.pod, &self.state, restarts);
        let (Some(sandbox), Ok(pod)) = (&self.sandbox, filled) else { return };
        let Some(container) = find_container(&pod, name) else { return };
        let listed = |(index, mount): (usize, &VolumeMount)| ListedMount {
            target: absolute_path(&mount.mount_path),
            files: self.mounted_files(mount, &self.dirs.sub_path(name, index), has_run),
        };
        let mounts = container.volume_mounts.iter().flatten().enumerate();
        let mounts: Vec<ListedMount> = mounts.map(listed).collect();
        if mounts.iter().skip(1).all(|mount| mount.files.is_none()) {
            return;
        }
        let rootfs = sandbox.rootfs_path(&container_id(name, restarts));
        let search = tokio::task::spawn_blocking(move || hidden_files(&mounts, &rootfs, upgraded));
        // The disk of a volume may not respond.
        let found = tokio::time::timeout(DISK_TIMEOUT, search).await;
        for message in found.into_iter().flatten().flatten() {
            warn!(container = name, "{message}");
            self.recorder.warn(&self.pod, Some(name), "HiddenFiles", message);
        }
    }

    /// See [`ListedMount::files`]. `bound` is where the sandbox has the mount's `subPath`.
    fn mounted_files(
        &self,
        mount: &VolumeMount,
        bound: &Path,
        has_run: bool,
    ) -> Option<MountedFiles> {
        let volume = self.volumes.prepared().get(&mount.name)?;
        let is_share = matches!(volume.medium, Medium::Nfs(_));
        let is_of_pod =
            [&self.dirs.data, &self.dirs.run].iter().any(|dir| volume.path.starts_with(dir));
        if volume.read_only || mount.read_only == Some(true) || (is_of_pod && !is_share && !has_run)
        {
            return None;
        }
        let mut parts = [&mount.sub_path, &mount.sub_path_expr].into_iter().flatten();
        let part = parts.find(|part| !part.is_empty());
        let source = if part.is_some() { bound } else { &volume.path };
        let pid = self.sandbox.as_ref()?.pid();
        let path = format!("/proc/{pid}/root{}", source.display());
        let place = match &volume.medium {
            Medium::Nfs(share) => share.source(),
            _ => {
                format!(
                    "{}:{}",
                    self.shared.config.node_name,
                    volume.path_on_node(Some(pid))?.display()
                )
            }
        };
        let name = part.map_or_else(|| place.clone(), |part| format!("{place}/{part}"));
        Some(MountedFiles { path: PathBuf::from(path), name })
    }
}
