//! Implements `openraft`'s log storage on our log.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use tokio::sync::oneshot;

use super::types::{LogEntry, LogId, Types, Vote, log_id, position};
use crate::command::ProposalBatch;
use crate::log::{EntryRef, LogRecord, Position, RaftLog, RecordKind};
use crate::runtime::blocking;
use crate::snapshot::SnapshotFiles;

/// Most entry bytes in one message, unless a single entry is larger.
const SEND_BYTES: usize = 1 << 20;

/// The engine's handle on the log; cheap to clone.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<RaftLog>,
    snapshots: Arc<SnapshotFiles>,
    /// The commit index that was found when the log was opened.
    committed: Option<Position>,
}

impl LogStore {
    pub(crate) fn new(
        log: Arc<RaftLog>,
        snapshots: Arc<SnapshotFiles>,
        committed: Option<Position>,
    ) -> LogStore {
        LogStore { log, snapshots, committed }
    }

    async fn entries(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let refs = self.log.look_up(start, end, max_bytes);
        if refs.iter().all(EntryRef::is_cached) {
            return load(&self.log, &refs);
        }
        // A slow disk must not delay heartbeats.
        let log = Arc::clone(&self.log);
        blocking(move || load(&log, &refs)).await
    }
}

/// Loads entries that were looked up in the log, up to the first one that was truncated meanwhile.
fn load(log: &RaftLog, refs: &[EntryRef]) -> io::Result<Vec<LogEntry>> {
    let mut entries = Vec::with_capacity(refs.len());
    for entry_ref in refs {
        match entry_ref.load().and_then(to_entry) {
            Ok(entry) => entries.push(entry),
            Err(error) => {
                // If the entry is still in the log, it is damaged.
                let current = log.look_up(entry_ref.index(), entry_ref.index() + 1, usize::MAX);
                if current.first().is_some_and(|current| current.is_same(entry_ref)) {
                    return Err(error);
                }
                break;
            }
        }
    }
    Ok(entries)
}

fn to_record(entry: LogEntry) -> io::Result<LogRecord> {
    let Position { term, index } = position(&entry.log_id());
    let (kind, payload) = match entry.payload {
        EntryPayload::Blank => (RecordKind::Blank, Bytes::new()),
        EntryPayload::Normal(entry) => (RecordKind::Commands, entry.encoded().clone()),
        EntryPayload::Membership(membership) => {
            let bytes = postcard::to_vec(&membership).map_err(io::Error::other)?;
            (RecordKind::Members, Bytes::from(bytes))
        }
    };
    Ok(LogRecord { index, term, kind, payload })
}

fn to_entry(record: LogRecord) -> io::Result<LogEntry> {
    let payload = match record.kind {
        RecordKind::Blank => EntryPayload::Blank,
        RecordKind::Commands => EntryPayload::Normal(ProposalBatch::from_encoded(record.payload)),
        RecordKind::Members => EntryPayload::Membership(
            postcard::from_bytes(&record.payload).map_err(io::Error::other)?,
        ),
        RecordKind::Committed => return Err(io::Error::other("a commit record is not an entry")),
    };
    let id = log_id(Position { term: record.term, index: record.index });
    Ok(LogEntry::new(id, payload))
}

/// Waits until the log's thread has done a job.
async fn wait_for(receiver: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    receiver.await.unwrap_or_else(|_| Err(io::Error::other("the log's thread stopped")))
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => *start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => *end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start, end, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let Some(vote) = self.log.vote() else { return Ok(None) };
        postcard::from_bytes(&vote).map(Some).map_err(io::Error::other)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, io::Error> {
        self.entries(start, end, SEND_BYTES).await
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let (purged, last) = self.log.purged_and_last();
        Ok(LogState { last_purged_log_id: purged.map(log_id), last_log_id: last.map(log_id) })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    /// Durable when it returns.
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let bytes = postcard::to_vec(vote).map_err(io::Error::other)?;
        wait_for(self.log.save_vote(Bytes::from(bytes))).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.log.note_committed(position(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.committed.map(log_id))
    }

    /// Durable when the callback is called.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: io::Result<Vec<LogRecord>> = entries.into_iter().map(to_record).collect();
        self.log.append(records?, Box::new(move |result| callback.io_completed(result)));
        Ok(())
    }

    /// Durable when it returns.
    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let next = last.map_or(0, |last| last.index() + 1);
        wait_for(self.log.truncate(next)).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        // If the newest snapshot is damaged, the log is replayed from the older one.
        let keep = self.snapshots.oldest().map_or(0, |oldest| oldest.index);
        wait_for(self.log.purge(position(&upto), keep)).await
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::log::LogTuning;

    fn open(dir: &std::path::Path) -> RaftLog {
        let tuning = LogTuning { segment_bytes: 4096, recycled_segments: 2, reserve_segments: 0 };
        RaftLog::open(dir, 1, tuning).expect("the log opens").0
    }

    fn append(log: &RaftLog, index: u64, term: u64) {
        let (sender, receiver) = std::sync::mpsc::channel();
        let payload = Bytes::from(vec![1; 1500]);
        let record = LogRecord { index, term, kind: RecordKind::Commands, payload };
        log.append(vec![record], Box::new(move |done| sender.send(done).unwrap()));
        receiver.recv().unwrap().expect("written");
    }

    /// A log of ten entries in several segments, with an empty cache.
    fn uncached_log() -> (tempfile::TempDir, RaftLog) {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path());
        (0..10).for_each(|index| append(&log, index, 1));
        drop(log);
        let log = open(dir.path());
        (dir, log)
    }

    fn indexes(entries: &[LogEntry]) -> Vec<u64> {
        entries.iter().map(|entry| entry.log_id().index()).collect()
    }

    #[test]
    fn truncation_during_a_read_is_not_damage() {
        for next in 0..10 {
            for rewrite in [false, true] {
                let (_dir, log) = uncached_log();
                let refs = log.look_up(0, 10, usize::MAX);
                assert!(!refs.iter().any(EntryRef::is_cached));
                log.truncate(next).blocking_recv().unwrap().expect("the log is truncated");
                if rewrite {
                    // Write other entries, the first ones at the same offsets.
                    (next..10).for_each(|index| append(&log, index, 2));
                }
                let read = load(&log, &refs).expect("nothing is damaged");
                let read = indexes(&read);
                // Segments that were removed as a whole can still be read, since they are open.
                assert!(read.len() as u64 >= next, "{read:?} of those before {next}");
                assert_eq!(read, (0..read.len() as u64).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn damage_in_existing_entries_is_an_error() {
        let (dir, log) = uncached_log();
        let refs = log.look_up(0, 10, usize::MAX);
        let first = dir.path().join("log/0000000000000001.log");
        let file = std::fs::File::options().write(true).open(first).unwrap();
        file.write_all_at(b"damage", 1000).unwrap();
        assert!(load(&log, &refs).is_err());
    }
}
