//! The kubelet's directory. The manifests of plugins name it as `/var/lib/kubelet`, which only one
//! node of a host can have. Any other node keeps the directory elsewhere, and translates: its pods
//! mount that directory when they ask for the usual one.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use pontoon_files::write_private;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// The path by which plugins know the directory.
pub const KUBELET_DIR: &str = "/var/lib/kubelet";

const PLUGINS: &str = "plugins";
const REGISTRY: &str = "plugins_registry";
const PODS: &str = "pods";
const DEVICE_PLUGINS: &str = "device-plugins";
const SUBDIRECTORIES: [&str; 4] = [PLUGINS, REGISTRY, PODS, DEVICE_PLUGINS];

/// The name of the directory in a node's data directory.
pub const IN_DATA_DIR: &str = "kubelet";
/// The file that names the data directory of the node to which the directory belongs.
const OWNER_FILE: &str = "pontoon-data-dir";
/// The file in the data directory that says where the directory is, unless it is in there.
const PLACE_FILE: &str = "kubelet-dir";
/// Files that a kubelet writes, also the one in k3s, and that no plugin does.
const KUBELET_FILES: [&str; 4] =
    ["cpu_manager_state", "memory_manager_state", "pki", "config.yaml"];
/// How deep [`KubeletDir::remove`] looks for what is left.
const DEPTH_MAX: usize = 8;

/// Where a node keeps the kubelet's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubeletDir {
    root: PathBuf,
    data_dir: PathBuf,
    problem: Option<String>,
}

impl KubeletDir {
    /// The directory in a node's data directory.
    #[must_use]
    pub fn in_data_dir(data_dir: &Path) -> Self {
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self { root: data_dir.join(IN_DATA_DIR), data_dir, problem: None }
    }

    /// The directory at `wanted`, unless somebody else uses that. A node stays with the directory
    /// that it has, because volumes may be mounted there. Changes nothing. Blocking.
    #[must_use]
    pub fn choose(data_dir: &Path, wanted: Option<&Path>) -> Self {
        let chosen = Self::choose_anew(data_dir, wanted);
        let last = read_path(&data_dir.join(PLACE_FILE));
        let last = last.unwrap_or_else(|| chosen.data_dir.join(IN_DATA_DIR));
        if last == chosen.root || !has_volumes(&last) {
            return chosen;
        }

        let (old, new) = (last.display(), chosen.root.display());
        let problem = format!(
            "CSI volumes are mounted in {old}, so this node does not move to {new}: drain it, and \
             restart its daemon"
        );
        Self { root: last, problem: Some(problem), ..chosen }
    }

    fn choose_anew(data_dir: &Path, wanted: Option<&Path>) -> Self {
        let own = Self::in_data_dir(data_dir);
        let Some(wanted) = wanted.filter(|wanted| *wanted != own.root) else { return own };
        let (chosen, path) = (Self { root: wanted.to_owned(), ..own.clone() }, wanted.display());

        if owner(wanted).as_ref() == Some(&own.data_dir) {
            let problem = has_kubelet(wanted).then(|| {
                format!(
                    "a kubelet has begun to use {path} too, so plugins may register with the wrong \
                     one: remove that kubelet, or drain this node and change its --kubelet-dir"
                )
            });
            return Self { problem, ..chosen };
        }

        let instead = own.root.display();
        let Some(user) = other_user(wanted) else { return chosen };
        let problem = format!(
            "{user} uses {path}, so this node leaves it alone. Its pods get {instead} in that \
             place, which works for all CSI drivers but those that enter the host's mount \
             namespace; --kubelet-dir {instead} accepts that"
        );
        Self { problem: Some(problem), ..own }
    }

    /// Why the node does not have the directory that it wants, or not for itself.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The data directory of the node.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The directory in which plugins open sockets to be registered.
    #[must_use]
    pub fn registry(&self) -> PathBuf {
        self.root.join(REGISTRY)
    }

    /// The directory of the sockets of device plugins, and of `kubelet.sock`.
    #[must_use]
    pub fn device_plugins(&self) -> PathBuf {
        self.root.join(DEVICE_PLUGINS)
    }

    /// The node's path for one that a manifest or a plugin names. Only the directory itself and the
    /// parts that plugins use are translated.
    #[must_use]
    pub fn on_node(&self, path: &Path) -> PathBuf {
        match path.strip_prefix(KUBELET_DIR) {
            Ok(rest) if rest.as_os_str().is_empty() => self.root.clone(),
            Ok(rest) if SUBDIRECTORIES.iter().any(|name| rest.starts_with(name)) => {
                self.root.join(rest)
            }
            _ => path.to_owned(),
        }
    }

