//! Writes the entries of a tar archive into a tree.
//!
//! [`Unpacker`] does the writing. Each submodule reads an archive, applies the rules of one kind of
//! destination to its entries, and hands them to the unpacker. The rules only decide what is
//! written: the tree's confinement keeps every write inside the root, whatever they let through.

pub(crate) mod container;
pub(crate) mod layer;
pub(crate) mod volume;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;

use rustix::fs::{AtFlags, Mode, openat, statat};
use rustix::io::Errno;

use crate::attributes::set_time;
use crate::content::CHUNK;
use crate::entry::{CopyTotals, EntryKind, TreeEntry, split_path};
use crate::error::{invalid, is_gone};
use crate::root::{DIRECTORY, FileTree};
use crate::tar_reader::{TarEntry, TarEntryKind, TarReader};
use crate::wire::{read_value, write_value};
use crate::writer::TreeWriter;

/// The mode of directories that an archive uses but does not contain.
const DEFAULT_MODE: u32 = 0o755;

/// What directories get only at the end. Creating an entry changes the time of its directory.
enum Postponed {
    /// Their times, by path.
    Times(Vec<(Vec<u8>, (i64, u32))>),
    /// All their attributes. The entries are in a file, because there may be any number of them.
    Attributes(BufWriter<File>),
}

struct Unpacker {
    target: TreeWriter,
    postponed: Postponed,
    buffer: Vec<u8>,
    totals: CopyTotals,
}

impl Unpacker {
    fn new(target: TreeWriter, postponed: Postponed) -> Self {
        Self { target, postponed, buffer: vec![0; CHUNK as usize], totals: CopyTotals::default() }
    }

    /// Calls `create` for each directory above `path` that cannot be opened, from the top, with its
    /// path and the error.
    fn create_parents(
        &mut self,
        path: &[u8],
        mut create: impl FnMut(&mut Self, &[u8], Errno) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.target.parent(path).is_ok() {
            return Ok(());
        }

        for end in (0..path.len()).filter(|end| path[*end] == b'/') {
            if let Err(error) = self.target.tree.find_directory(&path[..end]) {
                create(self, &path[..end], error)?;
            }
        }
        Ok(())
    }

    /// Writes an entry at `path`, in place of what is there. Only a directory stays for a
    /// directory. The parent must exist, and the target of a hard link is a clean path in the tree.
    /// `written` is called with the number of bytes after each write.
    fn add(
        &mut self,
        path: Vec<u8>,
        entry: &TarEntry,
        archive: &mut TarReader<impl Read>,
        written: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        if path.is_empty() && entry.kind != TarEntryKind::Directory {
            return Err(invalid("the entry has no name"));
        }
        let kind = match entry.kind {
            TarEntryKind::Hardlink => return self.link(&entry.link, &path),
            TarEntryKind::File => EntryKind::File { size: 0 },
            TarEntryKind::Directory => EntryKind::Directory,
            TarEntryKind::Symlink => EntryKind::Symlink { target: entry.link.clone() },
            TarEntryKind::Fifo => EntryKind::Fifo,
            TarEntryKind::Char { major, minor } => EntryKind::CharDevice { major, minor },
            TarEntryKind::Block { major, minor } => EntryKind::BlockDevice { major, minor },
        };
        let TarEntry { mode, uid, gid, mtime, .. } = *entry;
        let (xattrs, linked_inode, allocated) = (entry.xattrs.clone(), None, 0);
        let entry =
            TreeEntry { path, kind, mode, uid, gid, mtime, xattrs, linked_inode, allocated };
        self.totals.files += u64::from(!entry.path.is_empty());

        match entry.kind {
            EntryKind::Directory => self.add_directory(entry),
            EntryKind::File { .. } => {
                let file = self.target.create_file(&entry.path)?;
                self.write_content(&file, archive, written)?;
                self.target.attributes.apply(file.as_fd(), &entry)
            }
            _ => {
                self.target.create(&entry)?;
                self.target.set_attributes(&entry)
            }
        }
    }

    fn add_directory(&mut self, entry: TreeEntry) -> io::Result<()> {
        let directory = self.target.ensure_directory(&entry.path)?;
        match &mut self.postponed {
            Postponed::Times(times) => {
                self.target.attributes.apply(directory.as_fd(), &entry)?;
                times.push((entry.path, entry.mtime));
                Ok(())
            }
            Postponed::Attributes(entries) => write_value(entries, &Some(entry)),
        }
    }

    /// Writes the content of the current entry, and keeps its holes.
    fn write_content(
        &mut self,
        file: &File,
        archive: &mut TarReader<impl Read>,
        written: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut position = 0;
        loop {
            let hole = archive.skip_hole();
            position += hole;
            let read = match archive.read(&mut self.buffer) {
                Ok(0) if hole > 0 => return file.set_len(position),
                Ok(0) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };

            file.write_all_at(&self.buffer[..read], position)?;
            position += read as u64;
            self.totals.bytes += read as u64;
            written(read as u64)?;
        }
    }

    /// Creates a hard link to the entry `first`.
    fn link(&mut self, first: &[u8], path: &[u8]) -> io::Result<()> {
        if first == path {
            return Ok(());
        }
        if first.is_empty() {
            return Err(invalid("the hard link has no target"));
        }

        // Nothing is replaced for a link that leads nowhere.
        let (parent, name) = split_path(first);
        let parent = self.target.tree.find_directory(parent)?;
        statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?;

        self.totals.files += 1;
        self.totals.has_hard_links = true;
        self.target.link(parent.as_fd(), name, path)
    }

    /// Gives the directories what was postponed.
    fn finish(self) -> io::Result<CopyTotals> {
        let TreeWriter { tree, attributes, .. } = &self.target;
        match self.postponed {
            Postponed::Times(times) => {
                for (path, time) in times {
                    if let Some(directory) = remaining_directory(tree, &path)? {
                        set_time(directory.as_fd(), time)?;
                    }
                }
            }
            Postponed::Attributes(mut entries) => {
                write_value(&mut entries, &None::<TreeEntry>)?;
                let mut entries = BufReader::new(entries.into_inner()?);
                entries.rewind()?;
                while let Some(entry) = read_value::<Option<TreeEntry>>(&mut entries)? {
                    if let Some(directory) = remaining_directory(tree, &entry.path)? {
                        attributes.apply(directory.as_fd(), &entry)?;
                    }
                }
            }
        }
        Ok(self.totals)
    }
}

/// Opens an unpacked directory; `None` if a later entry has replaced it, or one above it.
fn remaining_directory(tree: &FileTree, path: &[u8]) -> io::Result<Option<OwnedFd>> {
    let (parent, name) = split_path(path);
    let parent = tree.find_directory(parent);
    match parent.and_then(|parent| openat(parent, name, DIRECTORY, Mode::empty())) {
        Err(error) if is_gone(error) || matches!(error, Errno::XDEV | Errno::NAMETOOLONG) => {
            Ok(None)
        }
        directory => Ok(Some(directory?)),
    }
}

/// A path of an archive without `.`, empty components and a leading `/`, which `tar` removes too.
/// For the root, it is empty.
fn clean_path(path: &[u8]) -> io::Result<Vec<u8>> {
    let parts = path.split(|b| *b == b'/').filter(|part| !matches!(*part, b"" | b"."));
    let parts: Vec<&[u8]> = parts.collect();
    if parts.contains(&&b".."[..]) {
        return Err(invalid("the path has a `..`"));
    }
    if path.contains(&0) {
        return Err(invalid("the path contains a NUL byte"));
    }
    Ok(parts.join(&b'/'))
}

#[cfg(test)]
mod tests;
