//! The directories of pods in the kubelet's directory, where backup tools look for volumes. Those
//! of CSI drivers are there anyway. This [binds](crate::sandbox_binds) the others beside them, from
//! the sandbox of their pod to the sandboxes of the readers.
//!
//! Nothing here deletes a tree: only empty directories and our marks are removed. All functions
//! block.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::links::{name_of, paths_in};
use crate::sandbox_binds::{Bind, bind_in_sandboxes};

const PODS: &str = "pods";
const VOLUMES: &str = "volumes";
/// Marks a pod's directory as ours, so that those of a kubelet are left alone. It has the pid of
/// the sandbox whose volumes are bound.
const MARK: &str = "pontoon-volumes";

/// The kubelet's volume plugin, which names the parent directory of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumePlugin {
    EmptyDir,
    Local,
    Nfs,
}

impl VolumePlugin {
    const ALL: [Self; 3] = [Self::EmptyDir, Self::Local, Self::Nfs];

    fn directory_in(self, pod: &Path) -> PathBuf {
        pod.join(VOLUMES).join(match self {
            Self::EmptyDir => "kubernetes.io~empty-dir",
            Self::Local => "kubernetes.io~local-volume",
            Self::Nfs => "kubernetes.io~nfs",
        })
    }
}

/// A volume of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownVolume {
    pub plugin: VolumePlugin,
    /// For a claim, the name of its PersistentVolume. It must be safe in a path.
    pub name: String,
    /// Its path in the pod's sandbox, or a link to that.
    pub source: PathBuf,
}

/// A pod that gets a directory.
#[derive(Clone, Debug)]
pub struct ShownPod {
    /// It must be safe in a path.
    pub uid: String,
    /// The pid of its sandbox; `None` if it has none, or that is not known yet.
    pub sandbox: Option<u32>,
    pub volumes: Vec<ShownVolume>,
}

/// Shows these pods in the kubelet's directory `root`, and their volumes in the sandboxes with the
/// pids `readers`.
///
/// # Errors
/// The first error. The other pods are shown nevertheless.
pub fn show(root: &Path, pods: &[ShownPod], readers: &[u32]) -> io::Result<()> {
    let parent = fs::canonicalize(root.join(PODS))?;
    let (mut binds, mut result) = (Vec::new(), Ok(()));
    for pod in pods {
        result = result.and(prepare(&parent.join(&pod.uid), pod).map(|new| binds.extend(new)));
    }
    result.and(bind_in_sandboxes(readers, &parent, &binds))
}

/// Creates the pod's directory and mount points, and returns the mounts that they need.
fn prepare(directory: &Path, pod: &ShownPod) -> io::Result<Vec<Bind>> {
    let mark = directory.join(MARK);
    if !mark.exists() {
        fs::create_dir_all(directory)?;
        fs::write(&mark, "")?;
    }

    let marked: Option<u32> = fs::read_to_string(&mark)?.parse().ok();
    let Some(sandbox) = pod.sandbox else {
        // A new daemon has not adopted the sandbox yet, and must not interrupt a backup.
        if !marked.is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists()) {
            remove_mount_points(directory)?;
        }
        return Ok(Vec::new());
    };
    if marked != Some(sandbox) {
        // A new sandbox has a new tmpfs, and may have restored data.
        remove_mount_points(directory)?;
        fs::write(&mark, sandbox.to_string())?;
    }

    let mut binds = Vec::new();
    for ShownVolume { plugin, name, source } in &pod.volumes {
        let target = plugin.directory_in(directory).join(name);
        // A pod can have one claim under two names.
        if !binds.iter().any(|bind: &Bind| bind.target == target) {
            fs::create_dir_all(&target)?;
            let source = source.clone();
            binds.push(Bind { source, sandbox: Some(sandbox), target, read_only: false });
        }
    }
    Ok(binds)
}

/// Removes the directories of all other pods. CSI volumes are not touched.
///
/// # Errors
/// The first error. The other pods are removed nevertheless.
pub fn retain(root: &Path, pods: &[ShownPod]) -> io::Result<()> {
    let uids: BTreeSet<&str> = pods.iter().map(|pod| pod.uid.as_str()).collect();
    let mut result = Ok(());
    for directory in paths_in(&root.join(PODS))? {
        if !uids.contains(name_of(&directory)) && directory.join(MARK).exists() {
            result = result.and(remove_pod(&directory));
        }
    }
    result
}

/// Takes the volumes of a pod from all readers.
pub(crate) fn hide(root: &Path, uid: &str) -> io::Result<()> {
    let directory = root.join(PODS).join(uid);
    if directory.join(MARK).exists() { remove_mount_points(&directory) } else { Ok(()) }
}

fn remove_mount_points(directory: &Path) -> io::Result<()> {
    for parent in VolumePlugin::ALL.map(|plugin| plugin.directory_in(directory)) {
        // One that is not empty has somebody else's files, which stay.
        for target in paths_in(&parent)? {
            fs::remove_dir(&target).ok();
        }
        fs::remove_dir(&parent).ok();
    }
    Ok(())
}

fn remove_pod(directory: &Path) -> io::Result<()> {
    remove_mount_points(directory)?;
    fs::remove_file(directory.join(MARK))?;
    // They stay while a CSI volume is in them, and are then removed with its record.
    fs::remove_dir(directory.join(VOLUMES)).ok();
    fs::remove_dir(directory).ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sandbox_mounts::tests::NamespaceThread;

    #[test]
    fn only_a_reader_sees_a_volume_and_its_data_is_never_deleted() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let [root, data] = ["kubelet", "data"].map(|name| dir.path().join(name));
        let foreign = VolumePlugin::Local.directory_in(&root.join("pods/other")).join("pv");
        fs::create_dir_all(&foreign).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(data.join("table"), "rows").unwrap();
        let (owner, reader) = (NamespaceThread::new(), NamespaceThread::new());
        let (plugin, source) = (VolumePlugin::Local, data.clone());
        let volumes = vec![ShownVolume { plugin, name: "pv".to_owned(), source }];
        let mut pods = [ShownPod { uid: "u-1".to_owned(), sandbox: None, volumes }];
        let pod = root.join("pods/u-1");
        let table = plugin.directory_in(&pod).join("pv/table");
        let read = || fs::read_to_string(format!("/proc/{}/root{}", reader.tid(), table.display()));

        show(&root, &pods, &[reader.tid()]).unwrap();
        assert!(pod.exists() && !pod.join(VOLUMES).exists(), "the pod has no sandbox yet");

        for sandbox in [Some(owner.tid()), Some(owner.tid()), None] {
            pods[0].sandbox = sandbox;
            show(&root, &pods, &[reader.tid()]).unwrap();
            assert_eq!(read().unwrap(), "rows");
            assert!(!table.exists(), "the host has only the mount point");
        }

        retain(&root, &[]).unwrap();
        assert!(read().is_err() && !pod.exists());
        assert!(data.join("table").exists() && foreign.exists());
    }
}
