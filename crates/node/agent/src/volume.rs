//! The volume manager: sets up a pod's volumes before its sandbox is created, updates their files,
//! and computes the containers' mounts.

pub(crate) mod anonymous;
pub(crate) mod atomic_writer;
pub(crate) mod directories;
pub(crate) mod disk_check;
pub(crate) mod docker;
pub(crate) mod files;
pub(crate) mod host_path;
mod mount_options;
pub(crate) mod nested;
pub(crate) mod nfs;
pub(crate) mod persistent;
pub(crate) mod sandbox_mounts;
pub(crate) mod tokens;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use pontoon_agent_state::pod_spec::{docker_settings, is_safe_file_name, spec};
use pontoon_container::{Mount, MountKind, MountPropagation};
use pontoon_model::docker::{ContainerSettings, FileOwner};
use pontoon_model::quantity::bytes;
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::{NamedVolumes, SubPath};
use thiserror::Error;

use crate::container::environment::EnvironmentVariables;
use crate::container::expand::expand;
use crate::container::limits::pod_limits;
use crate::container::{ConfigError, PodContext};
use crate::node::status::RESERVED_MEMORY;
use files::VolumeFiles;
use nfs::NfsShare;
use tokens::PodTokens;

/// The modes of the root of a pod's own volume, as in Kubernetes: on the disk, and in a tmpfs.
const DISK_MODE: u32 = 0o777;
const MEMORY_MODE: u32 = 0o1777;

/// Why a volume could not be set up; the message of a `FailedMount` event.
#[derive(Debug, Error)]
pub(crate) enum VolumeError {
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {source}")]
    Config { volume: String, source: ConfigError },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : cannot {action} {path}: {source}", path = path.display())]
    File { volume: String, action: &'static str, path: PathBuf, source: io::Error },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : hostPath type check failed: {path} is not {expected}", path = path.display())]
    HostPath { volume: String, path: PathBuf, expected: &'static str },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {path} does not respond; if it is on a network disk, check the disk's server", path = path.display())]
    Unresponsive { volume: String, path: PathBuf },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : failed to fetch token: {reason}")]
    Token { volume: String, reason: String },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {reason}")]
    Claim { volume: String, reason: String },
}

/// A pod's directories.
#[derive(Clone, Debug)]
pub(crate) struct PodDirs {
    /// The directory of data that survives a reboot.
    pub data: PathBuf,
    /// The directory of ConfigMaps, Secrets and mounts. It should be on a tmpfs.
    pub run: PathBuf,
    /// Docker's volumes on the node, which outlive the pod.
    pub named: NamedVolumes,
}

impl PodDirs {
    /// The directories of the pod with this uid, which must be safe in a path.
    pub(crate) fn new(data_dir: &Path, run_dir: &Path, uid: &str) -> Self {
        Self {
            data: data_dir.join("pods").join(uid),
            run: run_dir.join("pods").join(uid),
            named: NamedVolumes::new(data_dir),
        }
    }

    /// A volume on disk.
    pub(crate) fn volume(&self, name: &str) -> PathBuf {
        self.data.join("volumes").join(name)
    }

    /// A volume in memory, or one with files from API objects.
    pub(crate) fn run_volume(&self, name: &str) -> PathBuf {
        self.run.join("volumes").join(name)
    }

    /// The mount point of a volume's writable copy, see [`Medium::Copy`]. Names of volumes have no
    /// dots, so it cannot be that of another volume.
    fn volume_copy(&self, name: &str) -> PathBuf {
        self.run_volume(&format!("{name}.copy"))
    }

    /// The mount point of a share in the place of a named volume.
    fn nfs_mount(&self, name: &str) -> PathBuf {
        self.run_volume(&format!("{name}.nfs"))
    }

    /// The mount point of a `subPath`; `index` is the index of the container's volume mount.
    pub(crate) fn sub_path(&self, container: &str, index: usize) -> PathBuf {
        self.run.join("subpaths").join(container).join(index.to_string())
    }

    /// The log of one run of a container.
    pub(crate) fn log(&self, container: &str, restarts: u32) -> PathBuf {
        self.data.join("logs").join(container).join(format!("{restarts}.log"))
    }

    /// The file for a container's termination message.
    pub(crate) fn termination_message(&self, container: &str) -> PathBuf {
        self.data.join("termination").join(container)
    }
}

/// A volume that is set up.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PreparedVolume {
    pub path: PathBuf,
    pub medium: Medium,
    /// Read-only for all containers, whatever their mounts say.
    pub read_only: bool,
}

/// Where the files of a volume are.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Medium {
    /// In the directory at the volume's path.
    Directory,
    /// In the directory at the volume's path, for a claim: the pod's `fsGroup` owns the files.
    Claimed,
    /// On a server, from which they are mounted on the volume's path later, only in the sandbox.
    Nfs(NfsShare),
    /// In a tmpfs, which is mounted on the volume's path later, and only in the sandbox. Without a
    /// size limit in bytes, the kernel's default applies: half of the memory. Without a mode, the
    /// tmpfs has [`MEMORY_MODE`]. `options` are further ones, as for `mount`. Without an
    /// owner, the root directory belongs to root, or to the `fsGroup`.
    Tmpfs {
        size_limit: Option<u64>,
        mode: Option<u32>,
        options: Vec<String>,
        owner: Option<FileOwner>,
    },
    /// In a tmpfs that initially has these files. Containers can change them, and nothing updates
    /// them.
    Copy(VolumeFiles),
    /// In an image, which is mounted on the volume's path later, and only in the sandbox.
    Image,
}

