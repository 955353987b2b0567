//! Resolves paths inside a root directory. This is the only caller of `openat2`.
//!
//! A *handle* is a descriptor that was opened with `O_PATH`. It names a file without opening it, so
//! it has no effect on a device or a FIFO, and it keeps naming that file if the path is replaced.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{
    FileType, Mode, OFlags, ResolveFlags, Stat, fstat, major, minor, openat, openat2, readlinkat,
};
use rustix::io::Errno;
use rustix::path::Arg;

use crate::attributes::Attributes;
use crate::entry::{EntryKind, InodeId, TreeEntry, split_path};
use crate::error::is_gone;

/// Opens a directory itself, not a symlink to one.
pub(crate) const DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Opens a handle of any entry, also of a symlink.
pub(crate) const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The maximum number of attempts of a lookup. `openat2` returns EAGAIN for a path with `..` if
/// anything on the machine is mounted or renamed at the same time.
const TRIES: usize = 1000;
/// How much of a text file is read.
const TEXT_BYTES: u64 = 1 << 20;
const SECTOR_BYTES: u64 = 512;

/// What a path may pass through. No path leaves its root, or follows a magic link of `/proc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confinement {
    /// Symlinks and `..` resolve as after `chroot`, which is how a container sees its files.
    InRoot,
    /// Like `InRoot`, but a symlink is an error (ELOOP).
    NoSymlinks,
    /// An absolute path, or a symlink or `..` that leads out of the root, is an error (EXDEV).
    Beneath,
    /// Like `Beneath`, but any symlink (ELOOP) and any mount point (EXDEV) is an error.
    Strict,
}

/// Opens a path inside the directory `root`.
///
/// # Errors
/// As for `open`, and as [`Confinement`] describes.
pub fn open_in(
    root: impl AsFd,
    path: impl Arg + Copy,
    flags: OFlags,
    confinement: Confinement,
) -> rustix::io::Result<OwnedFd> {
    let resolve = match confinement {
        Confinement::InRoot => ResolveFlags::IN_ROOT,
        Confinement::NoSymlinks => ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS,
        Confinement::Beneath => ResolveFlags::BENEATH,
        Confinement::Strict => {
            ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV
        }
    };
    let (flags, resolve) = (flags | OFlags::CLOEXEC, resolve | ResolveFlags::NO_MAGICLINKS);

    let mut tries = (0..TRIES).map(|_| openat2(&root, path, flags, Mode::empty(), resolve));
    tries.find(|result| !matches!(result, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))
}

