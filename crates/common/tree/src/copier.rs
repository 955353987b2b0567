//! Synchronises a directory with a tree. The directory may have an earlier or incomplete copy.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::Path;

use pontoon_files::remove_tree;
use rustix::fs::{AtFlags, OFlags, linkat};

use crate::attributes::Attributes;
use crate::blocks::{WINDOW, differing_ranges};
use crate::content::{clear, clone_content, digests, receive_range, share_blocks};
use crate::entry::{
    CopyTotals, EntryAction, EntryKind, InodeId, TreeEntry, TreeItem, action, split_path,
};
use crate::error::{changed_error, in_entry};
use crate::root::FileTree;
use crate::source::{FileRange, TreeSource};
use crate::writer::TreeWriter;

/// The maximum number of files in one request, and of their bytes, including extended attributes.
const BATCH_FILES_MAX: usize = 1000;
const BATCH_BYTES_MAX: u64 = 64 << 20;
/// Most inodes with several links that [`missing_bytes`] remembers. Others are counted repeatedly.
const COUNTED_INODES_MAX: usize = 1_000_000;

/// The directories of a copy, all on the same file system.
pub struct CopyJob<'a> {
    /// The copy.
    pub tree: &'a Path,
    /// A directory for temporary links. Its content is deleted.
    pub scratch: &'a Path,
    /// An earlier copy, from which unchanged files are taken.
    pub basis: Option<BasisTree>,
    /// Whether nothing writes to the source, so that the copy is complete.
    pub is_quiesced: bool,
}

/// An earlier copy, or the source itself if that is on this node.
#[derive(Clone, Debug)]
pub struct BasisTree {
    pub tree: FileTree,
    /// Whether it is the source itself. On some file systems, its files can be cloned without
    /// copying data.
    pub is_source: bool,
    /// Whether unchanged files become hard links, because nothing will write to either copy.
    /// Otherwise they are cloned.
    pub can_link: bool,
    /// Whether it has files with several hard links.
    pub has_hard_links: bool,
}

/// Makes `job.tree` equal to the source. `written` is called with the number of bytes after each
/// write, and with zero while there is nothing to write; its error ends the copy. What was copied
/// until then stays, and the next call continues.
///
/// # Errors
/// When one side fails, or a quiesced source changes.
pub fn copy_tree(
    source: &mut dyn TreeSource,
    job: &CopyJob<'_>,
    written: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<CopyTotals> {
    match remove_tree(job.scratch) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir(job.scratch)?;
    let items = source.items()?;
    let mut copier = TreeCopier {
        source,
        target: TreeWriter::new(FileTree::open(job.tree)?, Attributes::Volume),
        links: FileTree::open(job.scratch)?,
        basis: job.basis.as_ref(),
        is_quiesced: job.is_quiesced,
        written,
        names: HashSet::new(),
        queue: Vec::new(),
        queued_bytes: 0,
        queued_inodes: HashSet::new(),
        totals: CopyTotals::default(),
    };
    for item in items {
        copier.add(item?)?;
    }
    copier.flush()?;
    Ok(copier.totals)
}

/// How many bytes [`copy_tree`] would write at most.
///
/// # Errors
/// When one side cannot be read.
pub fn missing_bytes(source: &mut dyn TreeSource, job: &CopyJob<'_>) -> io::Result<u64> {
    let target = FileTree::open(job.tree)?;
    let (mut bytes, mut counted) = (0_u64, HashSet::new());
    for item in source.items()? {
        let TreeItem::Entry(entry) = item? else { continue };
        if let Some(inode) = entry.linked_inode.filter(|_| counted.len() < COUNTED_INODES_MAX)
            && !counted.insert(inode)
        {
            continue;
        }
        let present = target.entry(&entry.path)?;
        if matches!(
            action(&entry, present.as_ref()),
            EntryAction::Keep | EntryAction::SetAttributes
        ) {
            continue;
        }
        let old = match &job.basis {
            Some(basis) if basis.can_link => basis.tree.entry(&entry.path)?,
            _ => None,
        };
        if !old.is_some_and(|old| entry.has_content_of(&old)) {
            // An earlier version, which is updated in place, has its blocks already.
            let present_bytes = present.map_or(0, |present| present.allocated);
            bytes = bytes.saturating_add(entry.allocated.saturating_sub(present_bytes));
        }
    }
    Ok(bytes)
}

/// What waits for the next request to the source, or has to be done after it.
enum QueuedStep {
    /// Receives the content of a small or new file.
    Receive(TreeEntry, u64),
    /// Links a file to the first one with the same inode.
    Link(TreeEntry, InodeId),
    /// Sets the attributes of a directory whose entries were created.
    Finish(TreeEntry),
}

struct TreeCopier<'a> {
    source: &'a mut dyn TreeSource,
    target: TreeWriter,
    /// Has a link to the first file of each inode with several, under the inode's name.
    links: FileTree,
    basis: Option<&'a BasisTree>,
    is_quiesced: bool,
    written: &'a mut dyn FnMut(u64) -> io::Result<()>,
    /// The names in the directory that is being listed.
    names: HashSet<Vec<u8>>,
    queue: Vec<QueuedStep>,
    queued_bytes: u64,
    /// The inodes of queued files, which have no link in `links` yet.
    queued_inodes: HashSet<InodeId>,
    totals: CopyTotals,
}

