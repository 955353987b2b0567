//! The volumes of Docker's services and containers: named volumes stay on the node, and anonymous
//! volumes belong to their task. With the options of the driver `local`, a volume can be a
//! tmpfs, a bind mount or an NFS share.
//!
//! The pod's directory has a symbolic link to each named volume, as to the volumes of claims. A
//! restarted daemon finds the volume by this link, and volumes with a link are in use.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use k8s_openapi::api::core::v1::{Container, HostPathVolumeSource, Pod, Volume};
use pontoon_agent_state::pod_spec::{docker_settings, spec};
use pontoon_container::MountPropagation;
use pontoon_model::docker::{ContainerSettings, VolumeSettings};
use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::NamedVolumes;
use pontoon_mounts::host_mounts;
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use tracing::warn;

use super::mount_options::split_flags;
use super::nfs::NfsShare;
use super::persistent::{replace_link, users};
use super::{MEMORY_MODE, Medium, PodDirs, PreparedVolume, VolumeError, host_path};
use crate::config::AgentConfig;
use crate::container::ConfigError;

/// Held while a tmpfs is mounted or unmounted on the node.
static MOUNTING: Mutex<()> = Mutex::new(());

/// Sets up a volume; `None` if the volume has no settings of Docker. Blocking.
pub(super) fn set_up(
    settings: &ContainerSettings,
    dirs: &PodDirs,
    volume: &Volume,
) -> Option<Result<PreparedVolume, VolumeError>> {
    let name = volume.name.as_str();
    let refused =
        |text| VolumeError::Config { volume: name.to_owned(), source: ConfigError::Docker(text) };
    if let Some(source) = &volume.host_path {
        // Docker creates a directory only if nothing is there: it binds files of all kinds.
        if source.type_.as_deref() == Some("DirectoryOrCreate") {
            let any = HostPathVolumeSource { path: source.path.clone(), type_: None };
            let (medium, read_only) = (Medium::Directory, false);
            let found = host_path::ensure(name, &any);
            return Some(found.map(|path| PreparedVolume { path, medium, read_only }));
        }
        // If the `hostPath` has a type, the path is created or checked elsewhere.
        let has_type = source.type_.as_deref().is_some_and(|kind| !kind.is_empty());
        let is_missing = is_missing(Path::new(&source.path)) && !has_type;
        let error = "invalid mount config for type \"bind\": bind source path does not exist";
        return is_missing.then(|| Err(refused(format!("{error}: {}", source.path))));
    }
    let volume_settings = settings_of(settings, volume)?;
    let failed = |action, path: &Path, source: io::Error| match source.kind() {
        io::ErrorKind::InvalidInput => refused(source.to_string()),
        _ => {
            let (volume, path) = (name.to_owned(), path.to_owned());
            VolumeError::File { volume, action, path, source }
        }
    };
    let directory = if volume_settings.name.is_empty() {
        let path = dirs.volume(name);
        let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(&path);
        created
            .map(|()| (path.clone(), volume_settings.options.clone()))
            .map_err(|e| failed("create", &path, e))
    } else {
        let link = dirs.run_volume(name);
        let found = dirs.named.ensure(
            &volume_settings.name,
            &volume_settings.options,
            &volume_settings.labels,
        );
        let found = found.and_then(|found| replace_link(&found.path, &link).map(|()| found));
        // An existing volume keeps the options with which it was created.
        found.map(|found| (found.path, found.options)).map_err(|e| failed("create", &link, e))
    };
    Some(directory.and_then(|(directory, options)| {
        let placed = place(&options, &directory, &dirs.nfs_mount(name));
        placed.map_err(|error| failed("mount", &directory, error))
    }))
}

/// The volume as an earlier daemon has set it up; `None` if it cannot be found, or has no settings
/// of Docker.
pub(super) fn existing(
    settings: &ContainerSettings,
    dirs: &PodDirs,
    volume: &Volume,
) -> Option<PreparedVolume> {
    let volume_settings = settings_of(settings, volume)?;
    let (directory, options) = match fs::read_link(dirs.run_volume(&volume.name)) {
        Ok(directory) => {
            let name = directory.parent()?.file_name()?.to_str()?;
            let found = dirs.named.get(name).ok().flatten()?;
            (found.path, found.options)
        }
        Err(_) => (dirs.volume(&volume.name), volume_settings.options.clone()),
    };
    place(&options, &directory, &dirs.nfs_mount(&volume.name)).ok()
}