/// The path in `/proc` by which this process reaches an open file. The descriptor is borrowed,
/// because the path is valid only while it stays open.
pub fn path_of(file: &impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

/// Reads up to 1 MiB of a text file in a root filesystem; empty if the file is missing or not
/// regular. A container can create a node for any device, which this process could open.
pub fn read_text(root: impl AsFd, path: &str) -> String {
    let read = || {
        let handle = open_in(root, path, OFlags::PATH, Confinement::InRoot).ok()?;
        let file = open_regular(&handle, OFlags::RDONLY).ok()??;
        io::read_to_string(file.take(TEXT_BYTES)).ok()
    };
    read().unwrap_or_default()
}

/// Opens the file of a handle; `None` if it is not a regular file.
pub(crate) fn open_regular(handle: &OwnedFd, access: OFlags) -> io::Result<Option<File>> {
    if FileType::from_raw_mode(fstat(handle)?.st_mode) != FileType::RegularFile {
        return Ok(None);
    }
    Ok(Some(rustix::fs::open(path_of(handle), access | OFlags::CLOEXEC, Mode::empty())?.into()))
}

/// An open directory tree, whose paths are confined to it. Clones share the descriptor.
#[derive(Clone, Debug)]
pub struct FileTree {
    root: Arc<OwnedFd>,
    confinement: Confinement,
}

impl FileTree {
    /// Opens a directory as a [strict](Confinement::Strict) tree: mounts do not belong to it.
    ///
    /// # Errors
    /// When the directory does not exist, or is a symlink.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self::new(rustix::fs::open(path, DIRECTORY, Mode::empty())?, Confinement::Strict))
    }

    /// The tree below an open directory, or the handle of one.
    #[must_use]
    pub fn new(root: OwnedFd, confinement: Confinement) -> Self {
        Self { root: Arc::new(root), confinement }
    }

    pub(crate) fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    pub(crate) fn confinement(&self) -> Confinement {
        self.confinement
    }

    /// Opens a path. The empty path is the root.
    pub(crate) fn resolve(&self, path: &[u8], flags: OFlags) -> rustix::io::Result<OwnedFd> {
        let path = if path.is_empty() { &b"."[..] } else { path };
        open_in(self.root(), path, flags, self.confinement)
    }

    /// Opens a directory for reading.
    pub(crate) fn open_directory(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        self.resolve(path, OFlags::RDONLY | OFlags::DIRECTORY)
    }

    /// Opens the handle of a directory.
    pub(crate) fn find_directory(&self, path: &[u8]) -> rustix::io::Result<OwnedFd> {
        self.resolve(path, OFlags::PATH | OFlags::DIRECTORY)
    }

    /// Opens a regular file; `None` if there is none any more.
    pub(crate) fn open_file(&self, path: &[u8], access: OFlags) -> io::Result<Option<File>> {
        match self.resolve(path, HANDLE) {
            Err(error) if is_gone(error) => Ok(None),
            // Without `NONBLOCK`, this would wait for a program that has a lease on the file.
            handle => open_regular(&handle?, access | OFlags::NONBLOCK),
        }
    }

    /// The entry under this path with all its attributes, if there is one.
    pub(crate) fn entry(&self, path: &[u8]) -> io::Result<Option<TreeEntry>> {
        match self.find_directory(split_path(path).0) {
            Err(error) if is_gone(error) => Ok(None),
            parent => read_child(parent?.as_fd(), path),
        }
    }
}

/// The entry under this path with all its attributes, by its open parent directory.
pub(crate) fn read_child(parent: BorrowedFd<'_>, path: &[u8]) -> io::Result<Option<TreeEntry>> {
    match openat(parent, split_path(path).1, HANDLE, Mode::empty()) {
        Err(error) if is_gone(error) => Ok(None),
        handle => read_entry(handle?.as_fd(), path, Attributes::Volume),
    }
}

/// Describes the file of a handle; `None` if it is gone, or a socket: those belong to the program
/// that listens.
pub(crate) fn read_entry(
    handle: BorrowedFd<'_>,
    path: &[u8],
    attributes: Attributes,
) -> io::Result<Option<TreeEntry>> {
    let stat = match fstat(handle) {
        Err(error) if is_gone(error) => return Ok(None),
        stat => stat?,
    };
    let (major, minor) = (major(stat.st_rdev), minor(stat.st_rdev));
    let kind = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => EntryKind::Directory,
        FileType::RegularFile => EntryKind::File { size: unsigned(stat.st_size) },
        FileType::Symlink => match readlinkat(handle, "", Vec::new()) {
            Err(error) if is_gone(error) => return Ok(None),
            target => EntryKind::Symlink { target: target?.into_bytes() },
        },
        FileType::Fifo => EntryKind::Fifo,
        FileType::CharacterDevice => EntryKind::CharDevice { major, minor },
        FileType::BlockDevice => EntryKind::BlockDevice { major, minor },
        _ => return Ok(None),
    };
    let xattrs = match attributes.read_xattrs(&path_of(&handle), &kind) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        xattrs => xattrs?,
    };

    Ok(Some(TreeEntry { xattrs, ..entry_of(path, kind, &stat) }))
}

/// An entry with the attributes of this status, and no extended ones.
pub(crate) fn entry_of(path: &[u8], kind: EntryKind, stat: &Stat) -> TreeEntry {
    let has_links = stat.st_nlink > 1 && kind != EntryKind::Directory;
    TreeEntry {
        path: path.to_vec(),
        kind,
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        mtime: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0)),
        xattrs: Vec::new(),
        linked_inode: has_links.then_some(InodeId { device: stat.st_dev, number: stat.st_ino }),
        allocated: unsigned(stat.st_blocks).saturating_mul(SECTOR_BYTES),
    }
}

/// The kernel's sizes are signed, but never negative.
fn unsigned(size: i64) -> u64 {
    u64::try_from(size).unwrap_or(0)
}
