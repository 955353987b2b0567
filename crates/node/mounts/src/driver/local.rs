//! The driver of volumes on the node itself: the directories of claims, and Docker's volumes.
//!
//! Containers mount these directories where they are. Staging checks the directory, or mounts the
//! tmpfs that the pods share. Publishing a claim leaves a [link](crate::links) in the pod's
//! directory. One of Docker's named volumes has its link before it is staged, whatever its driver
//! is, so no other pod can unstage it between the two steps.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::HostPathVolumeSource;
use parking_lot::Mutex;
use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};

use super::{Target, VolumeDriver, foreign};
use crate::error::Cause;
use crate::links::{replace_link, users};
use crate::mount_options::split_flags;
use crate::named::NamedVolumes;
use crate::prepared::{Medium, PreparedVolume};
use crate::spec::{LocalVolume, Storage};
use crate::{host_mounts, host_path};

/// Held while a tmpfs is mounted or unmounted on the node.
static MOUNTING: Mutex<()> = Mutex::new(());

/// Provides [`Storage::Local`].
pub(crate) struct LocalDriver {
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
}

impl VolumeDriver for LocalDriver {
    fn stage<'a>(&'a self, storage: &'a Storage) -> BoxFuture<'a, Result<(), Cause>> {
        Box::pin(async move {
            let Storage::Local(volume) = storage.clone() else { return Err(foreign(storage)) };
            pontoon_blocking::spawn(move || stage(&volume)).await?
        })
    }

    fn publish<'a>(
        &'a self,
        storage: &'a Storage,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<PreparedVolume, Cause>> {
        Box::pin(async move {
            let Storage::Local(volume) = storage else { return Err(foreign(storage)) };
            let path = volume.path().to_owned();

            if matches!(volume, LocalVolume::Claimed(_) | LocalVolume::ClaimedHostPath(_)) {
                let (directory, link) = (path.clone(), target.path.clone());
                let linked =
                    pontoon_blocking::spawn(move || replace_link(&directory, &link)).await?;
                linked.map_err(Cause::file("create", &target.path))?;
            }

            let medium = match volume {
                LocalVolume::Claimed(_) => Medium::Claimed,
                _ => Medium::Directory,
            };
            Ok(PreparedVolume { path, medium, read_only: target.read_only })
        })
    }

    fn mount_in_sandbox<'a>(
        &'a self,
        _volume: &'a PreparedVolume,
        _sandbox: u32,
    ) -> BoxFuture<'a, io::Result<Option<String>>> {
        // A sandbox begins with the node's mounts.
        Box::pin(async { Ok(None) })
    }

    fn recover<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<Option<PathBuf>>> {
        let link = target.to_owned();
        Box::pin(async move {
            use io::ErrorKind::{InvalidInput, NotADirectory, NotFound};
            match pontoon_blocking::spawn(move || fs::read_link(link)).await? {
                Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidInput) => {
                    Ok(None)
                }
                directory => directory.map(Some),
            }
        })
    }

    fn unpublish<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let link = target.to_owned();
        Box::pin(async move {
            match pontoon_blocking::spawn(move || fs::remove_file(link)).await? {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            }
        })
    }

    fn unstage(&self) -> BoxFuture<'_, io::Result<()>> {
        let (data_dir, run_dir) = (self.data_dir.clone(), self.run_dir.clone());
        Box::pin(async move {
            pontoon_blocking::spawn(move || unmount_unused(&data_dir, &run_dir)).await?
        })
    }
}

/// Blocking.
fn stage(volume: &LocalVolume) -> Result<(), Cause> {
    match volume {
        LocalVolume::Claimed(path) => {
            // It is never created here: an empty directory would hide the loss of its data.
            let type_ = Some("Directory".to_owned());
            host_path::ensure(&HostPathVolumeSource { path: path.clone(), type_ }).map(drop)
        }
        LocalVolume::ClaimedHostPath(source) => host_path::ensure(source).map(drop),
        LocalVolume::Memory { directory, options } => {
            mount_memory(directory, options).map_err(|error| match error.kind() {
                io::ErrorKind::InvalidInput => Cause::Rejected(error.to_string()),
                _ => Cause::file("mount", directory)(error),
            })
        }
        LocalVolume::Bound(path) if !path.is_absolute() || host_path::is_missing(path) => {
            let path = path.display();
            Err(Cause::Rejected(format!("failed to mount local volume: {path} does not exist")))
        }
        LocalVolume::Bound(_) | LocalVolume::Directory(_) => Ok(()),
    }
}

/// Mounts a tmpfs on the volume's directory, unless one is mounted already. All pods on the node
/// that use the volume share it.
fn mount_memory(directory: &Path, options: &str) -> io::Result<()> {
    let _guard = MOUNTING.lock();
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

/// Unmounts each tmpfs that no pod uses. Blocking.
fn unmount_unused(data_dir: &Path, run_dir: &Path) -> io::Result<()> {
    let volumes = data_dir.join(DOCKER_VOLUMES_DIRECTORY);
    let real = match fs::canonicalize(&volumes) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        real => real?,
    };
    let _guard = MOUNTING.lock();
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
    use std::collections::BTreeMap;

    use pontoon_test_support::is_root;

    use super::*;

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
