//! A node's `/var/log/pods` and `/var/log/containers`, with the kubelet's names.
//!
//! Both lie in the data directory, because a host can have several nodes. Each pod's directory is
//! an empty mount point on the host, and a read-only [bind mount](crate::sandbox_binds) of the
//! pod's logs for the readers. So they see the real files, and a rotation needs no daemon. All
//! functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::dirs::is_real_directory;
use crate::host_mounts::remove_tree;
use crate::links::{name_of, paths_in, replace_link};
use crate::sandbox_binds::{Bind, bind_in_sandboxes};

/// The directory in which a kubelet has the two others.
pub const HOST_LOGS: &str = "/var/log";

const PODS: &str = "pods";
const CONTAINERS: &str = "containers";
const PARTS: [&str; 2] = [PODS, CONTAINERS];
/// Begins the name of the file with which a node says that it uses a mount point on the host.
const CLAIM: &str = ".pontoon-";
/// The kubelet cuts the name of a link to this length, before it appends `.log`.
const STEM_MAX: usize = 251;

/// A pod whose logs are shown. Its names must be safe in a path.
#[derive(Clone, Debug)]
pub struct LoggedPod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// See [`PodDirs::logs`](crate::PodDirs::logs).
    pub logs: PathBuf,
}

impl LoggedPod {
    fn directory_name(&self) -> String {
        format!("{}_{}_{}", self.namespace, self.name, self.uid)
    }

    /// Shippers expect an ID of 64 hexadecimal digits, so this has the hash of the container's.
    fn link_name(&self, container: &str, run: &str) -> String {
        let id = HEXLOWER.encode(&Sha256::digest(format!("{}.{container}.{run}", self.uid)));
        let stem = format!("{}_{}_{container}-{id}", self.name, self.namespace);
        format!("{}.log", stem.get(..STEM_MAX).unwrap_or(&stem))
    }
}

/// The kubelet's log directories of one node.
#[derive(Clone, Debug)]
pub struct KubeletLogs {
    root: PathBuf,
}

impl KubeletLogs {
    pub fn new(data_dir: &Path) -> Self {
        let root = data_dir.join("kubelet-logs");
        Self { root: std::path::absolute(&root).unwrap_or(root) }
    }

    /// The node's path for a path in one of the two directories.
    pub fn on_node(&self, path: &Path) -> Option<PathBuf> {
        let rest = path.strip_prefix(HOST_LOGS).ok()?;
        PARTS.iter().any(|part| rest.starts_with(part)).then(|| self.root.join(rest))
    }

    /// Whether a path of the node is in one of the two directories.
    pub fn contains(&self, path: &Path) -> bool {
        path.starts_with(&self.root)
    }

    /// The names of the two directories, with their paths on the node.
    pub fn parts(&self) -> [(&'static str, PathBuf); 2] {
        PARTS.map(|part| (part, self.root.join(part)))
    }

    /// Creates the two directories. They stay until [`Self::release`], because pods mount them.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn create(&self) -> io::Result<()> {
        PARTS.iter().try_for_each(|part| create_directory(&self.root.join(part)))
    }

    /// Creates the mount points in the host's log directory. Each node that uses one has a file in
    /// it, so only the last node can remove it. A directory of somebody else is left as it is.
    ///
    /// # Errors
    /// If `host` cannot be written.
    pub fn claim_mount_points(&self, host: &Path) -> io::Result<()> {
        self.create()?;
        for directory in PARTS.map(|part| host.join(part)) {
            let is_claim = |path: &PathBuf| name_of(path).starts_with(CLAIM);
            if !directory.exists() || paths_in(&directory)?.iter().any(is_claim) {
                fs::DirBuilder::new().recursive(true).mode(0o755).create(&directory)?;
                fs::write(directory.join(self.claim()), "")?;
            }
        }
        Ok(())
    }

    fn claim(&self) -> String {
        format!("{CLAIM}{}", HEXLOWER.encode(&Sha256::digest(self.root.as_os_str().as_bytes())))
    }

    /// Shows the logs of these pods in the sandboxes with the pids `readers`.
    ///
    /// # Errors
    /// The first error. The other pods are shown nevertheless.
    pub fn show(&self, pods: &[LoggedPod], readers: &[u32]) -> io::Result<()> {
        self.create()?;
        let parent = fs::canonicalize(self.root.join(PODS))?;
        let (mut binds, mut result) = (Vec::new(), Ok(()));
        for pod in pods.iter().filter(|pod| pod.logs.is_dir()) {
            let target = parent.join(pod.directory_name());
            result = result.and(create_directory(&target));
            binds.push(Bind { source: pod.logs.clone(), sandbox: None, target, read_only: true });
        }
        result = result.and(bind_in_sandboxes(readers, &parent, &binds));

        // Last, because a shipper may look only once at a link that leads nowhere.
        for (link, target) in pods.iter().flat_map(|pod| self.links(pod)) {
            result = result.and(replace_link(&target, &link));
        }
        result
    }

