//! A pod's part of the volume manager: the life of its volumes, from set-up to tear-down.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pontoon_container::mount_image;
use pontoon_model::docker::VolumeSettings;
use tokio::time::timeout;
use tracing::warn;

use crate::dirs::PodDirs;
use crate::disk_check::{DISK_TIMEOUT, DiskCheck};
use crate::driver::{Target, VolumeDriver};
use crate::error::{Cause, VolumeError};
use crate::host_mounts::remove_tree;
use crate::manager::VolumeManager;
use crate::ownership::set_group;
use crate::prepared::{Medium, PreparedVolume};
use crate::sandbox_mounts::{TmpfsMount, in_mount_namespace, mount_tmpfs};
use crate::spec::{PodVolumeSpec, Storage, VolumeFiles, VolumeSource, VolumeSpec};
use crate::{anonymous, disk_check, docker, ephemeral, host_path, kubelet_volumes};

/// Renders the files of the [`VolumeSource::Files`] with this name.
pub type RenderFiles<'a> = dyn Fn(&str) -> Result<VolumeFiles, Cause> + Sync + 'a;

/// A volume that is set up, and its driver if it has one.
type VolumeWithDriver = (PreparedVolume, Option<Arc<dyn VolumeDriver>>);

/// The volumes of one pod.
pub struct PodVolumes {
    manager: VolumeManager,
    dirs: PodDirs,
    /// The volumes by name.
    prepared: BTreeMap<String, PreparedVolume>,
    /// The drivers that have published some of them in the last set-up.
    drivers: BTreeMap<String, Arc<dyn VolumeDriver>>,
    is_set_up: bool,
    /// The pending check of a disk that does not respond.
    disk_check: Option<DiskCheck>,
}

impl PodVolumes {
    /// The volumes of the pod with these directories. None is known before a set-up or a recovery.
    pub fn new(manager: VolumeManager, dirs: PodDirs) -> Self {
        let (prepared, drivers) = (BTreeMap::new(), BTreeMap::new());
        Self { manager, dirs, prepared, drivers, is_set_up: false, disk_check: None }
    }

    /// The volumes that containers can mount, by name.
    pub fn prepared(&self) -> &BTreeMap<String, PreparedVolume> {
        &self.prepared
    }

    /// Whether all volumes are set up. Volumes that were only recovered may be incomplete.
    pub fn is_set_up(&self) -> bool {
        self.is_set_up
    }

    /// Forgets the volumes when their sandbox is gone. They stay published for the next sandbox.
    pub fn forget(&mut self) {
        self.prepared.clear();
        self.drivers.clear();
        self.is_set_up = false;
    }

    /// Checks the node's disks that the pod uses. With the pid of a sandbox, it also checks the NFS
    /// servers that are mounted there.
    ///
    /// # Errors
    /// If one of them does not respond. The check then goes on: see [`Self::disks_responded`].
    pub async fn check_disks(
        &mut self,
        spec: &PodVolumeSpec,
        sandbox: Option<u32>,
    ) -> Result<(), VolumeError> {
        // A pending check is continued, so that a disk does not block a thread for each attempt.
        let pending = self.disk_check.take();
        let mut check = pending.unwrap_or_else(|| DiskCheck::start(self.disk_paths(spec, sandbox)));

        let result = check.wait(DISK_TIMEOUT).await;
        if result.is_err() {
            self.disk_check = Some(check);
        }
        result?;

        // No container may get the bare mount point of a CSI volume that has lost its mount.
        for volume in &spec.volumes {
            let is_given = sandbox.is_some() && self.prepared.contains_key(&volume.name);
            if !is_given || !volume.source.is_csi() {
                continue;
            }
            let published = self.set_up_volume(volume, None, &|_| Ok(VolumeFiles::new())).await;
            published.map_err(|cause| VolumeError { volume: volume.name.clone(), cause })?;
        }
        Ok(())
    }

    /// The volumes whose disks or servers may not respond, with their paths.
    fn disk_paths(&self, spec: &PodVolumeSpec, sandbox: Option<u32>) -> Vec<(String, PathBuf)> {
        let mut paths = disk_check::paths(spec, &self.manager.named);
        for VolumeSpec { name, source } in &spec.volumes {
            let Some(volume) = self.prepared.get(name) else { continue };
            // A running pod keeps its volume while the claim is unknown, or its data is moved.
            let is_kept = matches!(source, VolumeSource::Persistent { storage: Err(_), .. });
            if is_kept
                || (source.is_csi() && sandbox.is_some())
                || matches!(volume.medium, Medium::Nfs(_))
            {
                paths.extend(volume.path_on_node(sandbox).map(|path| (name.clone(), path)));
            }
        }
        paths
    }

