//! Creates and writes the entries of a restore.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;

use pontoon_tree::{Confinement, EntryKind, TreeEntry, open_handle, open_in};
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, linkat, makedev, mkdirat, mknodat, openat, symlinkat, syncfs,
    unlinkat,
};

use super::room::BLOCK;
use crate::chunker::is_zero;
use crate::error::{Error, Result};

/// New entries are private until they get their attributes.
const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);

/// The directory that is written. No path leaves it, or passes through a symlink.
pub(super) struct Destination<'a> {
    path: &'a Path,
    root: OwnedFd,
}

impl<'d> Destination<'d> {
    /// Creates the directory, unless it exists and is empty.
    pub(super) fn open(path: &'d Path) -> Result<Self> {
        let root = open_empty(path).map_err(|cause| Error::local("restore to", path, cause))?;
        Ok(Self { path, root: root.into() })
    }

    pub(super) fn sync(&self) -> Result<()> {
        syncfs(&self.root).map_err(|cause| self.error(b"", cause))
    }

    pub(super) fn error(&self, path: &[u8], cause: impl Display) -> Error {
        Error::local("restore", &self.path.join(OsStr::from_bytes(path)), cause)
    }

    pub(super) fn handle(&self, path: &[u8]) -> io::Result<OwnedFd> {
        let path = if path.is_empty() { &b"."[..] } else { path };
        Ok(open_in(&self.root, path, OFlags::PATH | OFlags::NOFOLLOW, Confinement::Strict)?)
    }

    /// The directory of an entry, and the entry's name.
    fn parent<'a>(&self, path: &'a [u8]) -> io::Result<(OwnedFd, &'a [u8])> {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let (parent, name) = slash.map_or((&path[..0], path), |at| (&path[..at], &path[at + 1..]));
        Ok((self.handle(parent)?, name))
    }

    /// Creates an entry that does not exist yet. A file has its size, and is one hole.
    pub(super) fn create(&self, entry: &TreeEntry) -> io::Result<()> {
        let (parent, name) = self.parent(&entry.path)?;
        let node = |kind, device| mknodat(&parent, name, kind, PRIVATE, device);
        Ok(match &entry.kind {
            EntryKind::Directory => mkdirat(&parent, name, Mode::RWXU),
            EntryKind::Symlink { target } => symlinkat(target, &parent, name),
            EntryKind::Fifo => node(FileType::Fifo, 0),
            EntryKind::CharDevice { major, minor } => {
                node(FileType::CharacterDevice, makedev(*major, *minor))
            }
            EntryKind::BlockDevice { major, minor } => {
                node(FileType::BlockDevice, makedev(*major, *minor))
            }
            EntryKind::File { size } => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                rustix::fs::ftruncate(openat(&parent, name, flags, PRIVATE)?, *size)
            }
        }?)
    }

    pub(super) fn link(&self, first: &[u8], path: &[u8]) -> io::Result<()> {
        let ((from, first), (to, name)) = (self.parent(first)?, self.parent(path)?);
        Ok(linkat(from, first, to, name, AtFlags::empty())?)
    }

    pub(super) fn remove(&self, path: &[u8]) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        Ok(unlinkat(parent, name, AtFlags::empty())?)
    }

    /// Writes all but the blocks of zeros.
    pub(super) fn write(&self, path: &[u8], offset: u64, content: &[u8]) -> io::Result<()> {
        let file = open_handle(&self.handle(path)?, OFlags::WRONLY)?;
        let file = file.ok_or_else(|| io::Error::other("it was replaced meanwhile"))?;

        let (mut unwritten, mut start) = (0, 0);
        while start < content.len() {
            let in_block = ((offset + start as u64) % BLOCK as u64) as usize;
            let end = content.len().min(start + BLOCK - in_block);
            if is_zero(&content[start..end]) {
                file.write_all_at(&content[unwritten..start], offset + unwritten as u64)?;
                unwritten = end;
            }
            start = end;
        }
        file.write_all_at(&content[unwritten..], offset + unwritten as u64)
    }
}

fn open_empty(path: &Path) -> io::Result<File> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if fs::read_dir(pontoon_tree::path_of(&root))?.next().is_some() {
        return Err(io::Error::other("it is not empty"));
    }
    Ok(root)
}
