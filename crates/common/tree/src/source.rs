//! The source of a copy: a tree on this node, or a tree on another node, which handles the same
//! requests.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};
use std::vec;

use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::blocks::BlockDigest;
use crate::content::{CHUNK, ContentFrame, digests, next_data, read_at};
use crate::entry::{EntryKind, TreeEntry, TreeItem};
use crate::root::FileTree;
use crate::walker::{TreeWalker, Visit, Walk};

/// A file that was changed so recently may change again without a new modification time. The clock
/// of file systems is coarse, and writes through `mmap` update the time only when they make a clean
/// page dirty. By default the kernel writes dirty pages back after 35 seconds at most.
const RECENT_SECONDS: i64 = 60;

/// A part of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRange {
    pub path: Vec<u8>,
    pub range: Range<u64>,
}

/// The entries of a tree, those of each directory together.
pub type TreeItems = Box<dyn Iterator<Item = io::Result<TreeItem>> + Send>;

/// A tree that is copied.
pub trait TreeSource: Send {
    /// All entries.
    ///
    /// # Errors
    /// When the tree cannot be read.
    fn items(&mut self) -> io::Result<TreeItems>;

    /// The content of these ranges in their order, in a format of this crate.
    ///
    /// # Errors
    /// When the tree cannot be read.
    fn read(&mut self, ranges: Vec<FileRange>) -> io::Result<Box<dyn Read + Send>>;

    /// The digests of the blocks of a range of at most [`WINDOW`](crate::WINDOW) bytes; `None` if
    /// the file does not exist any more.
    ///
    /// # Errors
    /// When the file cannot be read.
    fn digests(&mut self, range: &FileRange) -> io::Result<Option<Vec<BlockDigest>>>;
}

/// The application that uses a tree while it is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SourceUser {
    /// The application may write to the tree.
    Running,
    /// The application is paused, and will write again when the copy is complete.
    Paused,
    Stopped,
}

impl SourceUser {
    /// Whether nothing writes to the tree during the copy.
    #[must_use]
    pub fn is_quiesced(self) -> bool {
        self != Self::Running
    }

    /// Shifts the modification time of a file that was changed recently by a nanosecond or two. The
    /// next copy then finds another time, and reads the file again. Running and paused applications
    /// have different shifts, because a copy that is made during the pause must also read again
    /// what was copied just before it.
    fn mark_recent(self, mut entry: TreeEntry) -> TreeEntry {
        let mark = match self {
            Self::Running => 1,
            Self::Paused => 2,
            Self::Stopped => return entry,
        };

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let is_recent = entry.mtime.0 >= now.saturating_sub(RECENT_SECONDS);
        if is_recent && matches!(entry.kind, EntryKind::File { .. }) {
            entry.mtime.1 ^= mark;
        }
        entry
    }
}

/// A tree on this node.
#[derive(Clone, Debug)]
pub struct LocalSource {
    pub tree: FileTree,
    pub user: SourceUser,
}

impl TreeSource for LocalSource {
    fn items(&mut self) -> io::Result<TreeItems> {
        let user = self.user;
        let walk = Walk::Volume { is_quiesced: user.is_quiesced() };
        let item = move |visit: io::Result<Visit>| match visit {
            Ok(Visit::Entry(entry, _)) => Some(Ok(TreeItem::Entry(user.mark_recent(entry)))),
            Ok(Visit::End(entry)) => Some(Ok(TreeItem::End(entry))),
            Ok(Visit::Socket(_)) => None,
            Err(error) => Some(Err(error)),
        };
        Ok(Box::new(TreeWalker::new(self.tree.clone(), walk).filter_map(item)))
    }

    fn read(&mut self, ranges: Vec<FileRange>) -> io::Result<Box<dyn Read + Send>> {
        let (ranges, frames) = (ranges.into_iter(), Vec::new());
        let tree = self.tree.clone();
        Ok(Box::new(RangeReader { tree, ranges, current: None, frames, position: 0 }))
    }

    fn digests(&mut self, range: &FileRange) -> io::Result<Option<Vec<BlockDigest>>> {
        let file = self.tree.open_file(&range.path, OFlags::RDONLY)?;
        file.map(|file| digests(&file, range.range.clone())).transpose()
    }
}

/// Encodes the content of ranges.
struct RangeReader {
    tree: FileTree,
    ranges: vec::IntoIter<FileRange>,
    /// The open file, and what is left of its range.
    current: Option<(File, Range<u64>)>,
    /// Encoded frames, which were read up to `position`.
    frames: Vec<u8>,
    position: usize,
}

impl RangeReader {
    /// Encodes the next frame. False at the end.
    fn encode_next(&mut self) -> io::Result<bool> {
        self.frames.clear();
        self.position = 0;
        let Some((file, rest)) = &mut self.current else {
            let Some(next) = self.ranges.next() else { return Ok(false) };
            self.current = self.tree.open_file(&next.path, OFlags::RDONLY)?.zip(Some(next.range));
            if self.current.is_none() {
                self.frames.extend(ContentFrame::Gone.encode());
            }
            return Ok(true);
        };
        let Some(data) = next_data(file, rest.clone())? else {
            self.frames.extend(ContentFrame::End.encode());
            self.current = None;
            return Ok(true);
        };
        let length = CHUNK.min(data.end - data.start);
        self.frames.resize(ContentFrame::BYTES + length as usize, 0);
        let chunk = &mut self.frames[ContentFrame::BYTES..];
        let read = read_at(file, chunk, data.start)?;
        // A file that became shorter has no more data.
        rest.start = if read == 0 { rest.end } else { data.start + length };
        // Of zeros only the header is sent, which tells the receiver that there is progress.
        let length = if chunk.iter().all(|byte| *byte == 0) { 0 } else { length };
        self.frames.truncate(ContentFrame::BYTES + length as usize);
        let frame = ContentFrame::Data { offset: data.start, length: length as u32 };
        self.frames[..ContentFrame::BYTES].copy_from_slice(&frame.encode());
        Ok(true)
    }
}

impl Read for RangeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.frames.len() {
            if !self.encode_next()? {
                return Ok(0);
            }
        }
        let read = (&self.frames[self.position..]).read(buffer)?;
        self.position += read;
        Ok(read)
    }
}
