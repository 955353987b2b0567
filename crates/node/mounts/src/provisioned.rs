//! The directories of PersistentVolumes of the provisioner `pontoon.io/local`: creates, limits and
//! deletes them as their objects say.
//!
//! A volume has the directory `volumes/NAME` below the data directory, with its files in `data`, or
//! in another subdirectory if the volume was moved or restored. A directory without an assigned
//! volume is never deleted: the node may only have been away, or a backup was restored.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_container::quota;
use pontoon_files::is_safe_file_name;
use pontoon_model::volumes::{VolumeState, capacity, must_be_removed};
use pontoon_units::format_size;
use tracing::{info, warn};

use crate::deleted::{self, DeletedKind, DeletedVolume, DeletedVolumes};
use crate::dirs::volumes_dir;
use crate::host_mounts::remove_tree;
use crate::links::users;

/// The prefix of directories whose deletion has begun. Names of volumes do not begin with a dot.
const REMOVING: &str = ".removing-";

/// The volumes on the node's disk.
#[derive(Clone, Debug)]
pub struct VolumeStore {
    directory: PathBuf,
    /// The agent's runtime directory, which has the pods' links to their volumes.
    run_dir: PathBuf,
}

impl VolumeStore {
    /// The volumes of the node with these directories.
    pub fn new(data_dir: &Path, run_dir: &Path) -> Self {
        Self { directory: volumes_dir(data_dir), run_dir: run_dir.to_owned() }
    }

    /// Brings a volume into the desired state, and returns its state. `None` if there is nothing to
    /// report: the volume is being deleted, and cannot be removed yet. Blocking.
    pub fn sync(&self, volume: &PersistentVolume) -> Option<VolumeState> {
        let old = VolumeState::of(volume);
        let result = if must_be_removed(volume) {
            let users = users(&self.run_dir, &local_path(volume));
            if users.as_ref().is_ok_and(|users| !users.is_empty()) {
                return None;
            }
            let removed = users
                .map_err(|error| format!("find the pods that use it: {error}"))
                .and_then(|_| self.remove(volume));
            removed.map(|()| VolumeState { removed: true, ..VolumeState::default() })
        } else if volume.metadata.deletion_timestamp.is_some() {
            return Some(old);
        } else {
            self.provide(volume, &old)
        };
        Some(result.unwrap_or_else(|problem| VolumeState { problem: Some(problem), ..old }))
    }

    /// The directory with the volume's files. Fails if the PersistentVolume names another
    /// directory.
    fn data_of(&self, volume: &PersistentVolume) -> Result<PathBuf, String> {
        data_directory(&self.directory, volume).ok_or_else(|| {
            let path = local_path(volume);
            let directory = self.directory.display();
            format!("{} is not the volume's directory below {directory}", path.display())
        })
    }

    /// Creates the directory, or resizes it.
    fn provide(&self, volume: &PersistentVolume, old: &VolumeState) -> Result<VolumeState, String> {
        let data = self.data_of(volume)?;
        let failed = |error: io::Error| format!("create {}: {error}", data.display());
        let size = u64::try_from(capacity(volume)).unwrap_or_default();
        if !data.is_dir() {
            if old.size.is_some() {
                // An empty directory in its place would hide the loss.
                return Err(format!(
                    "the directory {} is missing; restore a snapshot or backup with \
                     `pontoon volume restore`, or delete the claim",
                    data.display()
                ));
            }
            self.check_space(size)?;
            create(&data).map_err(failed)?;
            info!(path = %data.display(), "created a volume");
        } else if old.size.is_none() {
            // A crash has interrupted the creation, or the data was restored.
            let mode = fs::Permissions::from_mode(0o777);
            fs::set_permissions(&data, mode).map_err(failed)?;
        }
        let capacity = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage"));
        Ok(VolumeState {
            size: capacity.map(|size| size.0.clone()),
            unlimited: self.limit(&data, size).err().map(|error| error.to_string()),
            problem: None,
            removed: false,
        })
    }

    /// Fails if the disk does not have this number of free bytes. Those of deleted volumes count,
    /// because they give way when the new volume grows.
    fn check_space(&self, wanted: u64) -> Result<(), String> {
        fs::create_dir_all(&self.directory)
            .map_err(|error| format!("create {}: {error}", self.directory.display()))?;
        let disk = rustix::fs::statvfs(&self.directory)
            .map_err(|error| format!("read the free space: {error}"))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let deleted = DeletedVolumes::new(self.directory.parent().unwrap_or(&self.directory));
        if free >= wanted || free.saturating_add(deleted.bytes_on(&self.directory)) >= wanted {
            return Ok(());
        }
        Err(format!(
            "the disk has {} of free space and not {}",
            format_size(free),
            format_size(wanted)
        ))
    }

    /// Limits the size by a project quota.
    fn limit(&self, data: &Path, size: u64) -> Result<(), quota::QuotaError> {
        let present = quota::project(data)?;
        let is_own = present >= quota::FIRST_PROJECT;
        quota::limit(data, if is_own { present } else { quota::new_project() }, size)
    }

