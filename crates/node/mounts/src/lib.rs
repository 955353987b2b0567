//! The volumes of the pods on a node: the kubelet's volume manager, and the drivers behind it.
//!
//! The agent resolves a pod's volumes into a [`PodVolumeSpec`], which refers to no other object of
//! the cluster. [`PodVolumes`] sets these volumes up, finds them again after a restart of the
//! daemon, and tears them down. For data that outlives the pod it calls a driver of the node's
//! [`VolumeManager`].

mod anonymous;
pub mod app_files;
mod atomic_writer;
pub mod copies;
pub mod deleted;
mod dirs;
mod disk_check;
pub mod disk_usage;
mod docker;
mod driver;
mod ephemeral;
mod error;
pub mod fill;
mod handover;
pub mod host_mounts;
mod host_path;
mod kubelet_logs;
pub mod kubelet_volumes;
mod links;
mod manager;
mod mount_options;
mod named;
mod ownership;
mod pod_volumes;
mod prepared;
mod provisioned;
mod recorded;
mod replacement;
mod sandbox_binds;
mod sandbox_mounts;
mod spec;
mod sub_path;
pub mod uploads;

pub use atomic_writer::in_current_version;
pub use dirs::{PodDirs, volumes_dir};
pub use disk_check::DISK_TIMEOUT;
pub use driver::csi::{
    Attachment, ClaimSize, Csi, CsiCluster, CsiDrivers, CsiPod, CsiUsage, CsiVolume,
    DriverSettings, FsGroupPolicy, SecretName,
};
pub use driver::nfs::HostResolver;
pub use error::{Cause, VolumeError};
pub use handover::LeftFiles;
pub use kubelet_logs::{HOST_LOGS, KubeletLogs, LoggedPod};
pub use links::users;
pub use manager::VolumeManager;
pub use named::{NamedVolume, NamedVolumes, is_name as is_volume_name};
pub use pod_volumes::{PodVolumes, RenderFiles};
pub use prepared::{Medium, PreparedVolume};
pub use provisioned::VolumeStore;
pub use recorded::{Standing, VolumeMark, missing};
pub use replacement::{ReplacedVolume, Replacement};
pub use sandbox_mounts::bind_sub_paths;
pub use spec::{
    FilesSpec, LocalVolume, MEMORY_MODE, NfsShare, PodVolumeSpec, Storage, Tmpfs, VolumeFile,
    VolumeFiles, VolumeSource, VolumeSpec,
};
pub use sub_path::SubPath;
