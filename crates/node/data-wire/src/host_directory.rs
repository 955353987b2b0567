//! The directories of a host that may be backed up and replaced.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The kernel and the system keep no data of applications below these.
const SYSTEM: [&str; 7] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/var/lib/kubelet", "/lib/modules"];

/// The host runs what is below these, or takes its settings from there.
const CONFIGURATION: [&str; 8] =
    ["/etc", "/usr", "/lib", "/lib64", "/bin", "/sbin", "/boot", "/var/spool"];

/// Containers mount these to watch or manage the host. Other directories below them may be an app's.
const HOST_ROOTS: [&str; 10] = [
    "/",
    "/etc",
    "/tmp",
    "/usr",
    "/usr/local",
    "/usr/share",
    "/usr/src",
    "/var",
    "/var/lib",
    "/var/tmp",
];

/// Everything below these belongs to the operating system, or to a container runtime.
const HOST_TREES: [&str; 23] = [
    "/bin",
    "/boot",
    "/etc/cni",
    "/etc/kubernetes",
    "/etc/localtime",
    "/etc/pki",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib",
    "/lib64",
    "/opt/cni",
    "/sbin",
    "/snap",
    "/tmp/.X11-unix",
    "/usr/bin",
    "/usr/lib",
    "/usr/sbin",
    "/usr/share/zoneinfo",
    "/var/cache",
    "/var/lib/cni",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/log",
];

const PATH_BYTES_MAX: usize = 512;

/// Whether a path has devices, sockets and the like.
#[must_use]
pub fn is_system_path(path: &Path) -> bool {
    // Removable disks are mounted there.
    !path.starts_with("/run/media") && SYSTEM.iter().any(|system| path.starts_with(system))
}

/// Whether a path has the host's own files, and so no data of the apps that mount it.
#[must_use]
pub fn belongs_to_host(path: &Path) -> bool {
    // The data of Docker's volumes is an app's, wherever it is.
    let is_in_volume = path.parent().is_some_and(|it| it.starts_with("/var/lib/docker/volumes"));
    is_system_path(path)
        || HOST_ROOTS.iter().any(|root| path == Path::new(root))
        || (!is_in_volume && HOST_TREES.iter().any(|above| path.starts_with(above)))
}

/// Whether a path is below a directory with the host's programs or settings, such as `/etc`.
#[must_use]
pub fn is_in_configuration(path: &Path) -> bool {
    CONFIGURATION.iter().any(|above| path.starts_with(above))
}

/// Whether a path is a whole home directory, or all of them. These hold keys and login scripts.
#[must_use]
pub fn is_home(path: &Path) -> bool {
    let homes = Path::new("/home");
    path == Path::new("/root") || path == homes || path.parent() == Some(homes)
}

/// Whether files in this directory can change what the host does, as in `/etc` or `~/.ssh`.
pub fn configures_host(path: &str) -> bool {
    path.contains("/.") || is_in_configuration(Path::new(path))
}

/// Checks that a path can be the name of a saved bind, in commands and in the tags of snapshots.
///
/// # Errors
/// Why it cannot.
pub fn check_name(text: &str) -> Result<(), &'static str> {
    let path = Path::new(text);
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        Err("must be an absolute path, and can't contain `..`")
    } else if path.parent().is_none() || is_system_path(path) {
        Err("belongs to the system")
    } else if text.contains([',', '@']) || text.contains("{{") || text.contains(char::is_control) {
        Err("has a comma, an @, a placeholder or a control character")
    } else if text.len() > PATH_BYTES_MAX {
        Err("is longer than 512 bytes")
    } else {
        Ok(())
    }
}

/// A directory of the host, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDirectory {
    pub path: String,
    /// The only other place to which symbolic links may lead the path. A container may be able to
    /// replace a part of the path with a link.
    pub resolved: String,
}

impl HostDirectory {
    /// The path without symbolic links.
    ///
    /// # Errors
    /// When it leads to a place that must not be read or replaced.
    pub fn locate(&self, data_dir: &Path) -> io::Result<PathBuf> {
        let refuse = |why: &str| io::Error::other(format!("{} {why}", self.path));
        check_name(&self.path).map_err(refuse)?;
        let (found, data_dir) = (resolve(Path::new(&self.path))?, resolve(data_dir)?);

        if found != Path::new(&self.path) && found != Path::new(&self.resolved) {
            return Err(refuse(&format!(
                "now points to {} through a symbolic link",
                found.display()
            )));
        }
        check_name(&found.to_string_lossy()).map_err(refuse)?;
        if found.starts_with(&data_dir) || data_dir.starts_with(&found) {
            return Err(refuse("overlaps Pontoon's data directory"));
        }
        if found.exists() && !found.is_dir() {
            return Err(refuse("is not a directory; mount its parent directory instead"));
        }
        Ok(found)
    }
}

/// Follows the links in the part of a path that exists.
///
/// # Errors
/// If that part cannot be read.
pub fn resolve(path: &Path) -> io::Result<PathBuf> {
    match (fs::canonicalize(path), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name)))
            if error.kind() == ErrorKind::NotFound && !path.is_symlink() =>
        {
            Ok(resolve(parent)?.join(name))
        }
        (found, _) => found
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}