    /// Waits until the disks of a failed check have responded. Without such a check, this never
    /// returns. Cancel-safe.
    pub async fn disks_responded(&mut self) {
        DiskCheck::responded(&mut self.disk_check).await;
        self.disk_check = None;
    }

    /// Sets up the volumes for a new sandbox, or updates those of a running pod.
    ///
    /// # Errors
    /// If a volume fails. A running pod keeps the volumes that it had.
    pub async fn set_up(
        &mut self,
        spec: &PodVolumeSpec,
        render: &RenderFiles<'_>,
    ) -> Result<(), VolumeError> {
        let (mut prepared, mut drivers) = (BTreeMap::new(), BTreeMap::new());
        let mut failure: Option<VolumeError> = None;
        for volume in &spec.volumes {
            // CSI drivers begin their work in any case: one may make the Secret that is missing.
            let has_failed = failure.as_ref().is_some_and(|it| !matches!(it.cause, Cause::Pending));
            if has_failed && !volume.source.is_csi() {
                continue;
            }
            let name = &volume.name;
            match self.set_up_volume(volume, spec.fs_group, render).await {
                Ok((volume, driver)) => {
                    prepared.insert(name.clone(), volume);
                    drivers.extend(driver.map(|driver| (name.clone(), driver)));
                }
                Err(Cause::Pending) if failure.is_some() => {}
                // What a driver has to say may be the cause of the other failure.
                Err(cause) => failure = Some(VolumeError { volume: name.clone(), cause }),
            }
        }
        if let Some(error) = failure {
            return Err(error);
        }

        (self.prepared, self.drivers, self.is_set_up) = (prepared, drivers, true);
        Ok(())
    }

    async fn set_up_volume(
        &self,
        volume: &VolumeSpec,
        fs_group: Option<u32>,
        render: &RenderFiles<'_>,
    ) -> Result<VolumeWithDriver, Cause> {
        let (dirs, name) = (self.dirs.clone(), volume.name.clone());
        let work: Box<dyn FnOnce() -> _ + Send> = match volume.source.clone() {
            VolumeSource::Invalid(reason) => return Err(Cause::Rejected(reason)),
            VolumeSource::Persistent { storage, read_only } => {
                let target = Target { path: dirs.run_volume(&name), read_only };
                return self.publish(&storage.map_err(Cause::Unavailable)?, &target).await;
            }
            VolumeSource::Docker(settings) => {
                let named = self.manager.named.clone();
                let open = move || docker::open(&named, &dirs, &name, &settings);
                let (storage, target) = pontoon_blocking::spawn(open).await??;
                return self.publish(&storage, &target).await;
            }
            VolumeSource::EmptyDir => Box::new(move || {
                ephemeral::empty_dir(dirs.volume(&name), Medium::Directory, fs_group)
            }),
            VolumeSource::Memory(tmpfs) => Box::new(move || {
                ephemeral::empty_dir(dirs.run_volume(&name), Medium::Tmpfs(tmpfs), fs_group)
            }),
            VolumeSource::Files(spec) => {
                let files = render(&name)?;
                Box::new(move || ephemeral::write_files(&dirs, &name, &spec, files, fs_group))
            }
            VolumeSource::Image => Box::new(move || ephemeral::image(dirs.run_volume(&name))),
            VolumeSource::TimeZone(path) => Box::new(|| Ok(PreparedVolume::directory(path, true))),
            VolumeSource::HostPath { source, must_exist } => {
                let csi = self.manager.csi.clone();
                Box::new(move || {
                    csi.share_if_inside(Path::new(&source.path));
                    host_path::set_up(&source, must_exist)
                })
            }
        };
        Ok((pontoon_blocking::spawn(work).await??, None))
    }

    async fn publish(&self, storage: &Storage, target: &Target) -> Result<VolumeWithDriver, Cause> {
        let driver = self.manager.driver(storage);
        driver.stage(storage).await?;
        Ok((driver.publish(storage, target).await?, Some(driver)))
    }

