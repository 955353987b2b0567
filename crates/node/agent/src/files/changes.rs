//! Lists what a container has changed in the files of its image, by its writable layer (the `upper`
//! directory of an overlayfs).

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use pontoon_mounts::disk_usage::disk_usage;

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
const OPAQUE: [&str; 2] = ["trusted.overlay.opaque", "user.overlay.opaque"];

/// How a path differs from the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    Modified,
    Added,
    Deleted,
}

/// A path that differs from the image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangedFile {
    /// Absolute in the container.
    pub path: PathBuf,
    pub kind: ChangeKind,
}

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
    let upper = writable_layer.join("upper");
    let mut found = Vec::new();
    // The directories to visit, by relative path. If one is hidden, the image has nothing there
    // that the container sees: the directory is new or opaque.
    let mut directories = vec![(PathBuf::new(), false)];
    while let Some((directory, is_hidden)) = directories.pop() {
        let entries = match fs::read_dir(upper.join(&directory)) {
            // The directory was removed meanwhile, or the container has not run yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let Ok(meta) = entry.metadata() else { continue };
            let path = directory.join(entry.file_name());
            let before = if is_hidden { None } else { find_in_image(layers, &path) };
            let kind = match &before {
                _ if is_whiteout(&meta) => ChangeKind::Deleted,
                Some(_) => ChangeKind::Modified,
                None => ChangeKind::Added,
            };
            if meta.is_dir() {
                let is_hidden = before.is_none() || is_opaque(&entry.path());
                directories.push((path.clone(), is_hidden));
            }
            // The writable layer also has the unchanged parent directories of changed files.
            let is_same = |before: &Metadata| {
                before.is_dir() && meta.is_dir() && before.modified().ok() == meta.modified().ok()
            };
            if !before.as_ref().is_some_and(is_same) {
                found.push(ChangedFile { path: Path::new("/").join(path), kind });
            }
        }
    }
    found.sort();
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

/// Finds the file that the image has at this path: that of the topmost layer with the path.
fn find_in_image(layers: &[PathBuf], path: &Path) -> Option<Metadata> {
    for layer in layers.iter().rev() {
        let mut place = layer.clone();
        let mut hides_lower_layers = false;
        let mut names = path.iter().peekable();
        while let Some(name) = names.next() {
            place.push(name);
            let Ok(meta) = fs::symlink_metadata(&place) else { break };
            // The path ends here if this layer has deleted it, or has a file in place of a parent
            // directory. Symlinks are not followed.
            if is_whiteout(&meta) || (names.peek().is_some() && !meta.is_dir()) {
                return None;
            }
            if names.peek().is_none() {
                return Some(meta);
            }
            hides_lower_layers |= is_opaque(&place);
        }
        if hides_lower_layers {
            return None;
        }
    }
    None
}

/// Whether this marks a deleted file: a character device with the number 0/0.
fn is_whiteout(meta: &Metadata) -> bool {
    meta.file_type().is_char_device() && meta.rdev() == 0
}

fn is_opaque(directory: &Path) -> bool {
    let mut value = [0; 1];
    OPAQUE.iter().any(|name| {
        let length = rustix::fs::lgetxattr(directory, *name, &mut value[..]);
        length == Ok(1) && value == *b"y"
    })
}
