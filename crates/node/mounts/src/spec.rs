//! The input of this crate: what the volumes of a pod are made of.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::HostPathVolumeSource;
use pontoon_model::docker::{FileOwner, VolumeSettings};

use crate::driver::csi::CsiVolume;

/// The modes of the root of a pod's own volume, as in Kubernetes: on the disk, and in a tmpfs.
pub(crate) const DISK_MODE: u32 = 0o777;
pub const MEMORY_MODE: u32 = 0o1777;

/// The volumes of a pod.
#[derive(Clone, Debug, Default)]
pub struct PodVolumeSpec {
    /// In the order in which they are set up.
    pub volumes: Vec<VolumeSpec>,
    /// The pod's `fsGroup`, which owns its volumes.
    pub fs_group: Option<u32>,
    /// Whether a claim keeps its permissions if its root has the right ones: `OnRootMismatch`.
    pub trusts_root_group: bool,
}

/// One volume of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct VolumeSpec {
    /// Must be safe as the name of a file, unless the source is [`VolumeSource::Invalid`].
    pub name: String,
    pub source: VolumeSource,
}

/// Where the files of a volume come from.
#[derive(Clone, Debug, PartialEq)]
pub enum VolumeSource {
    /// An `emptyDir` on the disk.
    EmptyDir,
    /// An `emptyDir` in memory.
    Memory(Tmpfs),
    /// Files from API objects, which the agent renders.
    Files(FilesSpec),
    /// The files of an image.
    Image,
    /// A path of the node. Docker refuses a missing one, where Kubernetes creates a directory.
    HostPath { source: HostPathVolumeSource, must_exist: bool },
    /// A time zone file of the node. It is read-only, may be missing, and is never created.
    TimeZone(PathBuf),
    /// A claim, NFS or CSI. The error says why the claim has no usable storage now; a volume
    /// that was published before can still be recovered and unpublished.
    Persistent { storage: Result<Storage, String>, read_only: bool },
    /// A named or anonymous volume of Docker. Its storage follows from the options with which it
    /// was created on this node.
    Docker(VolumeSettings),
    /// A volume that can never be set up, and the reason.
    Invalid(String),
}

impl VolumeSource {
    /// Whether a CSI driver is known to provide it.
    pub fn is_csi(&self) -> bool {
        matches!(self, Self::Persistent { storage: Ok(Storage::Csi(_)), .. })
    }
}

/// Data that a driver provides.
#[derive(Clone, Debug, PartialEq)]
pub enum Storage {
    Local(LocalVolume),
    Nfs(NfsShare),
    Csi(Box<CsiVolume>),
}

/// Data on this node.
#[derive(Clone, Debug, PartialEq)]
pub enum LocalVolume {
    /// A PersistentVolume of the type `local`.
    Claimed(String),
    /// A PersistentVolume of the type `hostPath`, whose files the `fsGroup` does not get.
    ClaimedHostPath(HostPathVolumeSource),
    /// The directory of a Docker volume without options.
    Directory(PathBuf),
    /// A tmpfs on the directory of a Docker volume, which all its pods share.
    Memory { directory: PathBuf, options: String },
    /// The path of the node that a Docker volume is bound to.
    Bound(PathBuf),
}

impl LocalVolume {
    /// The path of the volume's files.
    pub fn path(&self) -> &Path {
        match self {
            Self::Claimed(path) => Path::new(path),
            Self::ClaimedHostPath(source) => Path::new(&source.path),
            Self::Directory(path) | Self::Memory { directory: path, .. } | Self::Bound(path) => {
                path
            }
        }
    }
}

/// A directory that an NFS server exports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NfsShare {
    pub server: String,
    pub path: String,
    /// The `mountOptions` of the share's PersistentVolume.
    pub options: Vec<String>,
}

impl NfsShare {
    /// The source of the mount: `SERVER:PATH`.
    pub fn source(&self) -> String {
        let Self { server, path, .. } = self;
        match server.parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]:{path}"),
            Err(_) => format!("{server}:{path}"),
        }
    }
}

/// A tmpfs of one pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tmpfs {
    /// In bytes. Without a limit, the kernel's default applies: half of the memory.
    pub size_limit: Option<u64>,
    /// The mode of the root directory; by default [`MEMORY_MODE`].
    pub mode: Option<u32>,
    /// Further options, as for `mount`. They override the others.
    pub options: Vec<String>,
    /// The owner of the root directory. Without one, it belongs to root, or to the `fsGroup`.
    pub owner: Option<FileOwner>,
}

/// How the files of a volume are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilesSpec {
    /// Kubelet keeps all but ConfigMaps on a tmpfs of their own, whose root has another mode.
    pub is_config_map: bool,
    /// The paths in the volume at which containers mount something else.
    pub mount_points: BTreeSet<PathBuf>,
}

/// A file's bytes and permission bits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeFile {
    pub data: Vec<u8>,
    pub mode: u32,
    /// The user that owns it; `None` for root.
    pub owner: Option<u32>,
    /// The group that owns it; `None` for the pod's `fsGroup`, or else root.
    pub group: Option<u32>,
}

/// Files by their path inside the volume.
pub type VolumeFiles = BTreeMap<String, VolumeFile>;

/// The mode of a volume's root. With an `fsGroup`, the setgid bit passes the group on to new files.
pub(crate) fn root_mode(mode: u32, fs_group: Option<u32>) -> u32 {
    if fs_group.is_some() { mode | 0o2000 } else { mode }
}