    /// The pod's links in `containers` with their targets, one for each run that has a log.
    fn links(&self, pod: &LoggedPod) -> BTreeMap<PathBuf, PathBuf> {
        let shown = Path::new(HOST_LOGS).join(PODS).join(pod.directory_name());
        let mut links = BTreeMap::new();
        // The pod may be removed meanwhile.
        for directory in paths_in(&pod.logs).unwrap_or_default() {
            let container = name_of(&directory);
            // A rotated file counts, because a run has no other in the middle of a rotation.
            for file in paths_in(&directory).unwrap_or_default() {
                let run = run_of(&file);
                let link = self.root.join(CONTAINERS).join(pod.link_name(container, run));
                links.insert(link, shown.join(container).join(format!("{run}.log")));
            }
        }
        links
    }

    /// Removes all links and mount points but those of these pods' logs. A shipper's files stay.
    ///
    /// # Errors
    /// If the directories cannot be read, or a link cannot be removed.
    pub fn retain(&self, pods: &[LoggedPod]) -> io::Result<()> {
        let links: BTreeMap<PathBuf, PathBuf> =
            pods.iter().flat_map(|pod| self.links(pod)).collect();
        for link in paths_in(&self.root.join(CONTAINERS))? {
            if !links.contains_key(&link) && link.is_symlink() {
                fs::remove_file(&link)?;
            }
        }

        let names: BTreeSet<String> = pods.iter().map(LoggedPod::directory_name).collect();
        for directory in paths_in(&self.root.join(PODS))? {
            // Any other name is that of a directory in which a pod keeps its own files.
            let name = name_of(&directory);
            if name.split('_').count() == 3 && !names.contains(name) {
                fs::remove_dir(&directory).ok();
            }
        }
        Ok(())
    }

    /// Removes all that [`Self::show`] has created, and the mount points in `host` that no other
    /// node uses. A shipper's own files stay for its next pod. No pod may have them mounted.
    ///
    /// # Errors
    /// As [`Self::retain`].
    pub fn release(&self, host: &Path) -> io::Result<()> {
        if !self.root.exists() {
            return Ok(());
        }
        self.retain(&[])?;
        for part in PARTS {
            if fs::remove_file(host.join(part).join(self.claim())).is_ok() {
                fs::remove_dir(host.join(part)).ok();
            }
            fs::remove_dir(self.root.join(part)).ok();
        }
        fs::remove_dir(&self.root).ok();
        Ok(())
    }

    /// As [`Self::release`], but also deletes a shipper's own files.
    ///
    /// # Errors
    /// If the directories cannot be deleted.
    pub fn remove(&self, host: &Path) -> io::Result<()> {
        self.release(host)?;
        if self.root.exists() { remove_tree(&self.root) } else { Ok(()) }
    }
}

/// A pod may have put something else there, such as a link, which must not be followed.
fn create_directory(path: &Path) -> io::Result<()> {
    if is_real_directory(path) {
        return Ok(());
    }
    fs::remove_file(path).ok();
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path)
}

/// The `3` of `3.log` and `3.log.1`.
fn run_of(file: &Path) -> &str {
    name_of(file).split('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_has_a_link_until_its_log_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let (logs, source) = (KubeletLogs::new(dir.path()), dir.path().join("logs/main"));
        let [namespace, name, uid] = ["shop", "web", "u-1"].map(str::to_owned);
        let pods = [LoggedPod { namespace, name, uid, logs: dir.path().join("logs") }];
        let shown = logs.on_node(Path::new("/var/log/pods/shop_web_u-1")).unwrap();
        let links = || paths_in(&logs.root.join(CONTAINERS)).unwrap();
        fs::create_dir_all(&source).unwrap();
        for name in ["0.log", "0.log.1", "1.log.1"] {
            fs::write(source.join(name), "").unwrap();
        }
        logs.show(&pods, &[]).unwrap();
        assert!(shown.is_dir() && links().len() == 2);

        fs::remove_file(source.join("0.log")).unwrap();
        fs::remove_file(source.join("0.log.1")).unwrap();
        logs.retain(&pods).unwrap();
        let [link]: [PathBuf; 1] = links().try_into().unwrap();
        let id = name_of(&link).strip_prefix("web_shop_main-").unwrap();
        assert_eq!(id.strip_suffix(".log").unwrap().len(), 64);
        let target = fs::read_link(&link).unwrap();
        assert_eq!(target, Path::new("/var/log/pods/shop_web_u-1/main/1.log"));

        let positions = logs.root.join("containers/positions.db");
        fs::write(&positions, "").unwrap();
        logs.release(&dir.path().join("host")).unwrap();
        assert!(!shown.exists() && source.join("1.log.1").exists());
        assert_eq!(links(), [positions]);
    }

    #[test]
    fn the_last_node_removes_the_mount_points_that_nodes_have_made() {
        let dir = tempfile::tempdir().unwrap();
        let host = dir.path().join("log");
        let [first, second] = ["1", "2"].map(|name| KubeletLogs::new(&dir.path().join(name)));
        fs::create_dir_all(host.join(CONTAINERS)).unwrap();
        first.claim_mount_points(&host).unwrap();
        second.claim_mount_points(&host).unwrap();

        first.remove(&host).unwrap();
        assert!(host.join(PODS).exists() && !first.root.exists());
        second.remove(&host).unwrap();
        assert_eq!(paths_in(&host).unwrap(), [host.join(CONTAINERS)]);
    }
}
