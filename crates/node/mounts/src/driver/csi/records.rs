//! The paths of volumes in the kubelet's directory, and the records that lie beside them. Both are
//! kubelet's, because drivers and backup tools rely on them. Running pods outlive an upgrade, so
//! they never change.
//!
//! A record is durable before the driver is asked to mount, and is removed after the driver has
//! unmounted. So the records name everything that may be mounted. Nothing here deletes a tree, or
//! looks into a volume. All functions that take the directory block.

use std::path::{Path, PathBuf};
use std::{fs, io};

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use pontoon_files::{is_safe_file_name, sync_dir, write_private};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tracing::warn;

use super::volume::{CsiPod, CsiVolume, VolumeKey};
use crate::host_mounts;
use crate::links::{paths_in, replace_link};

const FILE: &str = "vol_data.json";
const OF_NODE: &str = "plugins/kubernetes.io/csi";
const OF_POD: &str = "kubernetes.io~csi";

/// Held while directories are made or removed, which the volumes of a pod or a driver share.
static CHANGING: Mutex<()> = Mutex::new(());

/// A volume that may be staged on the node, or published for a pod. All values are strings, as
/// readers of kubelet's file expect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub driver_name: String,
    pub volume_handle: String,
    #[serde(rename = "specVolID")]
    pub name: String,
    volume_lifecycle_mode: Lifecycle,
    /// Kubelet's own records lack this field, so they are never taken for ours.
    #[serde(rename = "pontoonVolumeMode")]
    mode: Mode,
    #[serde(flatten)]
    pub scope: Scope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Lifecycle {
    Persistent,
    Ephemeral,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Mode {
    Filesystem,
    Block,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "pontoonScope", rename_all_fields = "camelCase")]
