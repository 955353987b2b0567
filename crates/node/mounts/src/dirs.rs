//! The layout of the directories of pods and volumes. Running pods outlive an upgrade, so these
//! paths never change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A pod's directories.
#[derive(Clone, Debug)]
pub struct PodDirs {
    /// The directory of data that survives a reboot.
    pub data: PathBuf,
    /// The directory of ConfigMaps, Secrets and mounts. It should be on a tmpfs.
    pub run: PathBuf,
}

impl PodDirs {
    /// The directories of the pod with this uid, which must be safe in a path.
    pub fn new(data_dir: &Path, run_dir: &Path, uid: &str) -> Self {
        Self { data: data_dir.join("pods").join(uid), run: run_dir.join("pods").join(uid) }
    }

    /// The uids of the pods that have a directory on this node.
    pub fn uids(data_dir: &Path, run_dir: &Path) -> BTreeSet<String> {
        let parents = [data_dir.join("pods"), run_dir.join("pods")];
        let entries = parents.iter().flat_map(std::fs::read_dir).flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    /// A volume on disk.
    pub fn volume(&self, name: &str) -> PathBuf {
        self.data.join("volumes").join(name)
    }

    /// A volume in memory, one with files from API objects, or the place where a driver publishes.
    pub fn run_volume(&self, name: &str) -> PathBuf {
        self.run.join("volumes").join(name)
    }

    /// The mount point of a share in the place of one of Docker's volumes.
    pub(crate) fn nfs_mount(&self, name: &str) -> PathBuf {
        self.run_volume(&format!("{name}.nfs"))
    }

    /// The mount point of a `subPath`; `index` is the index of the container's volume mount.
    pub fn sub_path(&self, container: &str, index: usize) -> PathBuf {
        self.run.join("subpaths").join(container).join(index.to_string())
    }

    /// The directory of the [exact copy](crate::copies) for one of a container's volume mounts.
    pub fn exact_copy(&self, container: &str, index: usize) -> PathBuf {
        self.run.join("copies").join(container).join(index.to_string())
    }

    /// The directory with a directory of logs for each container.
    pub fn logs(&self) -> PathBuf {
        self.data.join("logs")
    }

    /// The log of one run of a container.
    pub fn log(&self, container: &str, restarts: u32) -> PathBuf {
        self.logs().join(container).join(format!("{restarts}.log"))
    }

    /// The file for a container's termination message.
    pub fn termination_message(&self, container: &str) -> PathBuf {
        self.data.join("termination").join(container)
    }
}

/// The temporary path at which a volume is prepared. It is renamed when it is complete, so
/// containers never see it.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    temporary.into()
}

/// The directory with a node's volumes. PersistentVolumes have its path, which must stay the same.
pub fn volumes_dir(data_dir: &Path) -> PathBuf {
    std::fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned()).join("volumes")
}

/// Whether a path is a directory, and not a link to one.
pub(crate) fn is_real_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
}
