//! The volumes that begin and end with their pod, and so need no driver: `emptyDir`s, files from
//! API objects, and the mount points of images. All functions block.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use pontoon_files::id_map::check_ids;

use crate::atomic_writer;
use crate::dirs::{PodDirs, temporary_path};
use crate::error::Cause;
use crate::prepared::{Medium, PreparedVolume};
use crate::spec::{DISK_MODE, FilesSpec, MEMORY_MODE, VolumeFiles, root_mode};

/// Creates an `emptyDir`, or the mount point of one in memory.
pub(crate) fn empty_dir(
    path: PathBuf,
    medium: Medium,
    fs_group: Option<u32>,
) -> Result<PreparedVolume, Cause> {
    create_root(&path, DISK_MODE, fs_group)?;
    Ok(PreparedVolume { path, medium, read_only: false })
}

/// Creates the mount point of an image.
pub(crate) fn image(path: PathBuf) -> Result<PreparedVolume, Cause> {
    fs::create_dir_all(&path).map_err(Cause::file("create", &path))?;
    Ok(PreparedVolume { path, medium: Medium::Image, read_only: true })
}

/// Writes or updates the files of a volume.
pub(crate) fn write_files(
    dirs: &PodDirs,
    name: &str,
    spec: &FilesSpec,
    files: VolumeFiles,
    fs_group: Option<u32>,
) -> Result<PreparedVolume, Cause> {
    let path = dirs.run_volume(name);
    create_root(&path, if spec.is_config_map { DISK_MODE } else { MEMORY_MODE }, fs_group)?;
    atomic_writer::write(&path, &files, fs_group, &spec.mount_points)
        .map_err(Cause::file("write", &path))?;
    Ok(PreparedVolume::directory(path, true))
}

/// Finds the files, or the image, that an earlier daemon has given to a running pod.
pub(crate) fn find_files(dirs: &PodDirs, name: &str) -> Option<PreparedVolume> {
    let path = dirs.run_volume(name);
    path.is_dir().then(|| PreparedVolume::directory(path, true))
}

/// Creates the root of a volume. An existing one keeps its files and permissions, which its
/// containers may have changed.
fn create_root(path: &Path, mode: u32, fs_group: Option<u32>) -> Result<(), Cause> {
    if path.is_dir() {
        return Ok(());
    }

    let new = temporary_path(path);
    let mode = fs::Permissions::from_mode(root_mode(mode, fs_group));
    let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(&new).and_then(|()| {
        check_ids(None, fs_group)?;
        chown(&new, None, fs_group)?;
        fs::set_permissions(&new, mode)?;
        fs::rename(&new, path)
    });
    created.map_err(Cause::file("create", path))
}
