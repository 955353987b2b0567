//! Updates a directory to match a list of entries from a client, which then sends only the files
//! that differ. Files are compared by size and modification time.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use crate::attributes::Attributes;
use crate::entry::{EntryAction, EntryKind, TreeEntry, action, split_path};
use crate::error::{in_entry, invalid};
use crate::root::FileTree;
use crate::writer::TreeWriter;

/// A directory that is being updated. No symlink in it is followed.
pub struct TreeReceiver {
    target: TreeWriter,
    /// The names that were offered in each directory.
    names: HashMap<Vec<u8>, HashSet<Vec<u8>>>,
    /// They get their attributes at the end.
    directories: Vec<TreeEntry>,
}

impl TreeReceiver {
    /// # Errors
    /// If the directory does not exist.
    pub fn open(directory: &Path) -> io::Result<Self> {
        Ok(Self {
            target: TreeWriter::new(FileTree::open(directory)?, Attributes::Layer),
            names: HashMap::from([(Vec::new(), HashSet::new())]),
            directories: Vec::new(),
        })
    }

    /// Takes the next entry of the list, which follows its parent. Returns whether it is a file
    /// whose content is needed.
    ///
    /// # Errors
    /// If its path is invalid or was offered before, or it cannot be created.
    pub fn offer(&mut self, entry: &TreeEntry) -> io::Result<bool> {
        self.update(entry).map_err(|error| in_entry(&entry.path, &error))
    }

    fn update(&mut self, entry: &TreeEntry) -> io::Result<bool> {
        let (parent, name) = split_path(&entry.path);
        let siblings = self.names.get_mut(parent).filter(|_| !entry.path.is_empty());
        if !entry.has_valid_path() || !siblings.is_some_and(|names| names.insert(name.to_vec())) {
            return Err(invalid("the path is invalid, repeated, or precedes its directory"));
        }

        if entry.kind == EntryKind::Directory {
            self.target.ensure_directory(&entry.path)?;
            self.names.insert(entry.path.clone(), HashSet::new());
            self.directories.push(entry.clone());
            return Ok(false);
        }

        // A file that shares its inode is replaced, because the client may have separated the two.
        let present = self.target.entry(&entry.path)?.filter(|file| file.linked_inode.is_none());
        match (action(entry, present.as_ref()), &entry.kind) {
            (EntryAction::Keep, _) => Ok(false),
            (_, EntryKind::File { .. }) => Ok(true),
            (_, EntryKind::CharDevice { .. } | EntryKind::BlockDevice { .. }) => {
                Err(invalid("a device cannot be sent"))
            }
            _ => {
                self.target.create(entry)?;
                self.target.set_attributes(entry).map(|()| false)
            }
        }
    }

    /// Removes what was not offered.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn remove_others(&mut self) -> io::Result<()> {
        self.names.iter().try_for_each(|(directory, names)| self.target.retain(directory, names))
    }

    /// Creates a needed file, which is empty.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn create(&mut self, entry: &TreeEntry) -> io::Result<File> {
        self.target.create_file(&entry.path).map_err(|error| in_entry(&entry.path, &error))
    }

    /// Gives a file its attributes. Until then it differs from its entry, so the next update
    /// replaces a file whose transfer was interrupted.
    ///
    /// # Errors
    /// If they cannot be set.
    pub fn complete(&self, entry: &TreeEntry, file: &File) -> io::Result<()> {
        self.target.attributes.apply(file.as_fd(), entry)
    }

    /// Makes a needed file a hard link to a complete one.
    ///
    /// # Errors
    /// If `first` is not in the tree.
    pub fn link(&mut self, entry: &TreeEntry, first: &[u8]) -> io::Result<()> {
        let (parent, name) = split_path(first);
        let parent = self.target.tree.find_directory(parent)?;
        self.target.link(parent.as_fd(), name, &entry.path).map_err(|e| in_entry(&entry.path, &e))
    }

    /// Gives the directories their attributes.
    ///
    /// # Errors
    /// If they cannot be set.
    pub fn finish(mut self) -> io::Result<()> {
        self.directories.iter().try_for_each(|directory| self.target.set_attributes(directory))
    }
}