pub(super) enum Scope {
    /// Every volume of a claim has this record, even if its driver stages nothing.
    Node {
        /// The uid of the VolumeAttachment, if the volume needs one.
        #[serde(skip_serializing_if = "Option::is_none")]
        attachment: Option<String>,
        staging: Need,
    },
    Pod {
        pod_namespace: String,
        pod_name: String,
        pod_uid: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Need {
    Required,
    None,
}

impl Record {
    pub(super) fn of_pod(volume: &CsiVolume) -> Self {
        let CsiPod { namespace, name, uid, .. } = volume.pod.clone();
        Self::new(volume, Scope::Pod { pod_namespace: namespace, pod_name: name, pod_uid: uid })
    }

    pub(super) fn of_node(volume: &CsiVolume, attachment: Option<String>, is_staged: bool) -> Self {
        let staging = if is_staged { Need::Required } else { Need::None };
        Self::new(volume, Scope::Node { attachment, staging })
    }

    fn new(volume: &CsiVolume, scope: Scope) -> Self {
        Self {
            driver_name: volume.driver.clone(),
            volume_handle: volume.handle.clone(),
            name: volume.name.clone(),
            volume_lifecycle_mode: match volume.claim {
                Some(_) => Lifecycle::Persistent,
                None => Lifecycle::Ephemeral,
            },
            mode: if volume.is_block { Mode::Block } else { Mode::Filesystem },
            scope,
        }
    }

    pub(super) fn key(&self) -> VolumeKey {
        VolumeKey { driver: self.driver_name.clone(), handle: self.volume_handle.clone() }
    }

    /// The pod, as far as its events need it.
    pub(super) fn pod(&self) -> Option<CsiPod> {
        let Scope::Pod { pod_namespace, pod_name, pod_uid } = self.scope.clone() else {
            return None;
        };
        Some(CsiPod { namespace: pod_namespace, name: pod_name, uid: pod_uid, ..CsiPod::default() })
    }

    /// The uid of the attachment with which the volume was staged.
    pub(super) fn attachment(&self) -> Option<&str> {
        let Scope::Node { attachment, .. } = &self.scope else { return None };
        attachment.as_deref()
    }

    pub(super) fn is_staged(&self) -> bool {
        matches!(self.scope, Scope::Node { staging: Need::Required, .. })
    }

    /// Whether the names are safe in paths.
    pub(super) fn is_valid(&self) -> bool {
        let uid = self.pod().map(|pod| pod.uid);
        [&self.driver_name, &self.name].into_iter().chain(&uid).all(|name| is_safe_file_name(name))
    }

    /// The directory of the record itself.
    fn directory(&self, root: &Path) -> PathBuf {
        match &self.scope {
            Scope::Node { .. } => {
                let hash = HEXLOWER.encode(&Sha256::digest(&self.volume_handle));
                root.join(OF_NODE).join(&self.driver_name).join(hash)
            }
            Scope::Pod { pod_uid, .. } => {
                let kind = if self.mode == Mode::Block { "plugins" } else { "volumes" };
                root.join("pods").join(pod_uid).join(kind).join(OF_POD).join(&self.name)
            }
        }
    }

    /// Where the driver stages or publishes the volume.
    pub(super) fn path(&self, root: &Path) -> PathBuf {
        let devices = || root.join(OF_NODE).join("volumeDevices");
        match (&self.scope, self.mode) {
            (Scope::Node { .. }, Mode::Filesystem) => self.directory(root).join("globalmount"),
            (Scope::Pod { .. }, Mode::Filesystem) => self.directory(root).join("mount"),
            (Scope::Node { .. }, Mode::Block) => devices().join("staging").join(&self.name),
            (Scope::Pod { pod_uid, .. }, Mode::Block) => {
                devices().join("publish").join(&self.name).join(pod_uid)
            }
        }
    }

    /// The link from a pod's directory to its block device.
    fn device_link(&self, root: &Path) -> Option<PathBuf> {
        let uid = self.pod().filter(|_| self.mode == Mode::Block)?.uid;
        Some(root.join("pods").join(uid).join("volumeDevices").join(OF_POD).join(&self.name))
    }

    /// Writes the record durably, and makes the directories that the driver expects: the staging
    /// path, or the parent of the target.
    pub(super) fn write(&self, root: &Path) -> io::Result<()> {
        let _guard = CHANGING.lock();
        let (directory, path) = (self.directory(root), self.path(root));
        write_private(&directory.join(FILE), &serde_json::to_vec(self)?)?;
        let mut parents = directory.ancestors().skip(1).take_while(|it| it.starts_with(root));
        parents.try_for_each(sync_dir)?;

        fs::create_dir_all(path.parent().unwrap_or(root))?;
        if self.is_staged() {
            // It is not looked at, because it may be a mount that does not respond.
            match fs::create_dir(&path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        self.device_link(root).map_or(Ok(()), |link| replace_link(&path, &link))
    }

    /// Whether anything is mounted at the volume's path, or below it.
    pub(super) fn is_mounted(&self, root: &Path) -> io::Result<bool> {
        Ok(!host_mounts::below(&self.path(&fs::canonicalize(root)?))?.is_empty())
    }

    /// Removes the record, and the directories that are empty then. Fails while the volume is
    /// mounted. Files that the driver has left stay, because they may be a user's data.
    pub(super) fn remove(&self, root: &Path) -> io::Result<()> {
        use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, NotFound};
        let (directory, path) = (self.directory(root), self.path(root));
        if self.is_mounted(root)? {
            return Err(io::Error::other(format!("{} is still mounted", path.display())));
        }

        let _guard = CHANGING.lock();
        match fs::remove_dir(&path) {
            Err(error) if error.kind() == NotADirectory => fs::remove_file(&path)?,
            Err(error) if error.kind() == DirectoryNotEmpty => {
                warn!(path = %path.display(), "a CSI driver has left files, which are kept");
            }
            Err(error) if error.kind() != NotFound => return Err(error),
            _ => {}
        }

        let files = self.device_link(root).into_iter().chain([directory.join(FILE)]);
        for file in files {
            match fs::remove_file(&file) {
                Err(error) if error.kind() != NotFound => return Err(error),
                _ => remove_empty_parents(root, &file),
            }
        }
        remove_empty_parents(root, &path);
        Ok(())
    }
}

/// Stops below `pods` and `plugins`.
fn remove_empty_parents(root: &Path, path: &Path) {
    for parent in path.ancestors().skip(1).take_while(|parent| parent.parent() != Some(root)) {
        if fs::remove_dir(parent).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            return;
        }
    }
}

/// Reads all records.
pub(super) fn read_all(root: &Path) -> io::Result<Vec<Record>> {
    let mut parents = paths_in(&root.join(OF_NODE))?;
    for pod in paths_in(&root.join("pods"))? {
        parents.extend(["volumes", "plugins"].map(|kind| pod.join(kind).join(OF_POD)));
    }

    let mut records = Vec::new();
    for parent in parents {
        for directory in paths_in(&parent)? {
            use io::ErrorKind::{NotADirectory, NotFound};
            let bytes = match fs::read(directory.join(FILE)) {
                Err(error) if matches!(error.kind(), NotFound | NotADirectory) => continue,
                bytes => bytes?,
            };
            let record = serde_json::from_slice::<Record>(&bytes).ok();
            records.extend(record.filter(|it| it.is_valid() && it.directory(root) == directory));
        }
    }
    Ok(records)
}
