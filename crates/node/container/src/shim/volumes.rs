//! An image's `VOLUME` directories: writable even with a read-only root filesystem, initialised
//! with the image's content, and removed with its writable layer.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use super::rootfs::{Dirs, Root};
use crate::error::Refusal;
use crate::spec::{Mount, MountKind};

/// The maximum number of volumes of an image.
const MAX_VOLUMES: usize = 128;

/// The volumes as mounts, parents first.
pub(super) fn mounts(root: &Root, dirs: &Dirs, volumes: &[String]) -> Result<Vec<Mount>, Refusal> {
    if volumes.len() > MAX_VOLUMES {
        let text = format!("{} volumes; an image may have {MAX_VOLUMES}", volumes.len());
        return Err(Refusal::InvalidSpec(text));
    }
    let mut volumes = volumes.to_vec();
    volumes.sort();
    let parent = dirs.kept_layer.as_ref().unwrap_or(&dirs.state).join("volumes");
    let mount = |(number, target): (usize, String)| {
        let new_dir = parent.join(number.to_string());
        let volume_error =
            |e: io::Error| Refusal::Rootfs(format!("the image's volume {target:?}: {e}"));
        let source = prepare_source(root, &new_dir, &target).map_err(volume_error)?;
        Ok(Mount { target, kind: MountKind::Bind { source }, read_only: false })
    };
    volumes.into_iter().enumerate().map(mount).collect()
}

/// Prepares the source of the mount at `target`. A directory with content stays in the writable
/// layer. An empty one is replaced by `new_dir` on the node's disk: databases are faster there than
/// on overlayfs, and a container engine in the container cannot mount an overlay on an overlay.
fn prepare_source(root: &Root, new_dir: &Path, target: &str) -> io::Result<PathBuf> {
    if target.trim_matches('/').is_empty() {
        return Err(io::Error::other("the root directory cannot be a volume"));
    }
    // An earlier container with the same writable layer may have changed its owner.
    if new_dir.exists() {
        return Ok(new_dir.to_owned());
    }
    let image_dir = root.find_dir(target)?;
    if let Some(dir) = &image_dir
        && fs::read_dir(dir)?.next().is_some()
    {
        return Ok(dir.clone());
    }
    fs::create_dir_all(new_dir)?;
    if let Some(dir) = image_dir {
        let meta = fs::metadata(dir)?;
        chown(new_dir, Some(meta.uid()), Some(meta.gid()))?;
        fs::set_permissions(new_dir, meta.permissions())?;
    }
    Ok(new_dir.to_owned())
}
