//! The images of deleted volumes. They are retired like other copies, and get a description by
//! which users find them.

use std::path::Path;
use std::{fs, io};

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_model::replicated::{DATA_DIRECTORY, MOUNT_POINT};
use pontoon_mounts::deleted::{DeletedKind, DeletedVolume, describe};
use tracing::warn;

use crate::files::{CopyFiles, DATA_OFFSET};
use crate::program::run_unhurried;

/// Gives up the copy of a deleted volume. Blocking.
pub(crate) fn retire(
    files: &CopyFiles,
    volume: &PersistentVolume,
    is_writer: bool,
) -> io::Result<()> {
    let kind = if is_writer { DeletedKind::Replicated } else { DeletedKind::Mirror };
    let Some(deleted) = DeletedVolume::of_claim(volume, kind) else { return files.delete() };

    let deleted = DeletedVolume { bytes: files.allocated()?, files: 1, ..deleted };
    // A full disk must not hold up the deletion. The image is kept all the same.
    if let Err(error) = describe(files.directory(), &deleted) {
        warn!(volume = deleted.name, %error, "cannot describe a deleted volume");
    }
    files.retire()
}

/// Mounts the image in the directory of a retired copy, without DRBD. The mount is writable, so
/// that the kernel can replay the journal.
///
/// # Errors
/// If the image has no intact file system.
pub async fn mount_retired(directory: &Path) -> io::Result<()> {
    let (image, mount_point) = (directory.join("image"), directory.join(MOUNT_POINT));
    if mount_point.join(DATA_DIRECTORY).exists() {
        return Ok(());
    }

    fs::create_dir_all(&mount_point)?;
    let options = format!("-oloop,offset={DATA_OFFSET},noatime,nodev,nosuid,noinit_itable");
    run_unhurried("mount", &[&"-text4", &options, &image, &mount_point]).await.map(drop)
}

/// Reverts [`mount_retired`]. The loop device goes with the mount.
///
/// # Errors
/// If the image stays mounted.
pub async fn unmount_retired(directory: &Path) -> io::Result<()> {
    let mount_point = directory.join(MOUNT_POINT);
    let unmounted = run_unhurried("umount", &[&"-cl", &mount_point]).await;
    fs::remove_dir(&mount_point).map_err(|error| unmounted.err().unwrap_or(error))
}
