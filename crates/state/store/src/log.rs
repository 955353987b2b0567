//! The write-ahead log: segment files of checksummed records, written by one thread with group
//! commit.
//!
//! It does not depend on raft: a record has an index, a term, a kind and a payload.

mod disk;
mod driver;
mod entries;
mod job;
mod position;
mod record;
mod recover;
mod recycle;
mod reserve;
mod segment;
mod shared;
mod vote_file;
mod writer;

#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub(crate) use disk::is_full;
pub use driver::write_logs_in_tasks;
pub(crate) use entries::EntryRef;
pub(crate) use position::Position;
pub(crate) use record::{LogRecord, RecordKind};
pub(crate) use recover::check_files;
#[cfg(test)]
pub(crate) use recover::used_len;
pub(crate) use reserve::RESERVE_EXTENSION;
pub(crate) use shared::LogHealth;
pub(crate) use vote_file::owner;

use crate::error::OpenError;
use crate::runtime::watch;
use job::{Callback, WriterJob};
use recycle::RecyclePool;
use reserve::Reserve;
use shared::{LogSize, SharedLog, WriterWakeup};
use vote_file::VoteFile;
use writer::Writer;

/// Sizes of the log's segment files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogTuning {
    /// A segment is closed at this size.
    pub(crate) segment_bytes: u64,
    /// How many purged segments are kept for recycling.
    pub(crate) recycled_segments: usize,
    /// How many segments are allocated in advance, for when the disk is full.
    pub(crate) reserve_segments: usize,
}

/// The log. Dropping it waits for queued writes.
pub(crate) struct RaftLog {
    shared: Arc<SharedLog>,
    /// The writer thread, until the log is closed.
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// Log positions that recovery found on disk.
#[derive(Debug, Default)]
pub(crate) struct RecoveredPositions {
    /// Entries up to here were purged.
    pub(crate) purged: Option<Position>,
    /// The last commit index that was written to the log.
    pub(crate) committed: Option<Position>,
}

impl RaftLog {
    /// Opens the log in `dir`, or creates one. Cuts off a torn write at the end and refuses any
    /// other damage.
    pub(crate) fn open(
        dir: &Path,
        member: u64,
        tuning: LogTuning,
    ) -> Result<(RaftLog, RecoveredPositions), OpenError> {
        // Offsets within a file have 32 bits.
        let segment_bytes = tuning.segment_bytes.clamp(4096, 1 << 30);
        let mut vote_file = VoteFile::open(dir, member)?;
        let log_dir = dir.join("log");
        let recovered = recover::recover(&log_dir, vote_file.is_new(), segment_bytes)?;
        if vote_file.is_new() && recovered.entries.last().is_some() {
            let path = dir.join("vote");
            let reason = "it is missing, but there is a log";
            return Err(OpenError::Damaged { path, offset: 0, reason });
        }
        vote_file.finish(dir).map_err(|source| OpenError::Io {
            action: "write the vote in",
            path: dir.to_owned(),
            source,
        })?;
        let positions = RecoveredPositions {
            purged: recovered.entries.purged(),
            committed: recovered.committed,
        };
        let bytes = recovered.segments.iter().map(|segment| segment.len).sum();
        let reserve = Reserve::open(&log_dir, tuning.reserve_segments, segment_bytes);
        let shared = Arc::new(SharedLog {
            dir: log_dir,
            queue: Mutex::default(),
            wakeup: WriterWakeup::default(),
            entries: Mutex::new(recovered.entries),
            health: watch::Sender::new(LogHealth::Good),
            size: Mutex::new(LogSize { bytes, appended: 0 }),
            recycle_pool: RecyclePool::new(tuning.recycled_segments, segment_bytes),
            #[cfg(test)]
            faults: disk::Faults::default(),
        });
        let writer =
            Writer::new(Arc::clone(&shared), vote_file, recovered.segments, segment_bytes, reserve);
        let thread = driver::start(Arc::clone(&shared), writer).map_err(|source| {
            OpenError::Io { action: "start the log's thread for", path: dir.to_owned(), source }
        })?;
        Ok((RaftLog { shared, thread: Mutex::new(thread) }, positions))
    }

    /// Appends entries after the last one. They can be read when this returns, and are durable when
    /// `done` is called.
    pub(crate) fn append(&self, records: Vec<LogRecord>, done: Callback) {
        self.shared.entries().extend(&records);
        self.push(WriterJob::Append { records, done });
    }

