//! The log's writer, with group commit: it takes all pending appends, writes them with one call,
//! syncs once, and then reports to every caller.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::disk::is_full;
use super::entries::Location;
use super::job::{Callback, WriterJob, copy_error};
use super::position::Position;
use super::record::{LogRecord, RecordKind};
use super::recycle::RetiredSegments;
use super::reserve::Reserve;
use super::segment::{LogSegment, SEGMENT_HEADER, SegmentStart};
use super::shared::{LogHealth, SharedLog};
use super::vote_file::VoteFile;
use crate::disk::{self, sync_dir};
use crate::metrics::time_fsync;

/// Most bytes per sync, so that the first caller in a long queue does not wait for all others.
const MAX_GROUP_BYTES: usize = 8 << 20;

/// What to do after a turn.
pub(super) enum Turn {
    /// There may be more jobs.
    More,
    /// The queue is empty.
    Idle,
    /// The disk is full: take another turn after a pause, or when the log is closed.
    Full,
    /// The log is closed and the queue is empty.
    Closed,
}

/// A job that is retried while the disk is full.
enum RetryableJob {
    Group(AppendGroup),
    Purge { upto: Position, keep: u64, done: Callback },
    Truncate { next: u64, done: Callback },
}

impl RetryableJob {
    /// Reports the result to the callers.
    fn finish(self, result: &io::Result<()>) {
        let callbacks = match self {
            RetryableJob::Group(group) => group.callbacks,
            RetryableJob::Purge { done, .. } | RetryableJob::Truncate { done, .. } => vec![done],
        };
        for callback in callbacks {
            callback(match result {
                Ok(()) => Ok(()),
                Err(error) => Err(copy_error(error)),
            });
        }
    }
}

/// Appends that are written together and share a sync.
struct AppendGroup {
    records: Vec<LogRecord>,
    callbacks: Vec<Callback>,
    bytes: usize,
}

