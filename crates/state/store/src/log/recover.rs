//! Log recovery after a clean stop, a crash or a power failure.
//!
//! A crash can leave a torn write in the last group of records. The torn group is truncated, since
//! it was never acknowledged. Any other invalid record is damage, and the store does not open.

use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Position;
use super::entries::{EntryIndex, Location};
use super::record::{RECORD_HEADER, RecordHeader, RecordKind};
use super::recycle::RECYCLED_SUFFIX;
use super::segment::{LogSegment, SEGMENT_HEADER, SegmentStart, other_format, seq_of};
use crate::disk::{self, StoreFile, sync_dir};
use crate::error::OpenError;

/// The unit that disks write atomically, or a divisor of it.
const SECTOR: usize = 512;

/// What an error says about a log that an earlier version wrote.
const OLDER_FORMAT: &str = "a log of an earlier version of Pontoon, which this one cannot read: start that version again, save a backup with \
                     `pontoon store snapshot save`, and restore it with this version";
/// What an error says about a log that a later version wrote.
const NEWER_FORMAT: &str =
    "a log of a newer version of Pontoon, which this one cannot read: install that version";

/// Why the log is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecoveryPurpose {
    /// The store is being opened. A torn write is cut off, and obsolete files are removed.
    Open,
    /// The log is verified, perhaps while the store runs. Nothing is changed.
    Verify,
}

/// The recovered log.
pub(super) struct Recovered {
    pub(super) entries: EntryIndex,
    /// The segments, oldest first; at least one.
    pub(super) segments: Vec<LogSegment>,
    /// The last commit index in the log.
    pub(super) committed: Option<Position>,
}

/// Recovers the log in `dir`. `is_new` means that the store is being created, and the log may be
/// missing: then its first segment is created with `segment_bytes`.
pub(super) fn recover(
    dir: &Path,
    is_new: bool,
    segment_bytes: u64,
) -> Result<Recovered, OpenError> {
    let failed = |action| move |source| OpenError::Io { action, path: dir.to_owned(), source };
    disk::create_dir_all(dir).map_err(failed("create"))?;
    let files = list(dir, RecoveryPurpose::Open).map_err(failed("list"))?;
    if files.is_empty() {
        if !is_new {
            let reason = "the log segments are missing";
            return Err(OpenError::Damaged { path: dir.to_owned(), offset: 0, reason });
        }
        let start = SegmentStart { seq: 1, prev: None, reset: false };
        let first = LogSegment::create(dir, start, None, segment_bytes)
            .map_err(failed("create a file in"))?;
        let entries = EntryIndex::after(None);
        return Ok(Recovered { entries, segments: vec![first], committed: None });
    }
    // A process that was killed may not have synced the names of its last files.
    sync_dir(dir).map_err(failed("sync"))?;
    let Recovery { entries, segments, committed, .. } = read(dir, files, RecoveryPurpose::Open)?;
    // The commit index may belong to a truncated entry.
    let committed = committed.min(entries.last());
    Ok(Recovered { entries, segments, committed })
}

/// The result of verifying a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogCheck {
    pub(crate) files: usize,
    /// Bytes of valid records.
    pub(crate) bytes: u64,
    /// Bytes of a torn write at the end.
    pub(crate) torn: u64,
    /// The position before the first entry.
    pub(crate) prev: Option<Position>,
    /// The position of the last entry.
    pub(crate) last: Option<Position>,
}

/// Verifies every record of the log in `dir`. Changes nothing.
pub(crate) fn check_files(dir: &Path) -> Result<LogCheck, OpenError> {
    let failed = |source| OpenError::Io { action: "list", path: dir.to_owned(), source };
    let files = list(dir, RecoveryPurpose::Verify).map_err(failed)?;
    if files.is_empty() {
        let reason = "the log segments are missing";
        return Err(OpenError::Damaged { path: dir.to_owned(), offset: 0, reason });
    }
    let recovery = read(dir, files, RecoveryPurpose::Verify)?;
    Ok(LogCheck {
        files: recovery.segments.len(),
        bytes: recovery.segments.iter().map(|segment| segment.len).sum(),
        torn: recovery.torn,
        prev: recovery.entries.purged(),
        last: recovery.entries.last(),
    })
}

/// Reads the segments in order.
fn read(
    dir: &Path,
    files: Vec<(u64, PathBuf)>,
    purpose: RecoveryPurpose,
) -> Result<Recovery<'_>, OpenError> {
    let (entries, segments) = (EntryIndex::after(None), Vec::new());
    let mut recovery = Recovery { dir, purpose, entries, segments, committed: None, torn: 0 };
    let last_at = files.len().saturating_sub(1);
    for (at, (seq, path)) in files.into_iter().enumerate() {
        recovery.read_file(seq, path, at == last_at)?;
    }
    Ok(recovery)
}

