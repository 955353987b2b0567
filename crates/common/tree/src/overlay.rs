//! Overlayfs's whiteouts and opaque directories, and the difference that a layer makes.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Mode, Stat, XattrFlags, fsetxattr, getxattr, lstat, mknodat, statat,
    unlinkat,
};
use rustix::io::Errno;

use crate::entry::{EntryKind, split_path};
use crate::root::{FileTree, path_of};
use crate::walker::{TreeWalker, Visit, Walk};
use crate::writer::is_directory;

const OPAQUE_XATTR: &str = "trusted.overlay.opaque";
/// The same in a user namespace, where overlayfs is mounted with `userxattr`.
const USER_OPAQUE_XATTR: &str = "user.overlay.opaque";
/// The marks of a renamed directory, and of a file of which only the attributes were copied.
const REFERENCE_XATTRS: [&str; 2] = ["trusted.overlay.redirect", "trusted.overlay.metacopy"];
pub(crate) const WHITEOUT: EntryKind = EntryKind::CharDevice { major: 0, minor: 0 };
/// In an archive, the prefix of an entry that deletes a file of the layers below.
pub(crate) const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// In an archive, marks its directory as opaque: the layers below do not contribute to it.
pub(crate) const OPAQUE_NAME: &[u8] = b".wh..wh..opq";

/// How a path differs from the layers below.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    Modified,
    Added,
    Deleted,
}

/// A path that differs from the layers below.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangedFile {
    /// Absolute in the merged tree.
    pub path: PathBuf,
    pub kind: ChangeKind,
}

/// What the layer `upper` changes in the layers `lower` (lowest first), sorted. A container may
/// write to `upper` meanwhile. A layer that does not exist changes nothing.
///
/// # Errors
/// If the layer cannot be read.
pub fn layer_changes(upper: &Path, lower: &[PathBuf]) -> io::Result<Vec<ChangedFile>> {
    let upper = match FileTree::open(upper) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        upper => upper?,
    };

    let mut changes = Vec::new();
    // The directories in which nothing of the lower layers is visible: they are new or opaque.
    let mut hiding = HashSet::new();
    for visit in TreeWalker::new(upper, Walk::Container) {
        let (relative, entry, handle) = match visit? {
            Visit::Entry(entry, handle) => (entry.path.clone(), Some(entry), handle),
            Visit::Socket(path) => (path, None, None),
            Visit::End(_) => continue,
        };
        let path = Path::new(OsStr::from_bytes(&relative));
        let is_hidden = hiding.contains(split_path(&relative).0);
        let before = if is_hidden { None } else { find_in_layers(lower, path) };

        if let Some(directory) = entry.as_ref().filter(|entry| entry.kind == EntryKind::Directory) {
            if before.is_none() || handle.is_some_and(|handle| is_opaque(&path_of(&handle))) {
                hiding.insert(relative.clone());
            }
            // The layer also has the unchanged parent directories of changed files.
            let time = |stat: Stat| (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0));
            if before.filter(is_directory).map(time) == Some(directory.mtime) {
                continue;
            }
        }

        let kind = match before {
            _ if entry.is_some_and(|entry| entry.kind == WHITEOUT) => ChangeKind::Deleted,
            Some(_) => ChangeKind::Modified,
            None => ChangeKind::Added,
        };
        changes.push(ChangedFile { path: Path::new("/").join(path), kind });
    }
    changes.sort();
    Ok(changes)
}