    /// Moves the volume to the [`deleted`] volumes, or erases it. The directory is renamed
    /// first, so that a crash leaves no part of it in the place of a volume.
    fn remove(&self, volume: &PersistentVolume) -> Result<(), String> {
        let data = self.data_of(volume)?;
        let failed = |error: io::Error| format!("delete {}: {error}", data.display());
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let directory = self.directory.join(name);
        if let Some(described) = DeletedVolume::of_claim(volume, DeletedKind::Local)
            && let Some(kept) = deleted::prepare(&directory, described).map_err(failed)?
        {
            fs::rename(&directory, &kept).map_err(failed)?;
            info!(path = %kept.display(), "kept the data of a deleted volume for 7 days");
            return kept.ancestors().take(3).try_for_each(pontoon_files::sync_dir).map_err(failed);
        }

        let removing = self.directory.join(format!("{REMOVING}{name}"));
        match fs::rename(directory, &removing) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        match remove_tree(&removing) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
            _ => {
                info!(path = %data.display(), "deleted a volume");
                Ok(())
            }
        }
    }

    /// Deletes what an earlier daemon has begun to delete. Blocking.
    pub fn finish_removals(&self) {
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let is_removing = entry.file_name().to_string_lossy().starts_with(REMOVING);
            if is_removing && let Err(error) = remove_tree(&entry.path()) {
                warn!(path = %entry.path().display(), %error, "cannot delete a volume");
            }
        }
    }
}

/// The directory with a volume's files, if that is in the volume's own directory in `volumes`.
pub(crate) fn data_directory(volumes: &Path, volume: &PersistentVolume) -> Option<PathBuf> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let path = local_path(volume);
    let is_below =
        path.file_name().is_some() && path.parent() == Some(volumes.join(name).as_path());
    (is_safe_file_name(name) && is_below).then_some(path)
}

fn local_path(volume: &PersistentVolume) -> PathBuf {
    let local = volume.spec.as_ref().and_then(|spec| spec.local.as_ref());
    local.map(|local| PathBuf::from(&local.path)).unwrap_or_default()
}

/// Creates the directory of a volume, which every user may write to, as with an `emptyDir`.
fn create(data: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(data)?;
    fs::set_permissions(data, fs::Permissions::from_mode(0o777))?;
    // The claim's status will say that the volume exists, also after a power failure.
    data.ancestors().take(3).try_for_each(pontoon_files::sync_dir)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The volume `v` in this store.
    fn volume(store: &VolumeStore, metadata: Value) -> PersistentVolume {
        let mut all = json!({"name": "v", "uid": "u"});
        all.as_object_mut().unwrap().extend(metadata.as_object().unwrap().clone());
        let path = store.directory.join("v/data");
        let spec = json!({
            "capacity": {"storage": "1Mi"},
            "local": {"path": path},
            "persistentVolumeReclaimPolicy": "Delete",
        });
        serde_json::from_value(json!({"metadata": all, "spec": spec})).unwrap()
    }

    fn store(dir: &tempfile::TempDir) -> VolumeStore {
        let root = fs::canonicalize(dir.path()).unwrap();
        let store = VolumeStore { directory: root.join("volumes"), run_dir: root.join("run") };
        fs::create_dir(&store.directory).unwrap();
        store
    }

    fn deleted(finalizers: &[&str]) -> Value {
        json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": finalizers})
    }

    const PROVISIONER: &str = "external-provisioner.volume.kubernetes.io/finalizer";

    #[test]
    fn a_volume_lives_as_long_as_its_object_says() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir);
        let data = store.directory.join("v/data");
        let created = store.sync(&volume(&store, json!({}))).unwrap();
        assert_eq!((created.size.as_deref(), created.problem), (Some("1Mi"), None));
        fs::write(data.join("file"), "x").unwrap();
        // After a crash of the daemon, which had reported nothing yet.
        assert_eq!(store.sync(&volume(&store, json!({}))).unwrap().size.as_deref(), Some("1Mi"));
        // It is still bound, or its claim is.
        let protected = deleted(&[PROVISIONER, "kubernetes.io/pv-protection"]);
        store.sync(&volume(&store, protected));
        assert!(data.join("file").exists());
        // A pod uses it until it is removed.
        let links = store.run_dir.join("pods/p/volumes");
        fs::create_dir_all(&links).unwrap();
        std::os::unix::fs::symlink(&data, links.join("x")).unwrap();
        assert_eq!(store.sync(&volume(&store, deleted(&[PROVISIONER]))), None);
        fs::remove_file(links.join("x")).unwrap();
        assert!(store.sync(&volume(&store, deleted(&[PROVISIONER]))).unwrap().removed);
        let kept = DeletedVolumes::new(dir.path()).list();
        assert!(!data.exists() && kept[0].data().join("file").exists());
    }

    #[test]
    fn a_volume_can_ask_to_be_erased_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir);
        store.sync(&volume(&store, json!({})));
        fs::write(store.directory.join("v/data/file"), "x").unwrap();

        let mut metadata = deleted(&[PROVISIONER]);
        metadata["annotations"] = json!({"pontoon.io/erase-on-delete": "true"});
        assert!(store.sync(&volume(&store, metadata)).unwrap().removed);
        assert_eq!(fs::read_dir(&store.directory).unwrap().count(), 0);
    }

    #[test]
    fn lost_data_and_other_directories_are_problems() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir);
        let known = json!({"annotations": {"pontoon.io/volume-size": "1Mi"}});
        let problem = store.sync(&volume(&store, known)).unwrap().problem.unwrap();
        assert!(problem.contains("is missing"), "{problem}");
        let mut elsewhere = volume(&store, deleted(&[PROVISIONER]));
        let path = dir.path().join("other");
        fs::create_dir(&path).unwrap();
        let local = elsewhere.spec.as_mut().unwrap().local.as_mut().unwrap();
        path.to_str().unwrap().clone_into(&mut local.path);
        assert!(store.sync(&elsewhere).unwrap().problem.is_some());
        assert!(path.exists());
    }

    #[test]
    fn a_removal_is_finished_after_a_crash_and_nothing_else_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir);
        for name in [".removing-v/data", "unknown/data"] {
            fs::create_dir_all(store.directory.join(name)).unwrap();
        }
        store.finish_removals();
        let left: Vec<_> = fs::read_dir(&store.directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        assert_eq!(left, ["unknown"]);
    }
}
