//! A node's `/var/log/pods` and `/var/log/containers`, with the kubelet's names.
//!
//! Both lie in the data directory, because a host can have several nodes. The logs in them are hard
//! links, so a reader needs no other mount, and no mount has to propagate. All functions block.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use data_encoding::HEXLOWER;
use jiff::Timestamp;
use sha2::{Digest, Sha256};

use crate::dirs::is_real_directory;
use crate::host_mounts::remove_tree;
use crate::links::{paths_in, replace_link};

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

    /// The names of the two directories, with their paths on the node.
    pub fn parts(&self) -> [(&'static str, PathBuf); 2] {
        PARTS.map(|part| (part, self.root.join(part)))
    }

    /// Creates the two directories. They stay until [`Self::remove`], because pods mount them.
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

    /// Shows the logs of exactly these pods. Files that a shipper keeps beside them stay.
    ///
    /// # Errors
    /// The first error. The other pods are shown nevertheless.
    pub fn show(&self, pods: &[LoggedPod]) -> io::Result<()> {
        let (mut links, mut result) = (BTreeSet::new(), Ok(()));
        for pod in pods {
            result = result.and(self.show_pod(pod, &mut links));
        }

        for link in paths_in(&self.root.join(CONTAINERS))? {
            if !links.contains(&link) && link.is_symlink() {
                result = result.and(fs::remove_file(&link));
            }
        }
        let names: BTreeSet<String> = pods.iter().map(LoggedPod::directory_name).collect();
        for directory in paths_in(&self.root.join(PODS))? {
            // Any other name is that of a directory in which a pod keeps its own files.
            let name = name_of(&directory);
            let is_of_pod = name.split('_').count() == 3;
            if is_of_pod && !names.contains(name) && is_real_directory(&directory) {
                result = result.and(remove_tree(&directory));
            }
        }
        result
    }

    /// Adds the pod's links in `containers` to `links`.
    fn show_pod(&self, pod: &LoggedPod, links: &mut BTreeSet<PathBuf>) -> io::Result<()> {
        let of_pod = Path::new(PODS).join(pod.directory_name());
        for source in paths_in(&pod.logs)? {
            let container = name_of(&source);
            let shown = self.root.join(&of_pod).join(container);
            create_directory(&self.root.join(&of_pod))?;
            create_directory(&shown)?;

            // A rotated file counts, because a run has no other in the middle of a rotation.
            let files = paths_in(&source)?;
            let runs: BTreeSet<&str> = files.iter().map(|file| run_of(file)).collect();
            for run in &runs {
                let name = format!("{run}.log");
                follow(&source.join(&name), &shown, &name)?;
                let link = self.root.join(CONTAINERS).join(pod.link_name(container, run));
                let target = Path::new(HOST_LOGS).join(&of_pod).join(container).join(&name);
                replace_link(&target, &link)?;
                links.insert(link);
            }
            for file in paths_in(&shown)? {
                if !runs.contains(run_of(&file)) {
                    fs::remove_file(&file)?;
                }
            }
        }
        Ok(())
    }

    /// Removes the directories, and the mount points in `host` that no other node uses. No pod may
    /// have them mounted.
    ///
    /// # Errors
    /// If the directories cannot be deleted.
    pub fn remove(&self, host: &Path) -> io::Result<()> {
        if !self.root.exists() {
            return Ok(());
        }
        for directory in PARTS.map(|part| host.join(part)) {
            if fs::remove_file(directory.join(self.claim())).is_ok() {
                fs::remove_dir(&directory).ok();
            }
        }
        remove_tree(&self.root)
    }
}

/// Makes `name` in `directory` the same file as `source`. The file that had the name is renamed as
/// by the kubelet, so that a shipper can finish it, and replaces the one that was rotated before.
fn follow(source: &Path, directory: &Path, name: &str) -> io::Result<()> {
    let Ok(current) = fs::symlink_metadata(source) else { return Ok(()) };
    let shown = directory.join(name);
    if let Ok(old) = fs::symlink_metadata(&shown) {
        if old.ino() == current.ino() {
            return Ok(());
        }
        let prefix = format!("{name}.");
        for file in paths_in(directory)? {
            if name_of(&file).starts_with(&prefix) {
                fs::remove_file(&file)?;
            }
        }
        let time = Timestamp::from_second(old.mtime()).unwrap_or(Timestamp::UNIX_EPOCH);
        fs::rename(&shown, directory.join(format!("{prefix}{}", time.strftime("%Y%m%d-%H%M%S"))))?;
    }
    match fs::hard_link(source, &shown) {
        // It was rotated or removed just now.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        linked => linked,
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

pub(crate) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The `3` of `3.log` and `3.log.1`.
fn run_of(file: &Path) -> &str {
    name_of(file).split('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts of the files in a directory, in the order of their names.
    fn texts(directory: &Path) -> Vec<String> {
        let files: BTreeSet<PathBuf> = paths_in(directory).unwrap().into_iter().collect();
        files.iter().map(|file| fs::read_to_string(file).unwrap()).collect()
    }

    #[test]
    fn a_log_is_followed_across_rotations_and_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let (logs, source) = (KubeletLogs::new(dir.path()), dir.path().join("logs/main"));
        let [namespace, name, uid] = ["shop", "web", "u-1"].map(str::to_owned);
        let pods = [LoggedPod { namespace, name, uid, logs: dir.path().join("logs") }];
        let shown = logs.on_node(Path::new("/var/log/pods/shop_web_u-1/main")).unwrap();
        let links = || paths_in(&logs.root.join(CONTAINERS)).unwrap();
        fs::create_dir_all(&source).unwrap();

        fs::write(source.join("0.log"), "").unwrap();
        logs.show(&pods).unwrap();
        fs::write(source.join("0.log"), "a").unwrap();
        assert_eq!(texts(&shown), ["a"]);

        for (new, expected) in [("b", ["b", "a"]), ("c", ["c", "b"])] {
            fs::rename(source.join("0.log"), source.join("0.log.1")).unwrap();
            logs.show(&pods).unwrap();
            fs::write(source.join("0.log"), new).unwrap();
            logs.show(&pods).unwrap();
            assert_eq!(texts(&shown), expected);
        }

        fs::remove_file(source.join("0.log")).unwrap();
        fs::remove_file(source.join("0.log.1")).unwrap();
        fs::write(source.join("2.log"), "d").unwrap();
        logs.show(&pods).unwrap();
        assert_eq!(texts(&shown), ["d"]);
        let [link]: [PathBuf; 1] = links().try_into().unwrap();
        let id = name_of(&link).strip_prefix("web_shop_main-").unwrap();
        assert_eq!(id.strip_suffix(".log").unwrap().len(), 64);
        let target = fs::read_link(&link).unwrap();
        assert_eq!(target, Path::new("/var/log/pods/shop_web_u-1/main/2.log"));

        let positions = logs.root.join("pods/positions");
        fs::create_dir(&positions).unwrap();
        logs.show(&[]).unwrap();
        assert!(!shown.exists() && links().is_empty() && positions.exists());
        assert_eq!(texts(&source), ["d"]);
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
