//! The directories of pods in the kubelet's directory, where backup tools look for volumes. Those
//! of CSI drivers are there anyway. This binds the others beside them.
//!
//! Nothing here deletes a tree: only empty directories and our marks are removed. All functions
//! block.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};

use crate::host_mounts::unmount_below;
use crate::kubelet_logs::name_of;
use crate::links::paths_in;

/// Marks a pod's directory as ours, so that the mounts of a kubelet are left alone.
const MARK: &str = "pontoon-volumes";
const EMPTY_DIR: &str = "kubernetes.io~empty-dir";
const LOCAL: &str = "kubernetes.io~local-volume";

static CHANGING: Mutex<()> = Mutex::new(());

/// A volume of a pod. Its names must be safe in a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShownVolume {
    /// An `emptyDir` on the disk.
    EmptyDir { name: String, directory: PathBuf },
    /// A claim on this node, with the name of its PersistentVolume and the pod's link to its data.
    Local { name: String, link: PathBuf },
}

impl ShownVolume {
    /// Its mount point in the directory of a pod, and its data. `None` unless it is set up.
    fn bind_in(&self, pod: &Path) -> Option<(PathBuf, PathBuf)> {
        let (kind, name, source) = match self {
            Self::EmptyDir { name, directory } => (EMPTY_DIR, name, directory.clone()),
            Self::Local { name, link } => (LOCAL, name, fs::read_link(link).ok()?),
        };
        source.is_dir().then(|| (pod.join("volumes").join(kind).join(name), source))
    }
}

/// The volumes of each pod, by its uid.
pub type ShownPods = BTreeMap<String, Vec<ShownVolume>>;

/// Shows exactly these pods in the kubelet's directory `root`. Returns the first error; the other
/// pods are shown nevertheless.
pub(crate) fn show(root: &Path, pods: &ShownPods) -> io::Result<()> {
    let _guard = CHANGING.lock();
    // The kernel lists mounts by their real paths.
    let parent = match fs::canonicalize(root.join("pods")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        parent => parent?,
    };

    let mut result = Ok(());
    for directory in paths_in(&parent)? {
        if !pods.contains_key(name_of(&directory)) && directory.join(MARK).exists() {
            result = result.and(remove_pod(&directory));
        }
    }
    for (uid, volumes) in pods {
        result = result.and(show_pod(&parent.join(uid), volumes));
    }
    result
}

fn show_pod(directory: &Path, volumes: &[ShownVolume]) -> io::Result<()> {
    if !directory.join(MARK).exists() {
        fs::create_dir_all(directory)?;
        fs::write(directory.join(MARK), "")?;
    }

    let binds: BTreeMap<PathBuf, PathBuf> =
        volumes.iter().filter_map(|volume| volume.bind_in(directory)).collect();
    unbind_others(directory, &binds)?;
    for (target, source) in &binds {
        if !is_same(source, target) {
            fs::create_dir_all(target)?;
            mount_bind(source, target)?;
            // Otherwise its unmount would also end the mounts that are made in the volume later.
            mount_change(target, MountPropagationFlags::PRIVATE)?;
        }
    }
    Ok(())
}

/// Removes the pod's binds, but for those that have the source which `kept` has for their path.
fn unbind_others(directory: &Path, kept: &BTreeMap<PathBuf, PathBuf>) -> io::Result<()> {
    for kind in [EMPTY_DIR, LOCAL] {
        let parent = directory.join("volumes").join(kind);
        for target in paths_in(&parent)? {
            if !kept.get(&target).is_some_and(|source| is_same(source, &target)) {
                unmount_below(&target)?;
                // This also ends the copies of the mount in containers without propagation.
                fs::remove_dir(&target).ok();
            }
        }
        fs::remove_dir(&parent).ok();
    }
    Ok(())
}

fn remove_pod(directory: &Path) -> io::Result<()> {
    unbind_others(directory, &BTreeMap::new())?;
    fs::remove_file(directory.join(MARK))?;
    // They stay while a CSI volume is in them, and are then removed with its record.
    fs::remove_dir(directory.join("volumes")).ok();
    fs::remove_dir(directory).ok();
    Ok(())
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_bound_while_its_pod_is_shown_and_keeps_its_data() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let [root, data, link] = ["kubelet", "data", "link"].map(|name| dir.path().join(name));
        let foreign = root.join("pods/other/volumes").join(LOCAL).join("pv");
        fs::create_dir_all(&foreign).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(data.join("table"), "rows").unwrap();
        let volume = ShownVolume::Local { name: "pv".to_owned(), link: link.clone() };
        let pods = ShownPods::from([("u-1".to_owned(), vec![volume])]);
        let pod = root.join("pods/u-1");

        show(&root, &pods).unwrap();
        assert!(pod.exists() && !pod.join("volumes").exists(), "it is not set up yet");

        std::os::unix::fs::symlink(&data, &link).unwrap();
        let shown = show(&root, &pods).and_then(|()| show(&root, &pods));
        let read = fs::read_to_string(pod.join("volumes").join(LOCAL).join("pv/table"));
        show(&root, &ShownPods::new()).unwrap();

        shown.unwrap();
        assert_eq!(read.unwrap(), "rows");
        assert!(!pod.exists() && data.join("table").exists() && foreign.exists());
    }
}
