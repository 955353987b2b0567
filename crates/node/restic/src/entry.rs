//! The entries of a snapshot's sources; pure.
//!
//! Every list of entries has one order: by source, a directory before its entries, and those by
//! name. So two lists are compared by reading each once, and no list has to be in memory.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_tree::{EntryKind, InodeId, TreeEntry};
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Reason, Result, shortened};

/// The longest path, as in Linux.
pub(crate) const PATH_BYTES_MAX: usize = 4095;

/// What the names of one file have in common: the inode, the size and the time. Without a pause, a
/// backup can meet two files that had the same inode, one after the other.
pub(crate) type Identity = (InodeId, Option<u64>, (i64, u32));

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The number of the source, in the order of the sources' paths.
    pub(crate) source: usize,
    pub(crate) about: TreeEntry,
    /// The inode's time of change, in seconds and nanoseconds.
    pub(crate) changed: (i64, u32),
    pub(crate) inode: u64,
    pub(crate) links: u64,
    /// Whether any write since the content was read would have changed `changed`.
    pub(crate) is_settled: bool,
    /// The content of a file, if it is known.
    pub(crate) content: Option<Vec<Part>>,
}

/// A part of a file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Part {
    Blob { id: Id, length: u32 },
    Spooled { file: usize, offset: u64, length: u64 },
    Zeros { length: u64 },
}

impl Part {
    pub(crate) fn length(&self) -> u64 {
        match *self {
            Self::Blob { length, .. } => length.into(),
            Self::Spooled { length, .. } | Self::Zeros { length } => length,
        }
    }

    pub(crate) fn blob(&self) -> Option<Id> {
        match *self {
            Self::Blob { id, .. } => Some(id),
            Self::Spooled { .. } | Self::Zeros { .. } => None,
        }
    }
}

impl Entry {
    /// The size, if this is a regular file.
    pub(crate) fn file_size(&self) -> Option<u64> {
        match self.about.kind {
            EntryKind::File { size } => Some(size),
            _ => None,
        }
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.about.kind == EntryKind::Directory
    }

    /// Whether this is a file whose content is not known.
    pub(crate) fn lacks_content(&self) -> bool {
        self.file_size().is_some() && self.content.is_none()
    }

    /// `None` unless the file has several names.
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.about.linked_inode.map(|inode| (inode, self.file_size(), self.about.mtime))
    }

    /// Sets the content, and the size to match: a file can shrink while it is read.
    pub(crate) fn with_content(mut self, parts: Vec<Part>) -> Self {
        self.about.kind = EntryKind::File { size: parts.iter().map(Part::length).sum() };
        Self { content: Some(parts), ..self }
    }

    /// Whether this file certainly still has the content that was read of `earlier`.
    pub(crate) fn is_unchanged_since(&self, earlier: &Self) -> bool {
        earlier.is_settled
            && earlier.content.is_some()
            && (self.inode, self.changed) == (earlier.inode, earlier.changed)
            && (&self.about.kind, self.about.mtime) == (&earlier.about.kind, earlier.about.mtime)
    }

    /// Whether the inode's last change was more than `margin` before `time`.
    pub(crate) fn was_quiet_at(&self, time: Timestamp, margin: Duration) -> bool {
        let changed = i128::from(self.changed.0) * 1_000_000_000 + i128::from(self.changed.1);
        changed + (margin.as_nanos() as i128) < time.as_nanosecond()
    }

    fn order(&self, source: usize, path: &[u8]) -> Ordering {
        // Most paths are equal, which is much quicker to find out.
        let by_path = || match self.about.path == path {
            true => Ordering::Equal,
            false => names(&self.about.path).cmp(names(path)),
        };
        self.source.cmp(&source).then_with(by_path)
    }
}

/// Finds entries in an earlier list.
pub(crate) struct Earlier<I: Iterator>(Peekable<I>);

impl<I: Iterator<Item = Result<Entry>>> Earlier<I> {
    pub(crate) fn new(entries: I) -> Self {
        Self(entries.peekable())
    }

    /// The entry with this path. Call this in the order of lists.
    pub(crate) fn take(&mut self, source: usize, path: &[u8]) -> Result<Option<Entry>> {
        let is_due =
            |next: &Result<Entry>| !next.as_ref().is_ok_and(|it| it.order(source, path).is_gt());
        while let Some(next) = self.0.next_if(is_due).transpose()? {
            if next.source == source && next.about.path == path {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }
}

/// The components of a path.
pub(crate) fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
}

pub(crate) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { name.to_vec() } else { [directory, b"/", name].concat() }
}

/// Whether this is the name of an entry in a directory, and no way to another place.
pub(crate) fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0)
}

/// Checks a path in a snapshot that a caller has given.
pub(crate) fn check_path(path: &str) -> Result<()> {
    let below_root = path.strip_prefix('/').filter(|_| path.len() <= PATH_BYTES_MAX);
    if path == "/" || below_root.is_some_and(|rest| rest.split('/').map(str::as_bytes).all(is_name))
    {
        return Ok(());
    }
    let message = format!("\"{}\" is not a plain absolute path", shortened(path));
    Err(Error::new(Reason::Invalid, message))
}