/// The medium of a volume in memory. Without settings, it is a tmpfs as for Kubernetes' pods,
/// without `noexec`.
pub(super) fn memory(
    settings: Option<&ContainerSettings>,
    volume: &str,
    size_limit: Option<u64>,
) -> Medium {
    match settings.and_then(|settings| settings.volumes.get(volume)) {
        Some(own) => {
            let mode = Some(own.mode.unwrap_or(MEMORY_MODE));
            let noexec = (!own.exec).then(|| "noexec".to_owned());
            let options = noexec.into_iter().chain(own.mount_options.iter().cloned()).collect();
            Medium::Tmpfs { size_limit, mode, options, owner: own.owner }
        }
        None => Medium::Tmpfs { size_limit, mode: None, options: Vec::new(), owner: None },
    }
}

/// The settings of a volume on the disk.
pub(super) fn settings_of<'a>(
    settings: &'a ContainerSettings,
    volume: &Volume,
) -> Option<&'a VolumeSettings> {
    let is_memory = volume.empty_dir.as_ref()?.medium.as_deref() == Some("Memory");
    settings.volumes.get(&volume.name).filter(|_| !is_memory)
}

/// Lets the mounts in a container's `rshared` binds appear on the host.
pub(crate) fn share_binds(
    settings: &ContainerSettings,
    pod: &Pod,
    container: &Container,
    propagation: &mut BTreeMap<String, MountPropagation>,
) {
    let volumes = spec(pod).volumes.iter().flatten().filter(|volume| volume.host_path.is_some());
    let shared = volumes.filter(|it| settings.volumes.get(&it.name).is_some_and(|own| own.shared));
    for volume in shared {
        for mount in container.volume_mounts.iter().flatten().filter(|it| it.name == volume.name) {
            if let Some(found) = propagation.get_mut(&absolute_path(&mount.mount_path)) {
                *found = MountPropagation::Bidirectional;
            }
        }
    }
}

/// The paths of the node that volumes are bound to, by volume. Their disks may not respond.
pub(crate) fn bound_paths(pod: &Pod, dirs: &PodDirs) -> Vec<(String, PathBuf)> {
    let settings = docker_settings(pod).unwrap_or_default();
    let bound_path = |(volume, volume_settings): (String, VolumeSettings)| {
        // An existing volume keeps the options with which it was created.
        let named = dirs.named.get(&volume_settings.name).ok().flatten();
        let options = named.map_or(volume_settings.options, |found| found.options);
        let device = PathBuf::from(options.get("device")?);
        device.is_absolute().then_some((volume, device))
    };
    settings.volumes.into_iter().filter_map(bound_path).collect()
}

fn is_missing(path: &Path) -> bool {
    fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Finds out where the files of a volume with these options are. If it is a tmpfs, mounts it.
/// `directory` is the volume's own on the node, `nfs_mount` where a share is mounted in the
/// sandbox. Invalid options are an error of the kind `InvalidInput`.
fn place(
    options: &BTreeMap<String, String>,
    directory: &Path,
    nfs_mount: &Path,
) -> io::Result<PreparedVolume> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
    let medium = Medium::Directory;
    if options.is_empty() {
        return Ok(PreparedVolume { path: directory.to_owned(), medium, read_only: false });
    }
    let known = ["type", "device", "o"];
    if let Some(name) = options.keys().find(|name| !known.contains(&name.as_str())) {
        return Err(invalid(format!("invalid option: {name:?}")));
    }
    let option = |name: &str| options.get(name).map(String::as_str).unwrap_or_default();
    let (kind, device) = (option("type"), option("device"));
    if let Some(missing) = ["type", "device"].into_iter().find(|name| option(name).is_empty()) {
        return Err(invalid(format!("missing required option: {missing:?}")));
    }
    let words: Vec<&str> = option("o").split(',').filter(|word| !word.is_empty()).collect();
    let read_only = words.contains(&"ro");
    match kind {
        "nfs" | "nfs4" => {
            let share = nfs_share(device, &words).map_err(invalid)?;
            fs::create_dir_all(nfs_mount)?;
            Ok(PreparedVolume { path: nfs_mount.to_owned(), medium: Medium::Nfs(share), read_only })
        }
        "tmpfs" => {
            mount_memory(directory, option("o"))?;
            Ok(PreparedVolume { path: directory.to_owned(), medium, read_only })
        }
        "none" if words.iter().any(|word| matches!(*word, "bind" | "rbind")) => {
            let known = ["bind", "rbind", "ro", "rw"];
            if let Some(unknown) = words.iter().find(|word| !known.contains(word)) {
                let text = format!("the option {unknown} of a bound volume is not supported");
                return Err(invalid(text));
            }
            let path = PathBuf::from(device);
            if !path.is_absolute() || is_missing(&path) {
                let text = format!("failed to mount local volume: {device} does not exist");
                return Err(invalid(text));
            }
            Ok(PreparedVolume { path, medium, read_only })
        }
        _ => Err(invalid(format!(
            "volumes of the type {kind:?} are not supported; use nfs, tmpfs, or none with o=bind"
        ))),
    }
}