/// Sets up or updates the volumes of a pod. With `copies_files`, its containers can write to files
/// from API objects. Blocking.
pub(crate) fn prepare(
    context: &PodContext<'_>,
    dirs: &PodDirs,
    tokens: &PodTokens,
    copies_files: bool,
) -> Result<BTreeMap<String, PreparedVolume>, VolumeError> {
    let settings = docker_settings(context.pod);
    let sources = VolumeSources { context, tokens, settings: settings.as_ref(), copies_files };
    let mut volumes = BTreeMap::new();
    for volume in spec(context.pod).volumes.iter().flatten() {
        volumes.insert(volume.name.clone(), set_up(&sources, dirs, volume)?);
    }
    Ok(volumes)
}

/// The volumes that an earlier daemon has set up for a running pod. With these volumes, the pod's
/// containers can be restarted before a manager has sent the objects with the volumes' data.
pub(crate) fn existing(pod: &Pod, dirs: &PodDirs) -> BTreeMap<String, PreparedVolume> {
    let names_are_safe = |volume: &&Volume| is_safe_file_name(&volume.name);
    let volumes = spec(pod).volumes.iter().flatten().filter(names_are_safe);
    let settings = docker_settings(pod);
    let find = |volume: &Volume| {
        let medium = Medium::Directory;
        let has_settings = |all: &&ContainerSettings| docker::settings_of(all, volume).is_some();
        let found = if let Some(settings) = settings.as_ref().filter(has_settings) {
            // Without its options, a volume on a server would be an empty directory.
            docker::existing(settings, dirs, volume)?
        } else if let Some(found) = persistent::existing(dirs, volume) {
            found
        } else if let Some(source) = &volume.host_path {
            PreparedVolume { path: PathBuf::from(&source.path), medium, read_only: false }
        } else if let Some(empty_dir) = &volume.empty_dir {
            // A volume in memory is already mounted in the sandbox.
            let path = match empty_dir.medium.as_deref() {
                Some("Memory") => dirs.run_volume(&volume.name),
                _ => dirs.volume(&volume.name),
            };
            PreparedVolume { path, medium, read_only: false }
        } else if dirs.volume_copy(&volume.name).is_dir() {
            // A copy, too.
            PreparedVolume { path: dirs.volume_copy(&volume.name), medium, read_only: false }
        } else {
            let path = dirs.run_volume(&volume.name);
            path.is_dir().then_some(PreparedVolume { path, medium, read_only: true })?
        };
        Some((volume.name.clone(), found))
    };
    volumes.filter_map(find).collect()
}

/// What volumes are made of.
struct VolumeSources<'a> {
    context: &'a PodContext<'a>,
    tokens: &'a PodTokens,
    /// The settings of a pod of Docker's services and containers.
    settings: Option<&'a ContainerSettings>,
    copies_files: bool,
}