    /// Gives the data of the pod's claims to its `fsGroup`.
    ///
    /// # Errors
    /// If a directory cannot be read.
    pub async fn own_claims(&self, spec: &PodVolumeSpec) -> io::Result<()> {
        let Some(group) = spec.fs_group else { return Ok(()) };
        let claims = self.prepared.values().filter(|volume| volume.medium == Medium::Claimed);
        let paths: Vec<PathBuf> =
            claims.filter(|volume| !volume.read_only).map(|volume| volume.path.clone()).collect();

        let only_if_needed = spec.trusts_root_group;
        let own = move || paths.iter().try_for_each(|path| set_group(path, group, only_if_needed));
        pontoon_blocking::spawn(own).await?
    }

    /// Mounts the volumes in memory in a new sandbox, given by its pid.
    ///
    /// # Errors
    /// If the kernel refuses a mount.
    pub async fn mount_memory(&self, spec: &PodVolumeSpec, sandbox: u32) -> io::Result<()> {
        let mounts = self.prepared.values().filter_map(|it| TmpfsMount::of(it, spec.fs_group));
        mount_tmpfs(sandbox, mounts.collect()).await
    }

    /// Lets the drivers mount their volumes in a new sandbox. Returns their warnings.
    ///
    /// # Errors
    /// The first error of a driver.
    pub async fn mount_published(&self, sandbox: u32) -> io::Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (name, volume) in &self.prepared {
            if let Some(driver) = self.drivers.get(name) {
                warnings.extend(driver.mount_in_sandbox(volume, sandbox).await?);
            }
        }
        Ok(warnings)
    }

    /// Mounts the images in a new sandbox. `layers` returns those of the volume with this name.
    ///
    /// # Errors
    /// If the kernel refuses a mount, as when a layer was removed.
    pub async fn mount_images(
        &self,
        sandbox: u32,
        layers: &(dyn Fn(&str) -> Option<Vec<PathBuf>> + Sync),
    ) -> io::Result<()> {
        let mut mounts = Vec::new();
        for (name, volume) in &self.prepared {
            if volume.medium == Medium::Image {
                mounts.extend(layers(name).map(|layers| (layers, volume.path.clone())));
            }
        }
        if mounts.is_empty() {
            return Ok(());
        }

        let mount_all = move || mounts.iter().try_for_each(|(layers, at)| mount_image(layers, at));
        in_mount_namespace(sandbox, mount_all).await
    }

    /// Finds the volumes that an earlier daemon has set up for a running pod. With them, the pod's
    /// containers can be restarted before a manager has sent the claims and the other objects. A
    /// volume whose disk does not respond counts as found: [`Self::check_disks`] holds up the
    /// containers until it does.
    pub async fn recover(&mut self, spec: &PodVolumeSpec) {
        self.prepared.clear();
        for volume in &spec.volumes {
            if let Some(found) = self.recover_volume(volume).await {
                self.prepared.insert(volume.name.clone(), found);
            }
        }
    }

    async fn recover_volume(&self, volume: &VolumeSpec) -> Option<PreparedVolume> {
        let (dirs, name) = (self.dirs.clone(), volume.name.clone());
        let writable = |path| Some(PreparedVolume::directory(path, false));
        match &volume.source {
            VolumeSource::Invalid(_) => None,
            VolumeSource::EmptyDir => writable(dirs.volume(&name)),
            // The tmpfs is mounted in the sandbox already.
            VolumeSource::Memory(_) => writable(dirs.run_volume(&name)),
            VolumeSource::HostPath { source, .. } => writable(PathBuf::from(&source.path)),
            VolumeSource::TimeZone(path) => Some(PreparedVolume::directory(path.clone(), true)),
            VolumeSource::Files(_) | VolumeSource::Image => {
                pontoon_blocking::spawn(move || ephemeral::find_files(&dirs, &name)).await.ok()?
            }
            VolumeSource::Persistent { read_only, .. } => {
                let path = self.manager.recover(&dirs.run_volume(&name)).await.ok()??.path;
                let found = PreparedVolume::directory(path.clone(), *read_only);
                let exists =
                    timeout(DISK_TIMEOUT, pontoon_blocking::spawn(move || path.exists())).await;
                (!matches!(exists, Ok(Ok(false)))).then_some(found)
            }
            VolumeSource::Docker(settings) => self.recover_docker(name, settings.clone()).await,
        }
    }

    /// The node has the options of Docker's volumes, so it needs no manager to publish them again.
    async fn recover_docker(
        &self,
        name: String,
        settings: VolumeSettings,
    ) -> Option<PreparedVolume> {
        let (named, dirs) = (self.manager.named.clone(), self.dirs.clone());
        let find = move || docker::find(&named, &dirs, &name, &settings);
        let (storage, target) = pontoon_blocking::spawn(find).await.ok()??;

        // After a timeout, the volume is as the earlier daemon has staged it.
        let driver = self.manager.driver(&storage);
        if let Ok(Err(_)) = timeout(DISK_TIMEOUT, driver.stage(&storage)).await {
            return None;
        }
        driver.publish(&storage, &target).await.ok()
    }

    /// Starts the history of a task's anonymous volumes, unless the pod has its volumes already.
    ///
    /// # Errors
    /// If the pod's directory cannot be written.
    pub fn begin_history(&self, spec: &PodVolumeSpec) -> io::Result<()> {
        anonymous::begin_history(spec, &self.dirs)
    }

    /// Moves the anonymous volumes of a run that has ended out of the way, and keeps those of the
    /// last `history` runs. No sandbox may use them.
    ///
    /// # Errors
    /// If a volume cannot be moved or deleted.
    pub async fn set_aside(&self, spec: PodVolumeSpec, run: u32, history: u32) -> io::Result<()> {
        let dirs = self.dirs.clone();
        pontoon_blocking::spawn(move || anonymous::set_aside(&spec, &dirs, run, history)).await?
    }

    /// Has the CSI drivers take their volumes from a pod whose sandbox is gone. Returns whether
    /// they have done so.
    pub fn release(&self) -> bool {
        let uid = self.dirs.run.file_name().unwrap_or_default();
        self.manager.csi.release_pod(&uid.to_string_lossy())
    }

    /// Tears down the volumes of a pod whose sandbox is gone, and leaves its logs and its record.
    pub async fn remove_volumes(&self, spec: &PodVolumeSpec) {
        self.tear_down(spec, [self.dirs.data.join("volumes"), self.dirs.run.join("volumes")]).await;
    }

    /// Tears down the volumes of a pod whose sandbox is gone, and deletes all its directories.
    pub async fn remove_pod(&self, spec: &PodVolumeSpec) {
        self.tear_down(spec, [self.dirs.run.clone(), self.dirs.data.clone()]).await;
    }

    /// Deletes nothing while a volume is still published. The pod's record then stays as well, so
    /// the next daemon tries again.
    async fn tear_down(&self, spec: &PodVolumeSpec, directories: [PathBuf; 2]) {
        // First, because a bind mount would keep a replicated volume from moving to another node.
        let uid = self.dirs.run.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Err(error) = kubelet_volumes::hide(self.manager.csi.kubelet_root(), &uid) {
            warn!(uid, %error, "cannot remove a pod's volumes from the kubelet's directory");
        }

        let targets = self.targets(spec);
        let mut is_unpublished = true;
        for target in &targets {
            if let Err(error) = self.manager.unpublish(target).await {
                warn!(path = %target.display(), %error, "cannot unpublish a volume");
                is_unpublished = false;
            }
        }

        self.release();
        if !targets.is_empty()
            && let Err(error) = self.manager.unstage_unused().await
        {
            warn!(%error, "cannot unmount the volumes that no pod uses");
        }

        if is_unpublished {
            pontoon_blocking::spawn(move || directories.iter().for_each(|path| delete(path)))
                .await
                .ok();
        }
    }

    /// The paths at which drivers may have published the pod's volumes.
    fn targets(&self, spec: &PodVolumeSpec) -> Vec<PathBuf> {
        let mut targets = Vec::new();
        for VolumeSpec { name, source } in &spec.volumes {
            match source {
                VolumeSource::Persistent { .. } => targets.push(self.dirs.run_volume(name)),
                VolumeSource::Docker(_) => {
                    targets.extend([self.dirs.nfs_mount(name), self.dirs.run_volume(name)]);
                }
                _ => {}
            }
        }
        targets
    }
}

/// Blocking.
fn delete(directory: &Path) {
    if let Err(error) = remove_tree(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(path = %directory.display(), %error, "cannot remove a pod's directory");
    }
}

#[cfg(test)]
mod tests;