/// Parses an NFS share in `device`: `SERVER:/PATH`, or `:/PATH` with the server in the option
/// `addr`.
fn nfs_share(device: &str, words: &[&str]) -> Result<NfsShare, String> {
    let address = words.iter().find_map(|word| word.strip_prefix("addr="));
    let (server, path) = device
        .split_once(":/")
        .ok_or_else(|| format!("the device {device:?} of an NFS volume is not SERVER:/PATH"))?;
    let server = address.unwrap_or(server).trim_matches(['[', ']']);
    if server.is_empty() {
        return Err(format!("the NFS volume {device:?} has no server; set addr in the option o"));
    }
    let options = words.iter().filter(|word| !word.starts_with("addr="));
    Ok(NfsShare {
        server: server.to_owned(),
        path: format!("/{path}"),
        options: options.map(|word| (*word).to_owned()).collect(),
    })
}

/// Mounts a tmpfs on the volume's directory, unless one is mounted already. All pods on the node
/// that use the volume share it.
fn mount_memory(directory: &Path, options: &str) -> io::Result<()> {
    let _guard = MOUNTING.lock().unwrap_or_else(PoisonError::into_inner);
    let parent = directory.parent().unwrap_or(directory);
    if fs::metadata(directory)?.dev() != fs::metadata(parent)?.dev() {
        return Ok(());
    }
    let (flags, fs_options) = split_flags(options);
    let (flags, fs_options) = (flags & !MountFlags::RDONLY, CString::new(fs_options.join(","))?);
    let mounted = mount("tmpfs", directory, "tmpfs", flags, fs_options.as_c_str());
    mounted.map_err(|error| match error {
        Errno::INVAL => {
            let text = format!("failed to mount local volume: invalid options {options:?}");
            io::Error::new(io::ErrorKind::InvalidInput, text)
        }
        error => error.into(),
    })
}

/// Releases the volumes of a pod whose directories were removed: unmounts each tmpfs that no other
/// pod uses. Blocking.
pub(crate) fn release(pod: &Pod, config: &AgentConfig) {
    if docker_settings(pod).is_none_or(|settings| settings.volumes.is_empty()) {
        return;
    }
    if let Err(error) = unmount_unused(&config.data_dir, &config.run_dir) {
        warn!(%error, "cannot unmount the volumes that no pod uses");
    }
}