impl TreeCopier<'_> {
    fn add(&mut self, item: TreeItem) -> io::Result<()> {
        (self.written)(0)?;
        self.queued_bytes = self.queued_bytes.saturating_add(item.entry().xattr_bytes());
        match item {
            TreeItem::Entry(entry) => {
                self.names.insert(entry.name().to_vec());
                self.totals.files += 1;
                match entry.linked_inode {
                    Some(inode) if self.is_known(inode)? => {
                        self.queue.push(QueuedStep::Link(entry, inode));
                    }
                    inode => {
                        self.totals.has_hard_links |= inode.is_some();
                        self.totals.bytes = self.totals.bytes.saturating_add(entry.allocated);
                        let path = entry.path.clone();
                        self.add_first(entry).map_err(|error| in_entry(&path, &error))?;
                    }
                }
            }
            TreeItem::End(entry) => {
                let names = std::mem::take(&mut self.names);
                let retained = self.target.retain(&entry.path, &names);
                retained.map_err(|error| in_entry(&entry.path, &error))?;
                self.queue.push(QueuedStep::Finish(entry));
            }
        }
        if self.queue.len() >= BATCH_FILES_MAX || self.queued_bytes >= BATCH_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    /// Whether a file with this inode was copied or queued before.
    fn is_known(&self, inode: InodeId) -> io::Result<bool> {
        let is_queued = self.queued_inodes.contains(&inode);
        Ok(is_queued || self.links.entry(&inode.file_name())?.is_some())
    }

    /// Copies an entry, or queues it. It is the first one with its inode.
    fn add_first(&mut self, entry: TreeEntry) -> io::Result<()> {
        let present = self.target.entry(&entry.path)?;
        let is_file = matches!(entry.kind, EntryKind::File { .. });
        let has_links = present.as_ref().is_some_and(|present| present.linked_inode.is_some());
        // Links to earlier copies are fine, but not those that the source had before.
        let can_have_links = self.basis.is_some_and(|basis| basis.can_link);
        let is_wrong_link = is_file && has_links && entry.linked_inode.is_none() && !can_have_links;
        match action(&entry, present.as_ref()) {
            EntryAction::Keep if !is_wrong_link => return self.register(&entry),
            EntryAction::Keep | EntryAction::SetAttributes => {
                drop(self.own_file(&entry.path)?);
                return self.finish(&entry);
            }
            EntryAction::UpdateBlocks | EntryAction::Create => {}
        }
        let EntryKind::File { size } = entry.kind else {
            self.target.create(&entry)?;
            // The attributes of a directory are set once it is complete.
            let is_directory = entry.kind == EntryKind::Directory;
            return if is_directory { Ok(()) } else { self.finish(&entry) };
        };
        if self.take_from_basis(&entry, present.is_none())? {
            return Ok(());
        }
        let present = self.target.entry(&entry.path)?;
        if action(&entry, present.as_ref()) == EntryAction::UpdateBlocks {
            return self.update_blocks(&entry, size);
        }
        self.queued_inodes.extend(entry.linked_inode);
        self.queued_bytes = self.queued_bytes.saturating_add(entry.allocated.min(size));
        self.queue.push(QueuedStep::Receive(entry, size));
        Ok(())
    }

    /// Takes an unchanged file from the earlier copy. Of a changed one, takes the former content,
    /// and returns false: then only the blocks that differ are missing. `is_new` says that nothing
    /// is under its path; otherwise an interrupted copy has got further than the earlier one.
    fn take_from_basis(&mut self, entry: &TreeEntry, is_new: bool) -> io::Result<bool> {
        let Some(basis) = self.basis else { return Ok(false) };
        let Some(old) = basis.tree.entry(&entry.path)? else { return Ok(false) };
        let is_same = entry.has_content_of(&old) || (basis.is_source && is_new);
        let has_blocks = is_new && action(entry, Some(&old)) == EntryAction::UpdateBlocks;
        if !is_same && !has_blocks {
            return Ok(false);
        }
        if is_same && entry.has_attributes_of(&old) && self.link_to_basis(entry, basis, &old)? {
            return Ok(true);
        }
        let Some(from) = basis.tree.open_file(&entry.path, OFlags::RDONLY)? else {
            return Ok(false);
        };
        let to = self.target.create_file(&entry.path)?;
        clone_content(&from, &to, self.written)?;
        drop(to);
        if is_same {
            self.finish(entry)?;
        }
        Ok(is_same)
    }

    /// Makes the file a hard link to that of the earlier copy. False if that is not possible.
    fn link_to_basis(
        &mut self,
        entry: &TreeEntry,
        basis: &BasisTree,
        old: &TreeEntry,
    ) -> io::Result<bool> {
        // Files with several links in the source get an inode of their own in each copy.
        if !basis.can_link || entry.linked_inode.is_some() {
            return Ok(false);
        }
        let (parent, name) = split_path(&entry.path);
        let parent = basis.tree.find_directory(parent)?;
        // Two files that were one in the earlier copy must not become one again.
        if let Some(inode) = old.linked_inode.filter(|_| basis.has_hard_links) {
            let mark = [&b"basis-"[..], &inode.file_name()].concat();
            let marked = linkat(&parent, name, self.links.root(), &mark, AtFlags::empty());
            if marked.is_err() {
                return Ok(false);
            }
        }
        // Fails if the inode has too many links, or belongs to another file system.
        Ok(self.target.link(parent.as_fd(), name, &entry.path).is_ok())
    }

    /// Opens a file of the copy for writing. If its inode has other links, such as in earlier
    /// copies, it gets an own one first.
    fn own_file(&mut self, path: &[u8]) -> io::Result<File> {
        let file = self.target.open_file(path)?;
        let present = self.target.entry(path)?;
        if present.is_none_or(|present| present.linked_inode.is_none()) {
            return Ok(file);
        }
        let own = self.target.create_file(path)?;
        clone_content(&file, &own, self.written)?;
        Ok(own)
    }

    /// Updates a large file: both sides hash its blocks, and only those that differ are sent.
    fn update_blocks(&mut self, entry: &TreeEntry, size: u64) -> io::Result<()> {
        let file = self.own_file(&entry.path)?;
        let source = self.basis.filter(|basis| basis.is_source);
        let source = source.map(|source| source.tree.open_file(&entry.path, OFlags::RDONLY));
        let is_cloned =
            source.transpose()?.flatten().is_some_and(|source| share_blocks(&source, &file));
        file.set_len(size)?;
        let mut start = if is_cloned { size } else { 0 };
        while start < size {
            (self.written)(0)?;
            let window = start..size.min(start + WINDOW);
            start = window.end;
            let part = FileRange { path: entry.path.clone(), range: window.clone() };
            let (old, new) = std::thread::scope(|scope| {
                let old = scope.spawn(|| digests(&file, window.clone()));
                let new = self.source.digests(&part);
                (old.join(), new)
            });
            let old = old.map_err(|_| io::Error::other("hashing a file panicked"))??;
            let Some(new) = new? else { return self.forget(entry) };
            let ranges = differing_ranges(&window, &old, &new);
            if ranges.is_empty() {
                continue;
            }
            let of_file = |range| FileRange { path: entry.path.clone(), range };
            let mut stream = self.source.read(ranges.iter().cloned().map(of_file).collect())?;
            for range in &ranges {
                clear(&file, range)?;
                if !receive_range(&file, range, &mut *stream, self.written)? {
                    return self.forget(entry);
                }
            }
        }
        drop(file);
        self.finish(entry)
    }

    /// Does what is queued, with one request to the source.
    fn flush(&mut self) -> io::Result<()> {
        let queue = std::mem::take(&mut self.queue);
        let ranges = queue.iter().filter_map(|step| match step {
            QueuedStep::Receive(entry, size) => {
                Some(FileRange { path: entry.path.clone(), range: 0..*size })
            }
            _ => None,
        });
        let ranges: Vec<FileRange> = ranges.collect();
        let mut stream: Box<dyn Read + Send> = match ranges.is_empty() {
            true => Box::new(io::empty()),
            false => self.source.read(ranges)?,
        };
        for step in queue {
            let (entry, result) = match step {
                QueuedStep::Receive(entry, size) => {
                    let received = self.receive(&entry, size, &mut *stream);
                    (entry, received)
                }
                QueuedStep::Link(entry, inode) => {
                    let linked = self.link(&entry, inode);
                    (entry, linked)
                }
                QueuedStep::Finish(entry) => {
                    let finished = self.target.set_attributes(&entry);
                    (entry, finished)
                }
            };
            result.map_err(|error| in_entry(&entry.path, &error))?;
        }
        self.queued_inodes.clear();
        self.queued_bytes = 0;
        Ok(())
    }

    fn receive(&mut self, entry: &TreeEntry, size: u64, stream: &mut dyn Read) -> io::Result<()> {
        let file = self.target.create_file(&entry.path)?;
        file.set_len(size)?;
        if !receive_range(&file, &(0..size), stream, self.written)? {
            return self.forget(entry);
        }
        drop(file);
        self.finish(entry)
    }

    /// Removes a file that the source does not have any more.
    fn forget(&mut self, entry: &TreeEntry) -> io::Result<()> {
        if self.is_quiesced {
            return Err(changed_error());
        }
        self.target.remove(&entry.path)
    }

    /// Links a file to the first one with the same inode.
    fn link(&mut self, entry: &TreeEntry, inode: InodeId) -> io::Result<()> {
        let name = inode.file_name();
        let Some(first) = self.links.entry(&name)? else { return self.forget(entry) };
        let present = self.target.entry(&entry.path)?;
        let is_linked = present.is_some_and(|present| present.linked_inode == first.linked_inode);
        if is_linked { Ok(()) } else { self.target.link(self.links.root(), &name, &entry.path) }
    }

    /// Completes the copy of a file or link: sets its attributes and registers it.
    fn finish(&mut self, entry: &TreeEntry) -> io::Result<()> {
        self.target.set_attributes(entry)?;
        self.register(entry)
    }

    /// Lets further links to the entry's inode find it.
    fn register(&mut self, entry: &TreeEntry) -> io::Result<()> {
        match entry.linked_inode {
            Some(inode) => {
                self.target.link_into(&entry.path, self.links.root(), &inode.file_name())
            }
            None => Ok(()),
        }
    }
}
