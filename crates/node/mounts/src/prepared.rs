//! The output of this crate: a volume that containers can mount.

use std::path::PathBuf;

use crate::spec::{NfsShare, Tmpfs};

/// A volume that is set up.
#[derive(Clone, Debug, PartialEq)]
pub struct PreparedVolume {
    /// The path in the sandbox's mount namespace.
    pub path: PathBuf,
    pub medium: Medium,
    /// Read-only for all containers, whatever their mounts say.
    pub read_only: bool,
}

/// Where the files of a volume are.
#[derive(Clone, Debug, PartialEq)]
pub enum Medium {
    /// In the directory at the volume's path.
    Directory,
    /// In the directory at the volume's path, for a claim: the pod's `fsGroup` owns the files.
    Claimed,
    /// On a server, from which they are mounted on the volume's path later, only in the sandbox.
    Nfs(NfsShare),
    /// In a tmpfs, which is mounted on the volume's path later, and only in the sandbox.
    Tmpfs(Tmpfs),
    /// In an image, which is mounted on the volume's path later, and only in the sandbox.
    Image,
}

impl PreparedVolume {
    pub(crate) fn directory(path: PathBuf, read_only: bool) -> Self {
        Self { path, medium: Medium::Directory, read_only }
    }

    /// The path at which this process can access the volume, given the pid of the pod's sandbox.
    /// `None` if the volume is mounted only in the sandbox, and the pod has none.
    pub fn path_on_node(&self, sandbox: Option<u32>) -> Option<PathBuf> {
        match self.medium {
            Medium::Directory | Medium::Claimed => Some(self.path.clone()),
            Medium::Nfs(_) | Medium::Tmpfs(_) | Medium::Image => {
                let root = PathBuf::from(format!("/proc/{}/root", sandbox?));
                Some(root.join(self.path.strip_prefix("/").unwrap_or(&self.path)))
            }
        }
    }
}