    /// Records the commit index. It becomes durable with a later append.
    pub(crate) fn note_committed(&self, position: Position) {
        self.push(WriterJob::Committed(position));
    }

    /// Saves raft's hard state, which `openraft` calls the vote; durable when the receiver gets
    /// `Ok`.
    pub(crate) fn save_vote(&self, vote: Bytes) -> oneshot::Receiver<io::Result<()>> {
        self.shared.entries().vote = Some(vote.clone());
        self.enqueue(|done| WriterJob::Vote { vote, done })
    }

    /// Removes the entries from `next` on; durable when the receiver gets `Ok`.
    pub(crate) fn truncate(&self, next: u64) -> oneshot::Receiver<io::Result<()>> {
        self.enqueue(|done| WriterJob::Truncate { next, done })
    }

    /// Purges the entries up to `upto`, which can no longer be read. Segments with entries after
    /// `keep` stay on disk, for a restore from an older snapshot.
    pub(crate) fn purge(&self, upto: Position, keep: u64) -> oneshot::Receiver<io::Result<()>> {
        self.enqueue(|done| WriterJob::Purge { upto, keep, done })
    }

    /// Looks up the entries in `start..end`, up to about `max_bytes` but at least one.
    pub(crate) fn look_up(&self, start: u64, end: u64, max_bytes: usize) -> Vec<EntryRef> {
        self.shared.entries().look_up(start, end, max_bytes)
    }

    /// Like [`RaftLog::look_up`], but also reads the entries from disk, which may block.
    pub(crate) fn read(
        &self,
        start: u64,
        end: u64,
        max_bytes: usize,
    ) -> io::Result<Vec<LogRecord>> {
        self.look_up(start, end, max_bytes).iter().map(EntryRef::load).collect()
    }

    /// Frees the payloads of the durable entries before `index`. They are then read from disk.
    pub(crate) fn evict_before(&self, index: u64) {
        self.shared.entries().evict_before(index);
    }

    /// The last vote saved or being saved.
    pub(crate) fn vote(&self) -> Option<Bytes> {
        self.shared.entries().vote.clone()
    }

    /// The last purged position and the position of the last entry.
    pub(crate) fn purged_and_last(&self) -> (Option<Position>, Option<Position>) {
        let entries = self.shared.entries();
        (entries.purged(), entries.last())
    }

    /// Watches whether the log can be written.
    pub(crate) fn health(&self) -> watch::Receiver<LogHealth> {
        self.shared.health.subscribe()
    }

    /// The size of the log.
    pub(crate) fn size(&self) -> LogSize {
        *self.shared.size.lock()
    }

    /// The directory of the segments.
    pub(crate) fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// Writes everything queued and stops. Later appends fail.
    pub(crate) fn close(&self) {
        self.shared.queue().stop = true;
        self.shared.wakeup.wake();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the log's writer thread panicked");
        }
    }

    /// From now on a write fails if the disk is full, so that a shutdown does not wait for space.
    pub(crate) fn stop_waiting_for_space(&self) {
        self.shared.queue().gives_up = true;
    }

    /// Queues a job, and returns a receiver for its result.
    fn enqueue(
        &self,
        job: impl FnOnce(Callback) -> WriterJob,
    ) -> oneshot::Receiver<io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        self.push(job(Box::new(move |result| {
            // The caller may have stopped waiting.
            sender.send(result).ok();
        })));
        receiver
    }

    fn push(&self, job: WriterJob) {
        let mut queue = self.shared.queue();
        if queue.stop {
            drop(queue);
            job.fail(&io::Error::other("the log is closed"));
            return;
        }
        queue.jobs.push_back(job);
        drop(queue);
        self.shared.wakeup.wake();
    }

    /// Bytes of entries that are in memory.
    #[cfg(test)]
    pub(crate) fn payloads_in_memory(&self) -> usize {
        self.shared.entries().cached()
    }

    /// The number of recycled segments that are ready for use.
    #[cfg(test)]
    pub(crate) fn recycled_ready(&self) -> usize {
        self.shared.recycle_pool.ready()
    }

    #[cfg(test)]
    pub(crate) fn shared(&self) -> &SharedLog {
        &self.shared
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.close();
    }
}