/// Owns the segments and writes to them.
pub(super) struct Writer {
    shared: Arc<SharedLog>,
    vote_file: VoteFile,
    segments: Vec<LogSegment>,
    /// Segments to recycle or remove.
    retired: RetiredSegments,
    segment_bytes: u64,
    reserve: Reserve,
    /// The last segment cannot grow: the next group starts one from the reserve.
    needs_reserve: bool,
    /// The commit index, if it is not in the log yet.
    committed: Option<Position>,
    /// The encoded records of a group.
    buffer: Vec<u8>,
    /// The job that waits for disk space.
    pending: Option<RetryableJob>,
    /// The fatal error after which nothing is written.
    failed: Option<io::Error>,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<SharedLog>,
        vote_file: VoteFile,
        segments: Vec<LogSegment>,
        segment_bytes: u64,
        reserve: Reserve,
    ) -> Writer {
        shared.entries().vote = vote_file.vote().cloned();
        Writer {
            shared,
            vote_file,
            segments,
            retired: RetiredSegments::default(),
            segment_bytes,
            reserve,
            needs_reserve: false,
            committed: None,
            buffer: Vec::new(),
            pending: None,
            failed: None,
        }
    }

    /// Does the next job.
    pub(super) fn turn(&mut self) -> Turn {
        if let Some(pending) = self.pending.take() {
            return self.run_retryable(pending);
        }
        let job = {
            let mut queue = self.shared.queue();
            match queue.jobs.pop_front() {
                Some(job) => job,
                None if !queue.stop => {
                    drop(queue);
                    let has_worked = self.failed.is_none() && self.reserve.refill();
                    return if has_worked { Turn::More } else { Turn::Idle };
                }
                None => {
                    drop(queue);
                    self.write_committed();
                    self.shared.recycle_pool.clear();
                    return Turn::Closed;
                }
            }
        };
        if let Some(error) = &self.failed {
            job.fail(error);
            return Turn::More;
        }
        match job {
            WriterJob::Append { records, done } => {
                let group = self.gather(records, done);
                return self.run_retryable(RetryableJob::Group(group));
            }
            WriterJob::Committed(position) => self.committed = self.committed.max(Some(position)),
            WriterJob::Vote { vote, done } => {
                let result = self.vote_file.save(vote);
                self.report(result, done);
            }
            WriterJob::Truncate { next, done } => {
                return self.run_retryable(RetryableJob::Truncate { next, done });
            }
            WriterJob::Purge { upto, keep, done } => {
                return self.run_retryable(RetryableJob::Purge { upto, keep, done });
            }
        }
        Turn::More
    }

    /// Runs a job that can fail on a full disk, and keeps the job for a retry if it fails. A group
    /// that does not fit is truncated, since none of its records was acknowledged. Purging and
    /// truncating can need space, too, for a new segment or a directory change. Every job can be
    /// restarted from the beginning.
    fn run_retryable(&mut self, pending: RetryableJob) -> Turn {
        let mut result = match &pending {
            RetryableJob::Group(group) => self.write_group(&group.records),
            RetryableJob::Purge { upto, keep, .. } => self.purge(*upto, *keep),
            RetryableJob::Truncate { next, .. } => self.truncate(*next),
        };
        match &result {
            Ok(()) => self.report_space(),
            Err(error) if self.turn_to_reserve(&pending, error) => {
                self.pending = Some(pending);
                return Turn::More;
            }
            Err(error) if is_full(error) => match self.handle_full_disk(error) {
                Ok(()) => {
                    self.pending = Some(pending);
                    return Turn::Full;
                }
                Err(error) => result = Err(error),
            },
            Err(_) => {}
        }
        if let Err(error) = &result {
            self.fail(error);
        }
        pending.finish(&result);
        Turn::More
    }

    /// Reports the result of a job to its caller. Any error is fatal.
    fn report(&mut self, result: io::Result<()>, done: Callback) {
        if let Err(error) = &result {
            self.fail(error);
        }
        done(result);
    }

    /// Stops all further writes, since the state of the disk is unknown after a fatal error.
    fn fail(&mut self, error: &io::Error) {
        tracing::error!(dir = %self.shared.dir.display(), %error, "the log cannot be written");
        self.shared.health.send_replace(LogHealth::Failed(error.to_string()));
        self.failed = Some(copy_error(error));
    }

    /// Forms a group of an append and the pending appends behind it.
    fn gather(&mut self, records: Vec<LogRecord>, done: Callback) -> AppendGroup {
        let bytes = records.iter().map(LogRecord::size).sum();
        let mut group = AppendGroup { records, callbacks: vec![done], bytes };
        let mut queue = self.shared.queue();
        while group.bytes < MAX_GROUP_BYTES {
            match queue.jobs.front() {
                Some(WriterJob::Append { .. } | WriterJob::Committed(_)) => {}
                _ => break,
            }
            match queue.jobs.pop_front() {
                Some(WriterJob::Append { records, done }) => {
                    group.bytes += records.iter().map(LogRecord::size).sum::<usize>();
                    group.records.extend(records);
                    group.callbacks.push(done);
                }
                Some(WriterJob::Committed(position)) => {
                    self.committed = self.committed.max(Some(position));
                }
                _ => break,
            }
        }
        drop(queue);
        if let Some(position) = self.committed.take() {
            let Position { term, index } = position;
            let payload = Bytes::new();
            group
                .records
                .insert(0, LogRecord { index, term, kind: RecordKind::Committed, payload });
        }
        group
    }

    /// Ends the last segment after a group did not fit, if the reserve has another. The partial
    /// write is cut off durably first: recovery takes one for damage unless it ends the log.
    fn turn_to_reserve(&mut self, job: &RetryableJob, error: &io::Error) -> bool {
        let lacks_space =
            matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        if !lacks_space || self.reserve.is_empty() || !matches!(job, RetryableJob::Group(_)) {
            return false;
        }
        let cut =
            |last: &LogSegment| last.file.set_len(last.len).and_then(|()| last.file.sync_all());
        let is_cut = self.segments.last().is_none_or(|last| cut(last).is_ok());
        self.needs_reserve |= is_cut;
        is_cut
    }

    /// Reports that the disk is not full any more.
    fn report_space(&self) {
        if *self.shared.health.borrow() == LogHealth::Full {
            tracing::info!("the disk of the log has space again");
            self.shared.health.send_replace(LogHealth::Good);
        }
    }

    /// Cuts off the partial write and reports a full disk. Fails if the log is closed, because then
    /// the job is not retried.
    fn handle_full_disk(&mut self, error: &io::Error) -> io::Result<()> {
        self.shared.recycle_pool.clear();
        if let Some(segment) = self.segments.last() {
            segment.file.set_len(segment.len)?;
        }
        if *self.shared.health.borrow() == LogHealth::Good {
            tracing::error!(
                dir = %self.shared.dir.display(), %error,
                "the disk of the log is full: writes are refused until there is space"
            );
            self.shared.health.send_replace(LogHealth::Full);
        }
        let queue = self.shared.queue();
        if queue.stop || queue.gives_up { Err(copy_error(error)) } else { Ok(()) }
    }

    /// Appends records to the last segment; durable when it returns.
    fn write_group(&mut self, records: &[LogRecord]) -> io::Result<()> {
        let is_filled = |segment: &LogSegment| segment.len >= self.segment_bytes;
        if self.needs_reserve || self.segments.last().is_none_or(is_filled) {
            self.start_segment()?;
        }
        let segment = self.segments.last_mut().expect("there is always a segment");
        let start = segment.len;
        let group = u32::try_from(start).map_err(io::Error::other)?;
        self.buffer.clear();
        let mut offsets = Vec::with_capacity(records.len());
        for record in records {
            offsets.push(start + self.buffer.len() as u64);
            record.encode(group, segment.seq, &mut self.buffer);
        }
        self.shared.write_at(&segment.file, &self.buffer, start)?;
        time_fsync(|| segment.file.sync_data())?;
        let written = self.buffer.len() as u64;
        segment.len += written;
        let mut entries = self.shared.entries();
        for (record, offset) in records.iter().zip(offsets) {
            if record.kind == RecordKind::Committed {
                continue;
            }
            segment.last = Some(Position { term: record.term, index: record.index });
            let file = Arc::clone(&segment.file);
            entries.mark_durable(record.index, Location { file, seq: segment.seq, offset });
        }
        entries.evict();
        drop(entries);
        if self.buffer.capacity() > MAX_GROUP_BYTES {
            self.buffer = Vec::new();
        }
        self.update_size(written);
        Ok(())
    }

    /// Starts a new segment.
    fn start_segment(&mut self) -> io::Result<()> {
        let last = self.segments.last();
        let start = SegmentStart {
            seq: last.map_or(1, |segment| segment.seq + 1),
            prev: last.and_then(|segment| segment.last),
            reset: false,
        };
        let mut file = self.shared.recycle_pool.take();
        if file.is_none() && self.needs_reserve {
            file = self.reserve.take();
        }
        let segment = LogSegment::create(&self.shared.dir, start, file, self.segment_bytes)?;
        self.segments.push(segment);
        // Not earlier: a failed attempt may have left a segment that follows the last one.
        self.needs_reserve = false;
        Ok(())
    }

    /// Removes the entries from `next` on.
    fn truncate(&mut self, next: u64) -> io::Result<()> {
        let (location, last) = {
            let entries = self.shared.entries();
            let last = next.checked_sub(1).and_then(|index| entries.position(index));
            (entries.location(next).cloned(), last)
        };
        // Remove later segments first, so that a crash leaves no gap.
        if let Some(location) = location {
            while let Some(segment) = self.segments.last().filter(|last| last.seq > location.seq) {
                match disk::remove_file(&segment.path) {
                    // An earlier attempt removed it before the disk was full.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed?,
                }
                sync_dir(&self.shared.dir)?;
                self.segments.pop();
            }
            let segment = self.segments.last_mut().expect("the segment of the entry exists");
            segment.file.set_len(location.offset)?;
            segment.file.sync_all()?;
            segment.len = location.offset;
            segment.last = last;
        }
        self.shared.entries().truncate(next);
        self.update_size(0);
        Ok(())
    }

    /// Purges the entries up to `upto`, but keeps segments with entries after `keep`.
    fn purge(&mut self, upto: Position, keep: u64) -> io::Result<()> {
        let last = self.shared.entries().last();
        if last.is_none_or(|last| last.index < upto.index) {
            // A snapshot has replaced the whole log: continue after it in a new segment.
            let seq = self.segments.last().map_or(1, |segment| segment.seq + 1);
            let start = SegmentStart { seq, prev: Some(upto), reset: true };
            let recycled = self.shared.recycle_pool.take();
            let next = LogSegment::create(&self.shared.dir, start, recycled, self.segment_bytes)?;
            let old = std::mem::replace(&mut self.segments, vec![next]);
            self.shared.entries().purge(upto);
            return self.retire(old);
        }
        self.shared.entries().purge(upto);
        let floor = upto.index.min(keep);
        // The last segment stays, since the next entry is appended to it.
        let count = self
            .segments
            .iter()
            .take_while(|segment| segment.last.is_none_or(|last| last.index <= floor))
            .count()
            .min(self.segments.len() - 1);
        let old: Vec<LogSegment> = self.segments.drain(..count).collect();
        self.retire(old)
    }

    /// Recycles or removes purged segments.
    fn retire(&mut self, old: Vec<LogSegment>) -> io::Result<()> {
        old.into_iter().for_each(|segment| self.retired.add(segment.path, segment.file));
        self.update_size(0);
        self.shared.recycle_pool.retire(&self.shared.dir, &mut self.retired)
    }

    fn update_size(&self, written: u64) {
        let bytes = self.segments.iter().map(|segment| segment.len).sum();
        let mut size = self.shared.size.lock();
        size.bytes = bytes;
        size.appended += written;
    }

    /// Writes the commit index on a clean stop, so that the next start knows it.
    fn write_committed(&mut self) {
        let Some(Position { term, index }) = self.committed.take() else { return };
        if self.failed.is_some() || *self.shared.health.borrow() != LogHealth::Good {
            return;
        }
        let record = LogRecord { index, term, kind: RecordKind::Committed, payload: Bytes::new() };
        if let Err(error) = self.write_group(std::slice::from_ref(&record)) {
            tracing::warn!(%error, "cannot write the commit index while closing the log");
        }
    }
}

const _: () = assert!(SEGMENT_HEADER < 4096, "a segment is larger than its header");