/// Unmounts each tmpfs that no pod uses. Blocking.
pub(crate) fn unmount_unused(data_dir: &Path, run_dir: &Path) -> io::Result<()> {
    let volumes = data_dir.join(DOCKER_VOLUMES_DIRECTORY);
    let real = match fs::canonicalize(&volumes) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        real => real?,
    };
    let _guard = MOUNTING.lock().unwrap_or_else(PoisonError::into_inner);
    let named = NamedVolumes::new(data_dir);
    for mounted in host_mounts::below(&real)? {
        // Other mounts belong to the administrator, such as a disk for the volumes.
        let directory = mounted.strip_prefix(&real).ok().and_then(Path::parent);
        let name = directory.and_then(Path::to_str).unwrap_or_default();
        let Ok(Some(volume)) = named.get(name) else { continue };
        let is_memory = volume.options.get("type").is_some_and(|kind| kind == "tmpfs");
        let is_its_own = is_memory && mounted.file_name() == volume.path.file_name();
        // The pods' links have the path as the daemon knows it.
        if is_its_own && users(run_dir, &volume.path)?.is_empty() {
            host_mounts::unmount_at(&mounted)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pontoon_model::docker::FileOwner;
    use pontoon_model::names::ANNOTATION_CONTAINER;
    use pontoon_test_support::is_root;
    use serde_json::{Value, json};

    use super::*;

    fn options(list: &[(&str, &str)]) -> BTreeMap<String, String> {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// Sets up a pod's volume `v` with these settings, below `dir`.
    fn prepare(
        dir: &Path,
        settings: Value,
        source: Value,
    ) -> Option<Result<PreparedVolume, String>> {
        let mut volume = json!({"name": "v"});
        volume.as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
        let dirs = PodDirs::new(&dir.join("data"), &dir.join("run"), "u");
        let settings = serde_json::from_value(json!({"volumes": {"v": settings}})).unwrap();
        let volume = serde_json::from_value(volume).unwrap();
        let set_up = set_up(&settings, &dirs, &volume)?.map_err(|error| error.to_string());
        if let Ok(found) = &set_up {
            assert_eq!(existing(&settings, &dirs, &volume).as_ref(), Some(found));
        }
        Some(set_up)
    }

    #[test]
    fn volumes_on_the_disk_are_named_or_go_with_the_pod() {
        let dir = tempfile::tempdir().unwrap();
        let path = |settings: Value| {
            let volume = prepare(dir.path(), settings, json!({"emptyDir": {}})).unwrap().unwrap();
            assert!(volume.path.is_dir() && volume.medium == Medium::Directory);
            volume.path.strip_prefix(dir.path()).unwrap().to_owned()
        };
        assert_eq!(path(json!({})), Path::new("data/pods/u/volumes/v"));
        assert_eq!(path(json!({"name": "db"})), Path::new("data/docker-volumes/db/_data"));
        let invalid = prepare(dir.path(), json!({"name": "../x"}), json!({"emptyDir": {}}));
        assert!(invalid.unwrap().unwrap_err().contains("cannot be the name"));
        // Others are like those of Kubernetes' pods.
        let memory = json!({"emptyDir": {"medium": "Memory"}});
        assert!(prepare(dir.path(), json!({}), memory).is_none());
        assert!(prepare(dir.path(), json!({}), json!({"hostPath": {"path": "/"}})).is_none());
    }

    #[test]
    fn a_bind_takes_any_kind_of_file_and_creates_only_what_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = PodDirs::new(dir.path(), dir.path(), "u");
        let path = |name: &str| dir.path().join(name);
        fs::write(path("file"), "").unwrap();
        std::os::unix::fs::symlink("file", path("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
        for name in ["file", "link", "socket", "/dev/null", "new/directory"] {
            let source = json!({"path": path(name), "type": "DirectoryOrCreate"});
            let volume = serde_json::from_value(json!({"name": "v", "hostPath": source})).unwrap();
            let found = set_up(&ContainerSettings::default(), &dirs, &volume).unwrap().unwrap();
            assert_eq!((&found.path, found.path.is_dir()), (&path(name), name == "new/directory"));
        }
    }

    #[test]
    fn programs_in_memory_run_only_on_request_as_in_docker() {
        let owner = FileOwner { uid: 7, gid: 8 };
        let volumes = json!({
            "plain": {}, "programs": {"exec": true, "mode": 0o700}, "owned": {"owner": owner},
        });
        let settings = serde_json::from_value(json!({"volumes": volumes})).unwrap();
        let medium = |volume| memory(Some(&settings), volume, Some(4096));
        let size_limit = Some(4096);
        let options = |noexec: bool| noexec.then(|| "noexec".to_owned()).into_iter().collect();
        let tmpfs = |mode, noexec| Medium::Tmpfs {
            size_limit,
            mode,
            options: options(noexec),
            owner: None,
        };
        assert_eq!(medium("plain"), tmpfs(Some(0o1777), true));
        assert_eq!(medium("programs"), tmpfs(Some(0o700), false));
        let (mode, owner) = (Some(0o1777), Some(owner));
        assert_eq!(
            medium("owned"),
            Medium::Tmpfs { size_limit, mode, options: options(true), owner }
        );
        // Volumes of Kubernetes' pods have no settings.
        assert_eq!(medium("other"), tmpfs(None, false));
        assert_eq!(memory(None, "plain", Some(4096)), tmpfs(None, false));
    }

    #[test]
    fn options_name_another_place_for_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let place = |list: &[(&str, &str)]| place(&options(list), dir.path(), dir.path());
        let device = dir.path().to_str().unwrap();
        let bound = place(&[("type", "none"), ("device", device), ("o", "bind,ro")]).unwrap();
        assert!(bound.path == dir.path() && bound.read_only);
        let options = [("type", "nfs"), ("device", ":/data"), ("o", "addr=192.0.2.1,soft")];
        let share = NfsShare {
            server: "192.0.2.1".to_owned(),
            path: "/data".to_owned(),
            options: vec!["soft".to_owned()],
        };
        assert_eq!(place(&options).unwrap().medium, Medium::Nfs(share));
        for (options, expected) in [
            (&[("size", "1g")][..], "invalid option"),
            (&[("type", "nfs")], "missing required option"),
            (&[("type", "nfs"), ("device", ":/data")], "set addr"),
            (&[("type", "ext4"), ("device", "/dev/sdz")], "not supported"),
            (&[("type", "none"), ("device", "/missing"), ("o", "bind")], "does not exist"),
            (&[("type", "none"), ("device", device), ("o", "bind,uid=1")], "uid=1"),
        ] {
            let error = place(options).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn the_disks_of_bound_volumes_are_known() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = PodDirs::new(dir.path(), dir.path(), "u");
        let created = dirs.named.ensure("db", &options(&[("device", "/first")]), &BTreeMap::new());
        assert_eq!(created.unwrap().options["device"], "/first");
        let volumes = json!({
            "a": {"name": "db", "options": {"device": "/second"}},
            "b": {"options": {"device": "/third"}},
            "c": {"options": {"device": ":/export"}},
        });
        let settings = json!({"volumes": volumes}).to_string();
        let pod = json!({"metadata": {"annotations": {ANNOTATION_CONTAINER: settings}}});
        let paths = bound_paths(&serde_json::from_value(pod).unwrap(), &dirs);
        let expected = [("a", "/first"), ("b", "/third")];
        assert_eq!(paths, expected.map(|(name, path)| (name.to_owned(), PathBuf::from(path))));
    }

    #[test]
    fn memory_is_shared_until_no_pod_uses_it() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let options = json!({"type": "tmpfs", "device": "tmpfs", "o": "size=4096,uid=7"});
        let settings = json!({"name": "cache", "options": options});
        let volume = prepare(dir.path(), settings, json!({"emptyDir": {}})).unwrap().unwrap();
        let owner = || fs::metadata(&volume.path).unwrap().uid();
        let (data_dir, run_dir) = (dir.path().join("data"), dir.path().join("run"));
        let mounted = owner();
        unmount_unused(&data_dir, &run_dir).unwrap();
        let used = owner();
        fs::remove_dir_all(run_dir.join("pods")).unwrap();
        unmount_unused(&data_dir, &run_dir).unwrap();
        assert_eq!((mounted, used, owner()), (7, 7, 0));
    }

    #[test]
    fn disks_of_the_administrator_stay_mounted() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let real = fs::canonicalize(dir.path()).unwrap();
        let named = NamedVolumes::new(&real);
        let all = real.join(DOCKER_VOLUMES_DIRECTORY);
        fs::create_dir(&all).unwrap();
        let mount_disk = |place: &Path| {
            mount("tmpfs", place, "tmpfs", MountFlags::empty(), c"").unwrap();
        };
        mount_disk(&all);
        let volume = named.ensure("db", &BTreeMap::new(), &BTreeMap::new()).unwrap();
        mount_disk(&volume.path);
        let unmounted = unmount_unused(&real, &real.join("run"));
        let left = host_mounts::below(&real).unwrap();
        left.iter().for_each(|place| host_mounts::unmount_at(place).unwrap());
        unmounted.unwrap();
        assert_eq!(left, [volume.path, all]);
    }
}