/// Removes what was created in the layer `upper` only for a mount at `path`: the empty file or
/// directory, and its empty parents, as far as the layers `lower` lack them. The path has no symlinks.
///
/// # Errors
/// If the layer cannot be changed.
pub fn remove_mount_point(upper: &Path, lower: &[PathBuf], path: &Path) -> io::Result<()> {
    let upper = FileTree::open(upper)?;
    let path = path.strip_prefix("/").unwrap_or(path);
    let is_new = |path: &&Path| path.file_name().is_some() && find_in_layers(lower, path).is_none();

    for created in path.ancestors().take_while(is_new) {
        let (parent, name) = split_path(created.as_os_str().as_bytes());
        let Ok(parent) = upper.find_directory(parent) else { continue };
        let Ok(stat) = statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };

        let flags = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => AtFlags::REMOVEDIR,
            FileType::RegularFile if created == path && stat.st_size == 0 => AtFlags::empty(),
            _ => break,
        };
        match unlinkat(&parent, name, flags) {
            Err(Errno::NOTEMPTY) => break,
            removed => removed?,
        }
    }
    Ok(())
}

/// Whether a file of an upper directory has its content elsewhere. Overlayfs does that only with
/// the options `redirect_dir` and `metacopy`.
pub(crate) fn refers_to_lower_layer(file: &Path) -> bool {
    REFERENCE_XATTRS.into_iter().any(|name| getxattr(file, name, &mut [0_u8; 0][..]).is_ok())
}

/// Finds the file that the merged layers have at this path: that of the topmost layer with the
/// path. Nothing writes to these layers, and their symlinks are not followed.
fn find_in_layers(layers: &[PathBuf], path: &Path) -> Option<Stat> {
    for layer in layers.iter().rev() {
        let mut place = layer.clone();
        let mut hides_lower_layers = false;
        let mut names = path.iter().peekable();
        while let Some(name) = names.next() {
            place.push(name);
            let Ok(stat) = lstat(&place) else { break };
            // The path ends here if this layer has deleted it, or has a file in place of a parent.
            if is_whiteout(&stat) || (names.peek().is_some() && !is_directory(&stat)) {
                return None;
            }
            if names.peek().is_none() {
                return Some(stat);
            }
            hides_lower_layers |= is_opaque(&place);
        }
        if hides_lower_layers {
            return None;
        }
    }
    None
}

/// Whether this is a whiteout, the character device 0/0. It hides its name in the layers below.
pub(crate) fn is_whiteout(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

pub(crate) fn make_whiteout(parent: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    Ok(mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0)?)
}

/// Whether a directory hides the content that it has in the layers below.
pub(crate) fn is_opaque(directory: &Path) -> bool {
    let mut value = [0_u8; 1];
    [OPAQUE_XATTR, USER_OPAQUE_XATTR]
        .into_iter()
        .any(|name| getxattr(directory, name, &mut value[..]) == Ok(1) && value == *b"y")
}

pub(crate) fn set_opaque(directory: impl AsFd) -> io::Result<()> {
    let set = |name| fsetxattr(&directory, name, b"y", XattrFlags::empty());
    match set(OPAQUE_XATTR) {
        Err(Errno::PERM) => Ok(set(USER_OPAQUE_XATTR)?),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::net::UnixListener;
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn whiteouts_opaque_directories_and_sockets_are_changes() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in
            ["lower/opaque/file", "lower/parent/file", "upper/opaque/file", "upper/parent/file"]
        {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), "").unwrap();
        }
        fs::write(path("lower/gone"), "").unwrap();
        make_whiteout(File::open(path("upper")).unwrap().as_fd(), b"gone").unwrap();
        set_opaque(File::open(path("upper/opaque")).unwrap()).unwrap();
        let _socket = UnixListener::bind(path("upper/socket")).unwrap();
        for name in ["lower/opaque", "lower/parent", "upper/parent"] {
            File::open(path(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }

        let changes = layer_changes(&path("upper"), &[path("lower")]).unwrap();
        let expected = [
            ("/gone", ChangeKind::Deleted),
            ("/opaque", ChangeKind::Modified),
            ("/opaque/file", ChangeKind::Added),
            ("/parent/file", ChangeKind::Modified),
            ("/socket", ChangeKind::Added),
        ];
        assert_eq!(changes, expected.map(|(path, kind)| ChangedFile { path: path.into(), kind }));
    }
}