    /// Creates what is missing of the directory, and marks it as this node's. Blocking.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn create(&self) -> io::Result<()> {
        let create = |path: &Path| fs::DirBuilder::new().recursive(true).mode(0o750).create(path);
        create(&self.root)?;
        if !self.is_in_data_dir() && owner(&self.root).as_ref() != Some(&self.data_dir) {
            write_private(&self.root.join(OWNER_FILE), self.data_dir.as_os_str().as_bytes())?;
        }
        let place = self.data_dir.join(PLACE_FILE);
        if self.is_in_data_dir() {
            fs::remove_file(place).ok();
        } else if read_path(&place).as_ref() != Some(&self.root) {
            write_private(&place, self.root.as_os_str().as_bytes())?;
        }
        SUBDIRECTORIES.iter().try_for_each(|name| create(&self.root.join(name)))
    }

    /// Removes the sockets and the empty directories, once no plugin runs. Files stay, because they
    /// may be a driver's data, and no mount is entered. Blocking.
    pub fn remove(&self) {
        let is_own = self.is_in_data_dir() || owner(&self.root).as_ref() == Some(&self.data_dir);
        if !is_own || has_kubelet(&self.root) {
            return;
        }

        for name in SUBDIRECTORIES {
            prune(&self.root.join(name), 0);
        }
        if SUBDIRECTORIES.iter().all(|name| !self.root.join(name).exists()) {
            fs::remove_file(self.root.join(OWNER_FILE)).ok();
            fs::remove_dir(&self.root).ok();
            fs::remove_file(self.data_dir.join(PLACE_FILE)).ok();
        }
    }

    fn is_in_data_dir(&self) -> bool {
        self.root == self.data_dir.join(IN_DATA_DIR)
    }
}

/// Who uses a kubelet's directory, for a node that does not. Blocking.
fn other_user(root: &Path) -> Option<String> {
    if has_kubelet(root) {
        return Some("a kubelet or k3s".to_owned());
    }
    let data_dir = owner(root).filter(|data_dir| data_dir.exists())?;
    Some(format!("the node with the data directory {}", data_dir.display()))
}

fn owner(root: &Path) -> Option<PathBuf> {
    read_path(&root.join(OWNER_FILE))
}

/// Whether a CSI volume may be published or staged in the directory.
fn has_volumes(root: &Path) -> bool {
    !is_empty(&root.join(PODS)) || !is_empty(&root.join(PLUGINS).join("kubernetes.io/csi"))
}

fn read_path(file: &Path) -> Option<PathBuf> {
    let bytes = fs::read(file).ok()?;
    Some(std::ffi::OsStr::from_bytes(&bytes).into())
}

/// Whether a kubelet uses this directory, or has done so. Blocking.
#[must_use]
pub fn has_kubelet(root: &Path) -> bool {
    KUBELET_FILES.iter().any(|name| root.join(name).exists())
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).map_or(true, |mut entries| entries.next().is_none())
}

/// Removes the sockets in a tree, and the directories that are empty then.
fn prune(directory: &Path, depth: usize) {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    let found = statx(CWD, directory, flags, StatxFlags::empty());
    let is_plain = found.is_ok_and(|it| !it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    if !is_plain || depth > DEPTH_MAX {
        return;
    }

    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => prune(&entry.path(), depth + 1),
            Ok(kind) if kind.is_socket() => drop(fs::remove_file(entry.path())),
            _ => {}
        }
    }
    fs::remove_dir(directory).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_parts_for_plugins_are_translated() {
        let dir = KubeletDir::in_data_dir(Path::new("/d"));
        let on_node = |path: &str| dir.on_node(Path::new(path));

        assert_eq!(on_node("/var/lib/kubelet/"), Path::new("/d/kubelet"));
        assert_eq!(on_node("/var/lib/kubelet/plugins/a/b"), Path::new("/d/kubelet/plugins/a/b"));
        for other in ["/var/lib/kubelet/config.json", "/var/lib/kubelets", "/var/lib"] {
            assert_eq!(on_node(other), Path::new(other));
        }
    }

    #[test]
    fn the_directory_of_another_node_or_a_kubelet_is_left_alone() {
        let host = tempfile::tempdir().unwrap();
        let [first, second, wanted] = ["1", "2", "kubelet"].map(|name| host.path().join(name));
        fs::create_dir(&first).unwrap();
        let choose = |data_dir: &Path| KubeletDir::choose(data_dir, Some(&wanted));

        choose(&first).create().unwrap();
        assert_eq!((choose(&first).root(), choose(&first).problem()), (&*wanted, None));
        assert_eq!(choose(&second).root(), second.join("kubelet"));
        assert!(choose(&second).problem().unwrap().starts_with("the node with the data"));

        fs::create_dir(wanted.join("pods/uid")).unwrap();
        assert_eq!(KubeletDir::choose(&first, None).root(), wanted, "a volume may be mounted");

        choose(&first).remove();
        assert!(!wanted.exists());

        fs::create_dir_all(wanted.join("pods")).unwrap();
        fs::write(wanted.join("cpu_manager_state"), "").unwrap();
        assert!(choose(&first).problem().unwrap().starts_with("a kubelet or k3s uses"));
        choose(&first).create().unwrap();
        choose(&first).remove();
        assert_eq!(fs::read_dir(&wanted).unwrap().count(), 2);
    }

    #[test]
    fn the_files_of_a_driver_outlive_the_node() {
        let data_dir = tempfile::tempdir().unwrap();
        let dir = KubeletDir::in_data_dir(data_dir.path());
        dir.create().unwrap();
        fs::create_dir_all(dir.root().join("plugins/driver/empty")).unwrap();
        fs::write(dir.root().join("plugins/driver/state"), "").unwrap();

        dir.remove();
        assert!(dir.root().join("plugins/driver/state").exists());
        assert!(!dir.root().join("plugins/driver/empty").exists() && !dir.registry().exists());
    }
}
