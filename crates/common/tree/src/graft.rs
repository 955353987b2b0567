//! Adds single entries to the root filesystem of a container, as `COPY` in a Dockerfile does.
//! Symlinks lead where they do for the container.

use std::collections::HashMap;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};

use rustix::io::Errno;

use crate::attributes::{Attributes, set_time};
use crate::entry::{EntryKind, InodeId, TreeEntry, split_path};
use crate::error::{in_entry, invalid};
use crate::root::{Confinement, FileTree};
use crate::writer::{TreeWriter, is_directory};

/// A root filesystem to which entries are added. Their paths are relative to its root.
pub struct Graft {
    target: TreeWriter,
    /// The first path of each inode with several hard links.
    links: HashMap<InodeId, Vec<u8>>,
    /// The times of directories, which they get at the end.
    times: Vec<(Vec<u8>, (i64, u32))>,
}

impl Graft {
    /// # Errors
    /// If this process has too many open files.
    pub fn new(root: BorrowedFd<'_>) -> io::Result<Self> {
        let tree = FileTree::new(root.try_clone_to_owned()?, Confinement::InRoot);
        let target = TreeWriter::new(tree, Attributes::Layer);
        Ok(Self { target, links: HashMap::new(), times: Vec::new() })
    }

    /// Whether a path leads to a directory.
    #[must_use]
    pub fn is_directory(&self, path: &[u8]) -> bool {
        self.target.tree.find_directory(path).is_ok()
    }

    /// Creates the directory of `entry` and those above it with its attributes, unless they exist.
    ///
    /// # Errors
    /// If something else is in the way.
    pub fn create_directories(&mut self, entry: &TreeEntry) -> io::Result<()> {
        let path = &entry.path;
        for end in (0..path.len()).filter(|end| path[*end] == b'/').chain([path.len()]) {
            if !self.is_directory(&path[..end]) {
                let missing = TreeEntry { path: path[..end].to_vec(), ..entry.clone() };
                self.add(&missing, &mut io::empty())?;
            }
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
        let was_directory = self.target.stat(&entry.path)?.map(|stat| is_directory(&stat));
        match (&entry.kind, was_directory) {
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
