//! Finds the files of a claim that is not on this node's disk, through a pod that has it mounted.

use std::fs;
use std::path::{Path, PathBuf};

use pontoon_model::volumes::claim_name;
use pontoon_mounts::PodDirs;

use super::Agent;

impl Agent {
    /// The paths at which this process can read a claim's volume, one for each pod that has it
    /// mounted. Each is valid while its pod's sandbox lives. Blocking, but the volume itself is
    /// not accessed.
    #[must_use]
    pub fn mounts_of_claim(&self, namespace: &str, claim: &str) -> Vec<PathBuf> {
        let config = self.config();
        let mounts = self.pod_snapshots().into_iter().filter_map(|snapshot| {
            let meta = &snapshot.pod.metadata;
            let (name, uid) = (meta.name.as_deref()?, meta.uid.as_deref()?);
            let mut volumes = snapshot.pod.spec.as_ref()?.volumes.iter().flatten();
            let volume = volumes.find(|it| claim_name(name, it).as_deref() == Some(claim));
            let volume = volume.filter(|_| meta.namespace.as_deref() == Some(namespace))?;

            let path = self.csi().path_of(uid, &volume.name).unwrap_or_else(|| {
                PodDirs::new(&config.data_dir, &config.run_dir, uid).run_volume(&volume.name)
            });
            mount_in_sandbox(&path, snapshot.sandbox.as_ref()?.pid())
        });
        mounts.collect()
    }
}

/// The way to a path in a sandbox. `None` unless something is mounted there: an empty mount point
/// must not pass for the volume.
fn mount_in_sandbox(path: &Path, sandbox: u32) -> Option<PathBuf> {
    let path = fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?);

    let mounts = pontoon_files::mounts::of_process(&sandbox.to_string()).ok()?;
    let is_mounted = mounts.iter().any(|mount| mount.mount_point == path);
    is_mounted.then_some(PathBuf::from(format!("/proc/{sandbox}/root{}", path.to_str()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_counts() {
        let (dir, me) = (tempfile::tempdir().unwrap(), std::process::id());
        let proc = mount_in_sandbox(Path::new("/proc"), me);

        assert_eq!(proc, Some(format!("/proc/{me}/root/proc").into()));
        assert_eq!(mount_in_sandbox(dir.path(), me), None);
    }
}
