//! Disaster recovery: reads a copy of the state from a backup or a closed store, and creates a new
//! single-member store from it.

use std::io;
use std::path::Path;

use bytes::Bytes;
use parking_lot::RwLock;

use crate::command::{CommandReply, StateCommand};
use crate::config::{StoreConfig, StoreTuning};
use crate::disk;
use crate::error::{OpenError, ReadError, WriteError};
use crate::log::{self, LogTuning, Position, RaftLog};
use crate::member::{MemberId, StoreMember};
use crate::mvcc::{Effects, ReplicatedState};
use crate::open::restore;
use crate::raft;
use crate::range::{Range, RangeResponse};
use crate::snapshot::{self, SnapshotFiles, SnapshotName};
use crate::txn::{Txn, TxnResponse};

/// Number of revisions that a restored copy skips: clients may have seen revisions that it lacks,
/// and none may be used twice. Ten million cover almost three hours of 1,000 writes a second.
/// Watchers notice a restore in any case, because the history is gone.
const REVISION_GAP: u64 = 10_000_000;

/// The member that the store in `dir` belongs to. Changes nothing.
pub fn store_member(dir: &Path) -> Result<MemberId, OpenError> {
    log::owner(dir)
}

/// A copy of the state that belongs to no cluster.
pub struct DetachedState {
    state: ReplicatedState,
    /// The last log entry that the state contains.
    position: Position,
    /// The newest revision before the gap.
    copied_at: u64,
}

impl DetachedState {
    /// Reads the state from a snapshot file, also one saved over etcd's API. The whole file is
    /// verified.
    pub fn from_snapshot(path: &Path) -> Result<DetachedState, OpenError> {
        let (position, state) = raft::load_backup(path)?;
        let position = position.ok_or_else(|| OpenError::Damaged {
            path: path.to_owned(),
            offset: 8,
            reason: "it is an empty snapshot",
        })?;
        Ok(DetachedState::detach(state, position))
    }

    /// Reads the state from a store's directory: its snapshot and all log entries, including those
    /// that may not be committed. Refused while the store is open.
    pub fn from_store(dir: &Path) -> Result<DetachedState, OpenError> {
        let restored = restore(&StoreConfig::new(dir, log::owner(dir)?))?;
        let (position, mut state) = restored.machine.into_parts();
        let next = position.map_or(0, |position| position.index + 1);
        let last = raft::replay(&restored.log, next, &mut state);
        let last = last.map_err(io_error("replay the log in", dir))?;
        let Some(position) = last.or(position) else {
            let reason = "it was never part of a cluster";
            return Err(OpenError::Engine { reason: reason.to_owned() });
        };
        restored.log.close();
        Ok(DetachedState::detach(state, position))
    }

    /// Skips revisions and drops the history.
    fn detach(mut state: ReplicatedState, position: Position) -> DetachedState {
        let copied_at = state.revision();
        state.skip_revisions(REVISION_GAP);
        DetachedState { state, position, copied_at }
    }

    /// The newest revision of the state when it was copied.
    #[must_use]
    pub fn copied_at(&self) -> u64 {
        self.copied_at
    }

    /// The newest revision, which leaves a gap after the copied one.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.state.revision()
    }

    /// How many keys exist.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.state.live_keys()
    }

    /// Reads keys.
    pub fn range(&self, range: &Range) -> Result<RangeResponse, ReadError> {
        self.state.range(range)
    }

    /// Changes the copy.
    pub fn txn(&mut self, txn: Txn) -> Result<TxnResponse, WriteError> {
        match self.state.execute(&StateCommand::Txn(txn), &mut Effects::default())? {
            CommandReply::Txn(response) => Ok(response),
            _ => Err(WriteError::Stopped),
        }
    }

    /// Creates a store in `dir`, with `member` as its only member. `dir` must not contain one.
    /// Durable when it returns; a store that a crash left incomplete must be discarded by the
    /// caller.
    pub fn into_store(self, dir: &Path, member: &StoreMember) -> Result<(), OpenError> {
        for part in ["vote", "log", "snapshots"] {
            if disk::exists(&dir.join(part)).map_err(io_error("look for a store in", dir))? {
                return Err(OpenError::InUse { dir: dir.to_owned() });
            }
        }
        self.write(dir, member)?;
        let parent = dir.parent().unwrap_or(Path::new("/"));
        disk::sync_dir(parent).map_err(io_error("sync", parent))
    }

    /// Writes a snapshot of the state, and raft's hard state (the vote) and an empty log that
    /// continue after it.
    fn write(self, dir: &Path, member: &StoreMember) -> Result<(), OpenError> {
        disk::create_private_dir(dir).map_err(io_error("create", dir))?;
        let files = SnapshotFiles::open(dir.join("snapshots")).map_err(io_error("create", dir))?;
        let (meta, vote) =
            raft::single_member_after(self.position, member).map_err(io_error("describe", dir))?;
        let mut dump = self.state.dump();
        let state = RwLock::new(self.state);
        let unfinished = files.begin();
        let Position { index, term } = self.position;
        snapshot::write(unfinished.path(), meta, &mut dump, &state)
            .and_then(|_| files.publish(&unfinished, SnapshotName { index, term }))
            .map_err(io_error("write a snapshot in", dir))?;
        drop(state.into_inner());
        let StoreTuning { segment_bytes, .. } = StoreTuning::default();
        let (log, _) = RaftLog::open(
            dir,
            member.id,
            LogTuning { segment_bytes, recycled_segments: 0, reserve_segments: 0 },
        )?;
        // Purging up to a position after the last entry makes the log continue there.
        let pending = [log.save_vote(Bytes::from(vote)), log.purge(self.position, index)];
        log.close();
        for mut receiver in pending {
            // The log is closed, so the result has arrived.
            let result =
                receiver.try_recv().unwrap_or_else(|_| Err(io::Error::other("it stopped")));
            result.map_err(io_error("write the log in", dir))?;
        }
        Ok(())
    }
}

/// Converts an I/O error while doing `action` on `path`.
pub(crate) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Io { action, path, source }
}