/// The size of a pod's volume in memory: its `sizeLimit` or half of the node's memory, but as in
/// kubelet no more than the pod's limit and what the node can allocate.
fn memory_volume_size(context: &PodContext<'_>, size_limit: Option<u64>) -> u64 {
    // It is 0 if it cannot be measured.
    let of_node = u64::try_from(context.node_memory_bytes).ok().filter(|bytes| *bytes > 0);
    let of_node = of_node.unwrap_or(u64::MAX);
    let allocatable = of_node.saturating_sub(RESERVED_MEMORY).max(of_node / 2);
    let of_pod = pod_limits(context.pod, None).ok().and_then(|limits| limits.memory_bytes);
    let wanted = size_limit.into_iter().chain(of_pod.filter(|bytes| *bytes > 0)).min();
    wanted.unwrap_or(of_node / 2).min(allocatable)
}

/// Sets up or updates one volume.
fn set_up(
    sources: &VolumeSources<'_>,
    dirs: &PodDirs,
    volume: &Volume,
) -> Result<PreparedVolume, VolumeError> {
    let VolumeSources { context, tokens, settings, copies_files } = *sources;
    let name = volume.name.as_str();
    let config_error = |source| VolumeError::Config { volume: name.to_owned(), source };
    if !is_safe_file_name(name) {
        return Err(config_error(ConfigError::Invalid {
            what: "volume name",
            text: name.to_owned(),
        }));
    }
    if let Some(set_up) = settings.and_then(|settings| docker::set_up(settings, dirs, volume)) {
        return set_up;
    }
    if let Some(empty_dir) = &volume.empty_dir {
        let (path, medium) = match empty_dir.medium.as_deref() {
            None | Some("") => (dirs.volume(name), Medium::Directory),
            Some("Memory") => {
                let limit = empty_dir.size_limit.as_ref().and_then(|limit| bytes(&limit.0).ok());
                let size_limit = limit.and_then(|limit| u64::try_from(limit).ok());
                let size_limit = size_limit.filter(|&limit| limit > 0);
                let size_limit = match settings {
                    Some(_) => size_limit,
                    None => Some(memory_volume_size(context, size_limit)),
                };
                (dirs.run_volume(name), docker::memory(settings, name, size_limit))
            }
            Some(_) => {
                return Err(config_error(ConfigError::Unsupported("this medium of an emptyDir")));
            }
        };
        create_empty_dir(name, &path, DISK_MODE, fs_group(context.pod))?;
        return Ok(PreparedVolume { path, medium, read_only: false });
    }
    if let Some(source) = &volume.host_path {
        let path = host_path::ensure(name, source)?;
        return Ok(PreparedVolume { path, medium: Medium::Directory, read_only: false });
    }
    if volume.image.is_some() {
        return image_volume(name, dirs.run_volume(name));
    }
    if let Some(persistent) = persistent::set_up(context, dirs, volume) {
        return persistent;
    }
    // All other kinds of volumes consist of files with data from API objects.
    let mut files = files::volume_files(context, tokens, volume).map_err(config_error)?;
    if let Some(owner) = settings.and_then(|settings| settings.file_owners.get(name)) {
        for file in files.values_mut() {
            (file.owner, file.group) = (Some(owner.uid), Some(owner.gid));
        }
    }
    let (path, copy) = (dirs.run_volume(name), dirs.volume_copy(name));
    let file_error = |action, path: &Path, source| VolumeError::File {
        volume: name.to_owned(),
        action,
        path: path.to_owned(),
        source,
    };
    // A running pod keeps its writable copy, or its read-only files, even if the daemon's setting
    // has changed.
    if copy.is_dir() || (copies_files && !path.exists() && !files::has_token(volume)) {
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&copy);
        created.map_err(|source| file_error("create", &copy, source))?;
        return Ok(PreparedVolume { path: copy, medium: Medium::Copy(files), read_only: false });
    }
    // Kubelet keeps all but ConfigMaps on a tmpfs of their own.
    let mode = if volume.config_map.is_some() { DISK_MODE } else { MEMORY_MODE };
    create_empty_dir(name, &path, mode, fs_group(context.pod))?;
    let mount_points = nested::mount_points(context.pod, name);
    atomic_writer::write(&path, &files, fs_group(context.pod), &mount_points)
        .map_err(|source| file_error("write", &path, source))?;
    Ok(PreparedVolume { path, medium: Medium::Directory, read_only: true })
}

/// Creates the mount point of an image.
fn image_volume(name: &str, path: PathBuf) -> Result<PreparedVolume, VolumeError> {
    match std::fs::create_dir_all(&path) {
        Ok(()) => Ok(PreparedVolume { path, medium: Medium::Image, read_only: true }),
        Err(source) => {
            Err(VolumeError::File { volume: name.to_owned(), action: "create", path, source })
        }
    }
}

