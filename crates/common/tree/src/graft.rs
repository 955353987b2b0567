//! Adds single entries to the root filesystem of a container, as `COPY` in a Dockerfile does.
//! Symlinks lead where they do for the container.

use std::collections::HashMap;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::fstat;
use rustix::io::Errno;

use crate::attributes::{Attributes, set_time};
use crate::entry::{EntryKind, InodeId, TreeEntry, split_path};
use crate::error::{in_entry, invalid};
use crate::root::{Confinement, FileTree};
use crate::writer::{TreeWriter, is_directory};

const SET_GROUP_ID: u32 = 0o2000;

/// A root filesystem to which entries are added. Their paths are relative to its root.
pub struct Graft {
    target: TreeWriter,
    /// The first path of each inode with several hard links.
    links: HashMap<InodeId, Vec<u8>>,
    /// Those inodes, by the numbers of their copies.
    copies: HashMap<u64, InodeId>,
    /// The times of directories, which they get at the end.
    times: Vec<(Vec<u8>, (i64, u32))>,
}

impl Graft {
    /// # Errors
    /// If this process has too many open files.
    pub fn new(root: BorrowedFd<'_>) -> io::Result<Self> {
        let tree = FileTree::new(root.try_clone_to_owned()?, Confinement::InRoot);
        let target = TreeWriter::new(tree, Attributes::Layer);
        Ok(Self { target, links: HashMap::new(), copies: HashMap::new(), times: Vec::new() })
    }

    /// Whether a path leads to a directory.
    #[must_use]
    pub fn is_directory(&self, path: &[u8]) -> bool {
        self.target.tree.find_directory(path).is_ok()
    }

    /// Creates the directory of `entry` and those above it with its attributes, unless they exist.
    /// As with `mkdir`, only a parent gives them the set-group-ID bit, and then its group unless
    /// `keeps_group`.
    ///
    /// # Errors
    /// If something else is in the way.
    pub fn create_directories(&mut self, entry: &TreeEntry, keeps_group: bool) -> io::Result<()> {
        let path = &entry.path;
        for end in (0..path.len()).filter(|end| path[*end] == b'/').chain([path.len()]) {
            if self.is_directory(&path[..end]) {
                continue;
            }

            let parent = fstat(self.target.parent(&path[..end])?.0)?;
            let inherited = parent.st_mode & SET_GROUP_ID;
            let gid = if inherited == 0 || keeps_group { entry.gid } else { parent.st_gid };
            let (path, mode) = (path[..end].to_vec(), entry.mode & 0o1777 | inherited);
            self.add(&TreeEntry { path, mode, gid, ..entry.clone() }, &mut io::empty())?;
        }
        Ok(())
    }

    /// Adds an entry below an existing directory. A file replaces a file, and has `content`. A
    /// directory that exists gets the entry's attributes, and a symlink to one stays as it is.
    ///
    /// # Errors
    /// If a file would replace a directory, or a directory a file.
    pub fn add(&mut self, entry: &TreeEntry, content: &mut dyn Read) -> io::Result<()> {
        self.write(entry, content)
            .map_err(|error| in_entry(&[b"/", &entry.path[..]].concat(), &error))
    }

    fn write(&mut self, entry: &TreeEntry, content: &mut dyn Read) -> io::Result<()> {
        let replaced = self.target.stat(&entry.path)?;
        // A later link must not get what replaces the first path.
        if let Some(inode) = replaced.and_then(|stat| self.copies.remove(&stat.st_ino)) {
            self.links.remove(&inode);
        }

        match (&entry.kind, replaced.as_ref().map(is_directory)) {
            (EntryKind::Directory, Some(false)) if self.is_directory(&entry.path) => return Ok(()),
            (EntryKind::Directory, Some(false)) => return Err(Errno::NOTDIR.into()),
            (EntryKind::Directory, _) => {
                self.times.push((entry.path.clone(), entry.mtime));
                let directory = self.target.ensure_directory(&entry.path)?;
                return self.target.attributes.apply(directory.as_fd(), entry);
            }
            (_, Some(true)) => return Err(invalid("a file cannot replace a directory")),
            (EntryKind::File { .. }, _) => {}
            _ => return self.target.create(entry).and_then(|()| self.target.set_attributes(entry)),
        }

        if let Some(inode) = entry.linked_inode {
            let first = self.links.entry(inode).or_insert_with(|| entry.path.clone());
            if *first != entry.path {
                let (parent, name) = split_path(first);
                let parent = self.target.tree.find_directory(parent)?;
                return self.target.link(parent.as_fd(), name, &entry.path);
            }
        }
        let mut file = self.target.create_file(&entry.path)?;
        if let Some(inode) = entry.linked_inode {
            self.copies.insert(fstat(&file)?.st_ino, inode);
        }
        io::copy(content, &mut file)?;
        self.target.attributes.apply(file.as_fd(), entry)
    }

    /// Gives the directories their times.
    ///
    /// # Errors
    /// If one cannot be changed.
    pub fn finish(self) -> io::Result<()> {
        for (path, time) in self.times {
            set_time(self.target.tree.open_directory(&path)?.as_fd(), time)?;
        }
        Ok(())
    }
}
