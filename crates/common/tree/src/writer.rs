//! Creates and removes the entries of a tree, for copies and for archives. An entry replaces a
//! symlink of its name and is never written through it. Containers that use the tree can replace
//! entries meanwhile.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;

use pontoon_files::remove_tree;
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, Stat, fstat, linkat, makedev, mkdirat, mknodat, openat,
    statat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::attributes::Attributes;
use crate::entry::{EntryKind, TreeEntry, join, split_path};
use crate::error::{changed_error, in_entry, is_gone};
use crate::root::{DIRECTORY, FileTree, HANDLE, path_of, read_child};

/// New entries are private until they get their attributes.
const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);

/// A tree that is written.
pub(crate) struct TreeWriter {
    pub(crate) tree: FileTree,
    pub(crate) attributes: Attributes,
    /// The last parent directory, as most entries have the same as the one before.
    recent_parent: Option<(Vec<u8>, OwnedFd)>,
}

impl TreeWriter {
    pub(crate) fn new(tree: FileTree, attributes: Attributes) -> Self {
        Self { tree, attributes, recent_parent: None }
    }

    /// The handle of the parent directory, and the entry's name in it.
    pub(crate) fn parent<'a>(&mut self, path: &'a [u8]) -> io::Result<(BorrowedFd<'_>, &'a [u8])> {
        let (parent, name) = split_path(path);
        if self.recent_parent.as_ref().is_none_or(|(recent, _)| recent != parent) {
            let opened = self.tree.find_directory(parent);
            let opened = opened.map_err(|error| in_entry(parent, &error.into()))?;
            self.recent_parent = Some((parent.to_vec(), opened));
        }
        let (_, opened) = self.recent_parent.as_ref().expect("it was set above");
        Ok((opened.as_fd(), name))
    }

    /// The entry under this path, if there is one.
    pub(crate) fn entry(&mut self, path: &[u8]) -> io::Result<Option<TreeEntry>> {
        read_child(self.parent(path)?.0, path)
    }

    /// The status of what is under this path, if anything.
    pub(crate) fn stat(&mut self, path: &[u8]) -> io::Result<Option<Stat>> {
        let (parent, name) = self.parent(path)?;
        match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(None),
            stat => Ok(Some(stat?)),
        }
    }

    /// Removes what is under this path, if anything.
    pub(crate) fn remove(&mut self, path: &[u8]) -> io::Result<()> {
        let Some(stat) = self.stat(path)? else { return Ok(()) };
        let (parent, name) = self.parent(path)?;
        if !is_directory(&stat) {
            return Ok(unlinkat(parent, name, AtFlags::empty())?);
        }

        remove_tree(&path_of(&parent).join(OsStr::from_bytes(name)))?;
        // The recent parent may have been in the removed directory.
        self.recent_parent = None;
        Ok(())
    }

    /// Creates an entry in place of what is there. A file is empty, and attributes are not set yet.
    pub(crate) fn create(&mut self, entry: &TreeEntry) -> io::Result<()> {
        self.remove(&entry.path)?;
        let (parent, name) = self.parent(&entry.path)?;
        let node = |device| mknodat(parent, name, file_type(&entry.kind), PRIVATE, device);
        Ok(match &entry.kind {
            EntryKind::Directory => mkdirat(parent, name, Mode::RWXU),
            EntryKind::Symlink { target } => symlinkat(target, parent, name),
            EntryKind::File { .. } | EntryKind::Fifo => node(0),
            EntryKind::CharDevice { major, minor } | EntryKind::BlockDevice { major, minor } => {
                node(makedev(*major, *minor))
            }
        }?)
    }

    /// Creates an empty file in place of what is there, and opens it for reading and writing.
    pub(crate) fn create_file(&mut self, path: &[u8]) -> io::Result<File> {
        self.remove(path)?;
        let (parent, name) = self.parent(path)?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(openat(parent, name, flags, PRIVATE)?.into())
    }

    /// Opens the directory under this path. Creates it if nothing or something else is there.
    pub(crate) fn ensure_directory(&mut self, path: &[u8]) -> io::Result<OwnedFd> {
        let (parent, name) = self.parent(path)?;
        match openat(parent, name, DIRECTORY, Mode::empty()) {
            Err(error) if is_gone(error) => {}
            opened => return Ok(opened?),
        }

        self.remove(path)?;
        let (parent, name) = self.parent(path)?;
        match mkdirat(parent, name, Mode::RWXU) {
            // A container was faster.
            Ok(()) | Err(Errno::EXIST) => Ok(openat(parent, name, DIRECTORY, Mode::empty())?),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens a file for reading and writing. Fails if something else is in its place, such as a
    /// device.
    pub(crate) fn open_file(&self, path: &[u8]) -> io::Result<File> {
        self.tree.open_file(path, OFlags::RDWR)?.ok_or_else(changed_error)
    }

    /// Sets owner, mode, extended attributes and time. Fails if an entry of another type is in its
    /// place: a program must not get the set-id bits that an archive has for a FIFO.
    pub(crate) fn set_attributes(&mut self, entry: &TreeEntry) -> io::Result<()> {
        let (parent, name) = self.parent(&entry.path)?;
        let handle = openat(parent, name, HANDLE, Mode::empty())?;
        if FileType::from_raw_mode(fstat(&handle)?.st_mode) != file_type(&entry.kind) {
            return Err(changed_error());
        }
        self.attributes.apply(handle.as_fd(), entry)
    }

    /// Creates a hard link to an entry of another open directory, in place of what is there.
    pub(crate) fn link(
        &mut self,
        target: BorrowedFd<'_>,
        target_name: &[u8],
        path: &[u8],
    ) -> io::Result<()> {
        self.remove(path)?;
        let (parent, name) = self.parent(path)?;
        Ok(linkat(target, target_name, parent, name, AtFlags::empty())?)
    }

    /// Creates a hard link to the entry in another open directory.
    pub(crate) fn link_into(
        &mut self,
        path: &[u8],
        directory: BorrowedFd<'_>,
        new_name: &[u8],
    ) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        Ok(linkat(parent, name, directory, new_name, AtFlags::empty())?)
    }

    /// Removes all entries of a directory except these.
    pub(crate) fn retain(&mut self, path: &[u8], names: &HashSet<Vec<u8>>) -> io::Result<()> {
        let directory = self.tree.open_directory(path)?;
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if matches!(name, b"." | b"..") || names.contains(name) {
                continue;
            }
            self.remove(&join(path, name))?;
        }
        Ok(())
    }
}

pub(crate) fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

fn file_type(kind: &EntryKind) -> FileType {
    match kind {
        EntryKind::Directory => FileType::Directory,
        EntryKind::File { .. } => FileType::RegularFile,
        EntryKind::Symlink { .. } => FileType::Symlink,
        EntryKind::Fifo => FileType::Fifo,
        EntryKind::CharDevice { .. } => FileType::CharacterDevice,
        EntryKind::BlockDevice { .. } => FileType::BlockDevice,
    }
}