/// The pod's `fsGroup`, which owns its volumes.
pub(crate) fn fs_group(pod: &Pod) -> Option<u32> {
    let context = spec(pod).security_context.as_ref()?;
    context.fs_group.and_then(|group| u32::try_from(group).ok())
}

/// The mode of a volume's root. With an `fsGroup`, the setgid bit passes the group on to new files.
fn root_mode(mode: u32, fs_group: Option<u32>) -> u32 {
    if fs_group.is_some() { mode | 0o2000 } else { mode }
}

/// The temporary path at which a volume is prepared. It is renamed when it is complete, so
/// containers never see it.
fn temporary_path(path: &Path) -> PathBuf {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    temporary.into()
}

/// Creates the root of a volume. An existing one keeps its files and permissions, which its
/// containers may have changed.
fn create_empty_dir(
    name: &str,
    path: &Path,
    mode: u32,
    fs_group: Option<u32>,
) -> Result<(), VolumeError> {
    if path.is_dir() {
        return Ok(());
    }
    let new = temporary_path(path);
    let mode = std::fs::Permissions::from_mode(root_mode(mode, fs_group));
    let result =
        std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&new).and_then(|()| {
            std::os::unix::fs::chown(&new, None, fs_group)?;
            std::fs::set_permissions(&new, mode)?;
            std::fs::rename(&new, path)
        });
    result.map_err(|source| VolumeError::File {
        volume: name.to_owned(),
        action: "create",
        path: path.to_owned(),
        source,
    })
}

/// A container's volume mounts, and the `subPath`s that must be bind-mounted in the sandbox before:
/// the container then mounts their targets.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ContainerMounts {
    pub mounts: Vec<Mount>,
    pub sub_paths: Vec<SubPath>,
    /// The propagation of the mounts, by target.
    pub propagation: BTreeMap<String, MountPropagation>,
}

/// Computes the volume mounts of `container`.
pub(crate) fn mounts(
    container: &Container,
    volumes: &BTreeMap<String, PreparedVolume>,
    variables: &EnvironmentVariables,
    dirs: &PodDirs,
) -> Result<ContainerMounts, ConfigError> {
    let mut result = ContainerMounts::default();
    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        if mount.recursive_read_only.as_deref() == Some("Enabled") {
            return Err(ConfigError::Unsupported("recursiveReadOnly Enabled"));
        }
        let volume = volumes
            .get(&mount.name)
            .ok_or_else(|| ConfigError::NoObject { kind: "volume", name: mount.name.clone() })?;
        let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let sub_path = non_empty(&mount.sub_path).or_else(|| {
            non_empty(&mount.sub_path_expr).map(|text| expand(&text, |name| variables.get(name)))
        });
        let source = match sub_path {
            None => volume.path.clone(),
            Some(path) => {
                let target = dirs.sub_path(&container.name, index);
                let has_versions = volume.read_only && volume.path.starts_with(&dirs.run);
                let path = match has_versions && volume.medium == Medium::Directory {
                    true => atomic_writer::in_current_version(&volume.path, path),
                    false => path,
                };
                let sub_path = SubPath::new(&volume.path, &path, &target)
                    .ok_or_else(|| ConfigError::Invalid { what: "subPath", text: path.clone() })?;
                result.sub_paths.push(sub_path);
                target
            }
        };
        let propagation = match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => Some(MountPropagation::HostToContainer),
            // Elsewhere than on the node's disk, the volume exists only in the sandbox.
            Some("Bidirectional") if source.starts_with(&dirs.run) => {
                let what = "Bidirectional mountPropagation of a subPath or of a volume that is not on the node's disk";
                return Err(ConfigError::Unsupported(what));
            }
            Some("Bidirectional") => Some(MountPropagation::Bidirectional),
            _ => None,
        };
        let target = absolute_path(&mount.mount_path);
        if target == "/" {
            return Err(ConfigError::Invalid { what: "mountPath", text: mount.mount_path.clone() });
        }
        result.propagation.extend(propagation.map(|propagation| (target.clone(), propagation)));
        result.mounts.push(Mount {
            target,
            kind: MountKind::Bind { source },
            read_only: volume.read_only || mount.read_only.unwrap_or(false),
        });
    }
    Ok(result)
}

#[cfg(test)]
mod tests;
