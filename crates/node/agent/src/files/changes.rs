//! Lists what a container has changed in the files of its image, by its writable layer (the `upper`
//! directory of an overlayfs).

use std::io;
use std::path::{Path, PathBuf};

use pontoon_mounts::disk_usage::disk_usage;
use pontoon_tree::{ChangedFile, layer_changes};

/// Paths that the runtime mounts or creates in every container. They are not listed, as in Docker.
const STANDARD: [&str; 9] = [
    "/dev",
    "/dev/console",
    "/etc",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/resolv.conf",
    "/proc",
    "/sys",
    "/dev/termination-log",
];

/// The disk usage of a writable layer in bytes.
#[must_use]
pub fn layer_size(writable_layer: &Path) -> u64 {
    disk_usage(&writable_layer.join("upper"))
}

/// The differences between a writable layer and the image's `layers`, lowest first. Blocks.
///
/// # Errors
/// If the layer cannot be read.
pub fn file_changes(writable_layer: &Path, layers: &[PathBuf]) -> io::Result<Vec<ChangedFile>> {
    let mut found = layer_changes(&writable_layer.join("upper"), layers)?;
    remove_standard(&mut found);
    Ok(found)
}

/// Removes the standard paths, except directories in which the container has changed other files.
fn remove_standard(found: &mut Vec<ChangedFile>) {
    let is_standard = |path: &Path| STANDARD.iter().any(|standard| path == Path::new(standard));
    let (standard, mut others): (Vec<_>, Vec<_>) =
        std::mem::take(found).into_iter().partition(|change| is_standard(&change.path));
    let needed = standard
        .into_iter()
        .filter(|change| others.iter().any(|other| other.path.starts_with(&change.path)));
    let needed: Vec<ChangedFile> = needed.collect();
    others.extend(needed);
    others.sort();
    *found = others;
}
