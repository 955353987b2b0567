//! Finds where an entry of a layer belongs, by containerd's rules. The layer's directory is the root
//! for `..` and for absolute symlinks.
//!
//! Only symlinks of the same layer are followed. An entry below a lower layer's symlink creates a
//! directory in place of that link, as it does with containerd on overlayfs.

use std::io;

use rustix::fs::readlinkat;
use rustix::io::Errno;

use crate::entry::{join, split_path};
use crate::error::invalid;
use crate::root::{FileTree, HANDLE};

/// How many symlinks one path may pass through, as in Linux.
const SYMLINKS_MAX: usize = 40;

/// Removes `.`, `..` and extra slashes without looking at any file. The root is the empty path.
pub(super) fn normalize(path: &[u8]) -> Vec<u8> {
    let mut names = Vec::new();
    for name in components(path) {
        if name == b".." {
            names.pop();
        } else {
            names.push(name);
        }
    }
    names.join(&b'/')
}

/// Returns the normalized path with each symlink before the last component replaced by its target.
/// The kernel can't do this for us, because a target may not exist yet.
pub(super) fn resolve_parents(layer: &FileTree, path: &[u8]) -> io::Result<Vec<u8>> {
    let mut resolved = Vec::new();
    let mut remaining: Vec<Vec<u8>> = components(path).rev().map(<[u8]>::to_vec).collect();
    let mut symlinks = 0;

    while let Some(name) = remaining.pop() {
        if name == b".." {
            resolved.truncate(split_path(&resolved).0.len());
            continue;
        }
        let next = join(&resolved, &name);
        if remaining.is_empty() {
            return Ok(next);
        }
        let Some(target) = read_symlink(layer, &next)? else {
            resolved = next;
            continue;
        };

        symlinks += 1;
        if symlinks > SYMLINKS_MAX {
            return Err(invalid("the path has too many levels of symbolic links"));
        }
        if target.starts_with(b"/") {
            resolved.clear();
        }
        remaining.extend(components(&target).rev().map(<[u8]>::to_vec));
    }
    Ok(resolved)
}

/// The target of a symlink; `None` if something else is at this path, or nothing.
fn read_symlink(layer: &FileTree, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
    match layer.resolve(path, HANDLE).and_then(|handle| readlinkat(handle, "", Vec::new())) {
        Ok(target) => Ok(Some(target.into_bytes())),
        // With an empty path, `readlinkat` also returns ENOENT for a file that isn't a symlink.
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn components(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."))
}