/// The segment files, ordered by number. When the store is being opened, unfinished and recycled
/// files are removed.
fn list(dir: &Path, purpose: RecoveryPurpose) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for path in disk::list(dir)? {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if let Some(seq) = seq_of(name) {
            files.push((seq, path));
        } else if purpose == RecoveryPurpose::Open
            && (name.ends_with(".new") || name.ends_with(RECYCLED_SUFFIX))
        {
            // The recycler of a log that was just closed may remove it first.
            match disk::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
    }
    files.sort();
    Ok(files)
}

/// The progress of a recovery or verification.
struct Recovery<'d> {
    dir: &'d Path,
    purpose: RecoveryPurpose,
    entries: EntryIndex,
    segments: Vec<LogSegment>,
    committed: Option<Position>,
    /// Bytes of a torn write in the last segment.
    torn: u64,
}

/// The content of a segment file.
#[derive(Clone, Copy)]
struct SegmentContent<'b> {
    bytes: &'b [u8],
    /// From this offset on all bytes are zeros: a new or recycled segment has its full size before
    /// records fill it.
    used: usize,
}

impl Recovery<'_> {
    /// Reads one segment, which must continue the previous one.
    fn read_file(&mut self, seq: u64, path: PathBuf, is_last: bool) -> Result<(), OpenError> {
        let failed = |action| {
            let path = path.clone();
            move |source| OpenError::Io { action, path, source }
        };
        // When a store is opened, only the last segment can have unsynced data, which must survive
        // the next power failure. A verification reads from the disk, not from the page cache.
        let synced = match self.purpose {
            RecoveryPurpose::Open if is_last => disk::sync_and_drop_cache(&path),
            RecoveryPurpose::Open => Ok(()),
            RecoveryPurpose::Verify => disk::drop_cache(&path),
        };
        let bytes = match synced.and_then(|()| disk::read(&path)) {
            Ok(bytes) => bytes,
            // The running store purged it after the files had been listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.may_be_purged() => {
                return Ok(());
            }
            Err(error) => return Err(failed("read")(error)),
        };
        if let Some(format) = other_format(&bytes) {
            let what = if format == Ordering::Less { OLDER_FORMAT } else { NEWER_FORMAT };
            return Err(OpenError::Foreign { path, what });
        }
        let damaged = |offset: usize, reason| OpenError::Damaged {
            path: path.clone(),
            offset: offset as u64,
            reason,
        };
        let segment = LogSegment::parse(&path, seq, &bytes)
            .ok_or_else(|| damaged(0, "the file's header does not match its checksum"))?;
        let mut segment = segment.map_err(failed("open"))?;
        self.check_continuity(&segment, &damaged)?;
        let used = used_len(&bytes);
        let end = self.read_records(
            &mut segment,
            SegmentContent { bytes: &bytes, used },
            is_last,
            &damaged,
        )?;
        segment.len = end as u64;
        segment.last = self.entries.last();
        self.torn = used.saturating_sub(end) as u64;
        if end < used && self.purpose == RecoveryPurpose::Open {
            tracing::warn!(
                file = %path.display(), from = end, to = used,
                "cut off a torn write at the end of the log; it was never acknowledged"
            );
            truncate(&segment.file, end as u64).map_err(failed("truncate"))?;
        }
        self.segments.push(segment);
        Ok(())
    }

    /// True if the first segment may be missing because the running store purged it meanwhile.
    fn may_be_purged(&self) -> bool {
        self.purpose == RecoveryPurpose::Verify && self.segments.is_empty()
    }

    /// Checks that a segment continues the one before it. A segment that is marked `reset` replaces
    /// all earlier ones instead: they are obsolete, and are removed when the store is opened.
    fn check_continuity(
        &mut self,
        segment: &LogSegment,
        damaged: &dyn Fn(usize, &'static str) -> OpenError,
    ) -> Result<(), OpenError> {
        if segment.reset || self.segments.is_empty() {
            let obsolete: Vec<LogSegment> = std::mem::take(&mut self.segments);
            self.entries = EntryIndex::after(segment.prev);
            if self.purpose == RecoveryPurpose::Verify {
                return Ok(());
            }
            for old in obsolete {
                disk::remove_file(&old.path).map_err(|source| OpenError::Io {
                    action: "remove",
                    path: old.path,
                    source,
                })?;
            }
            sync_dir(self.dir).map_err(|source| OpenError::Io {
                action: "sync",
                path: self.dir.to_owned(),
                source,
            })?;
            return Ok(());
        }
        let follows = self.segments.last().is_some_and(|before| before.seq + 1 == segment.seq);
        if !follows {
            return Err(damaged(0, "the previous log segment is missing"));
        }
        if segment.prev != self.entries.last() {
            return Err(damaged(0, "the segment does not continue the previous one"));
        }
        Ok(())
    }

    /// Reads the records of a segment. Returns the offset at which the valid ones end.
    fn read_records(
        &mut self,
        segment: &mut LogSegment,
        content: SegmentContent<'_>,
        is_last: bool,
        damaged: &dyn Fn(usize, &'static str) -> OpenError,
    ) -> Result<usize, OpenError> {
        let mut at = SEGMENT_HEADER;
        // A record never begins with a zero byte.
        while at < content.used {
            let header = match check_record(content, at, segment.seq) {
                Ok(header) => header,
                Err(RecordError::Torn) if is_last => return Ok(at),
                Err(RecordError::Torn) => return Err(damaged(at, "the file ends within a record")),
                Err(RecordError::Damaged(reason)) => return Err(damaged(at, reason)),
            };
            if header.kind == RecordKind::Committed {
                let position = Position { term: header.term, index: header.index };
                self.committed = self.committed.max(Some(position));
            } else if header.index == self.entries.next() {
                let file = Arc::clone(&segment.file);
                let location = Location { file, seq: segment.seq, offset: at as u64 };
                self.entries.add_recovered(&header, location);
            } else {
                return Err(damaged(at, "the entry does not follow the previous one"));
            }
            at += header.size();
        }
        Ok(at)
    }
}

/// The length of `bytes` without the zeros at their end, which are most of a new segment. Compares
/// them in blocks, which is many times as fast as byte by byte.
pub(crate) fn used_len(bytes: &[u8]) -> usize {
    static ZEROS: [u8; 4096] = [0; 4096];
    let mut end = bytes.len();
    while let Some(start) = end.checked_sub(ZEROS.len())
        && bytes[start..end] == ZEROS[..]
    {
        end = start;
    }
    bytes[..end].iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}

/// Why a record is invalid.
enum RecordError {
    /// A torn write, as a crash leaves it.
    Torn,
    Damaged(&'static str),
}

/// Checks the record at the offset `at`, and returns its header.
fn check_record(
    content: SegmentContent<'_>,
    at: usize,
    seq: u64,
) -> Result<RecordHeader, RecordError> {
    let bytes = content.bytes;
    if bytes.len() - at < RECORD_HEADER {
        return Err(RecordError::Torn);
    }
    let Some(header) = RecordHeader::decode(&bytes[at..], seq) else {
        let reason = "the header of a record does not match its checksum";
        return Err(classify(content, at, at + RECORD_HEADER, seq, reason));
    };
    // The header's checksum covers the length, so the file really is too short.
    let end = at + header.size();
    if end > bytes.len() {
        return Err(RecordError::Torn);
    }
    if !header.verify(&bytes[at + RECORD_HEADER..end]) {
        let reason = "a record does not match its checksum";
        return Err(classify(content, at, end, seq, reason));
    }
    Ok(header)
}

/// Tells a torn write from damage. The invalid record from `at` to `end` is torn if no later group
/// follows and one of its sectors is all zeros: a sector that was written never is.
fn classify(
    SegmentContent { bytes, used }: SegmentContent<'_>,
    at: usize,
    end: usize,
    seq: u64,
    reason: &'static str,
) -> RecordError {
    let search_end = used.min(bytes.len().saturating_sub(RECORD_HEADER - 1));
    let has_later_group = (at + 1..search_end).any(|offset| {
        RecordHeader::decode(&bytes[offset..], seq).is_some_and(|header| header.group as usize > at)
    });
    if has_later_group {
        return RecordError::Damaged(reason);
    }
    let mut from = at;
    while from < end {
        let to = ((from / SECTOR + 1) * SECTOR).min(bytes.len());
        if bytes[from..to].iter().all(|byte| *byte == 0) {
            return RecordError::Torn;
        }
        from = to;
    }
    RecordError::Damaged(reason)
}

/// Truncates a segment to `len` bytes; durable when it returns.
fn truncate(file: &StoreFile, len: u64) -> io::Result<()> {
    file.set_len(len)?;
    file.sync_all()
}
