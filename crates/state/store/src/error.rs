//! Error types, one for each kind of request: open, write, read, watch, snapshot, membership
//! change.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::member::MemberId;

/// Why a store did not open. Its files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A file could not be read or written.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// A file is corrupt: its content is not what was written.
    #[error(
        "{} is damaged at byte {offset}: {reason}", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// What is wrong there.
        reason: &'static str,
    },
    /// A file has another format, or was written by another version of Pontoon.
    #[error("{} is {what}", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// What the file is, and what to do.
        what: &'static str,
    },
    /// The cluster uses a protocol version that this binary does not support.
    #[error(
        "{} belongs to a cluster whose managers use protocol version {found}, and this binary understands up to {known}: \
         start it with the version of Pontoon that the other managers have", dir.display()
    )]
    Protocol {
        /// The store's directory.
        dir: PathBuf,
        /// The version in use.
        found: u32,
        /// The newest supported version.
        known: u32,
    },
    /// There is a gap between the restored snapshot and the log.
    #[error("the log in {} begins at entry {log_start}, but {reason}", dir.display())]
    Gap {
        /// The store's directory.
        dir: PathBuf,
        /// First entry of the log.
        log_start: u64,
        /// What is missing.
        reason: &'static str,
    },
    /// Another process has the directory open.
    #[error("{} is in use by another process", dir.display())]
    InUse {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The directory belongs to another member.
    #[error("{} belongs to member {found:x}, not to member {wanted:x}", dir.display())]
    WrongMember {
        /// The store's directory.
        dir: PathBuf,
        /// The member for which the store was opened.
        wanted: MemberId,
        /// The member to which the directory belongs.
        found: MemberId,
    },
    /// The consensus engine did not start.
    #[error("cannot start the consensus engine: {reason}")]
    Engine {
        /// The engine's error.
        reason: String,
    },
}

/// Why a write failed. Snapshots encode some of these by their position here, so add new variants
/// at the end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum WriteError {
    /// No leader was found in time. Nothing was written.
    #[error("no leader for {waited_ms} ms; nothing was written")]
    NoLeader {
        /// The time waited, in milliseconds.
        waited_ms: u64,
    },
    /// The request timed out. The write may or may not happen.
    #[error("no quorum responded within {waited_ms} ms; the write may or may not be applied")]
    Timeout {
        /// The time waited, in milliseconds.
        waited_ms: u64,
    },
    /// The log's disk is full. Writes resume by themselves when there is space.
    #[error(
        "the log at {dir} cannot grow: its disk is full, or too many files are open; writes resume \
         automatically when that is over"
    )]
    DiskFull {
        /// The log's directory on the refusing member.
        dir: String,
    },
    /// The transaction is larger than [`crate::StoreTuning::max_txn_bytes`].
    #[error("the transaction has {bytes} bytes; {limit} are allowed")]
    TooLarge {
        /// The encoded size of the transaction.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The response is larger than [`crate::RESPONSE_MAX`], or too large for the leader to forward.
    /// The transaction was applied.
    #[error("the response is too large, but the transaction was applied; read in smaller parts")]
    ResponseTooLarge,
    /// Too many writes are queued.
    #[error("too many writes are queued: more than {limit}, or too many bytes; try again later")]
    Overloaded {
        /// The queue limit for small writes.
        limit: usize,
    },
    /// A key is empty.
    #[error("a key must not be empty")]
    EmptyKey,
    /// Transactions are nested too deeply.
    #[error("transactions are nested deeper than {limit}")]
    TooDeep {
        /// The limit.
        limit: usize,
    },
    /// A transaction writes a key twice.
    #[error("the transaction writes key {key:?} more than once")]
    DuplicateKey {
        /// The key.
        key: Bytes,
    },
    /// A put is to keep the value or lease of a key that does not exist.
    #[error("key {key:?} does not exist, so it has no value or lease to keep")]
    KeyNotFound {
        /// The key.
        key: Bytes,
    },
    /// A put or a revocation names a lease that does not exist.
    #[error("lease {id:x} does not exist")]
    LeaseNotFound {
        /// The lease.
        id: i64,
    },
    /// The id of the new lease is in use.
    #[error("lease {id:x} exists already")]
    LeaseExists {
        /// The lease.
        id: i64,
    },
    /// A TTL must be between 1 and 9,000,000,000 seconds.
    #[error("a lease cannot have a TTL of {ttl} seconds")]
    LeaseTtl {
        /// The requested TTL in seconds.
        ttl: i64,
    },
    /// A range in the transaction, or a compaction, names a compacted revision.
    #[error("revision is compacted; the oldest readable one is {compact_revision}")]
    Compacted {
        /// The oldest readable revision.
        compact_revision: u64,
    },
    /// A range in the transaction, or a compaction, names a future revision.
    #[error("revision {asked} is in the future; the newest is {revision}")]
    Future {
        /// The requested revision.
        asked: u64,
        /// The newest revision.
        revision: u64,
    },
    /// This member is not part of a cluster yet: `bootstrap` it, or add it from another member.
    #[error("this member is not part of a cluster yet")]
    NotInCluster,
    /// The store was shut down, or stopped because its disk failed.
    #[error("the store has stopped")]
    Stopped,
    /// Staged parts of a replacement were removed or changed before the replacement was applied.
    #[error("the staged keys were removed or changed, so nothing was replaced; try again")]
    NotStaged,
    /// The transaction was applied, but its response is lost: the leader that had the response is
    /// gone, and the response was too large to replicate.
    #[error(
        "the transaction was applied, but its response is lost; read the keys to see the result"
    )]
    ResponseLost,
    /// The store has reached its quota, and the transaction would add to it. No member sends or
    /// stores this error.
    #[error(
        "database space exceeded: the store has {} MiB, and its quota is {} MiB; delete what is no \
         longer needed, or raise the quota with `pontoon settings set store-quota=SIZE`",
        used >> 20,
        quota >> 20
    )]
    QuotaExceeded {
        /// The size of the existing keys and values, in bytes.
        used: u64,
        /// The quota, in bytes.
        quota: u64,
    },
}

impl WriteError {
    /// True if the write did not happen and will not happen.
    #[must_use]
    pub fn is_definite(&self) -> bool {
        !matches!(
            self,
            WriteError::Timeout { .. }
                | WriteError::Stopped
                | WriteError::ResponseTooLarge
                | WriteError::ResponseLost
        )
    }
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ReadError {
    /// The requested revision is compacted.
    #[error("revision is compacted; the oldest readable one is {compact_revision}")]
    Compacted {
        /// The oldest readable revision.
        compact_revision: u64,
    },
    /// The requested revision does not exist yet.
    #[error("revision {asked} is in the future; the newest is {revision}")]
    Future {
        /// The requested revision.
        asked: u64,
        /// The newest revision.
        revision: u64,
    },
    /// The response would exceed the caller's limit.
    #[error("the response would have {bytes} bytes; {limit} are allowed")]
    TooLarge {
        /// Approximate size of the response.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// No leader confirmed the read in time.
    #[error("no leader confirmed the read within {waited_ms} ms")]
    NoLeader {
        /// The time waited, in milliseconds.
        waited_ms: u64,
    },
    /// This member is not part of a cluster yet.
    #[error("this member is not part of a cluster yet")]
    NotInCluster,
    /// The store was shut down, or stopped because its disk failed.
    #[error("the store has stopped")]
    Stopped,
    /// This member cannot follow the leader.
    #[error("the disk of {dir} is full; use another manager, or free some space")]
    DiskFull {
        /// The directory of the log.
        dir: String,
    },
}

impl From<ReadError> for WriteError {
    fn from(error: ReadError) -> WriteError {
        match error {
            ReadError::Compacted { compact_revision } => WriteError::Compacted { compact_revision },
            ReadError::Future { asked, revision } => WriteError::Future { asked, revision },
            ReadError::NoLeader { waited_ms } => WriteError::NoLeader { waited_ms },
            ReadError::NotInCluster => WriteError::NotInCluster,
            ReadError::TooLarge { .. } => WriteError::ResponseTooLarge,
            ReadError::Stopped => WriteError::Stopped,
            ReadError::DiskFull { dir } => WriteError::DiskFull { dir },
        }
    }
}

/// Why a watch did not start, or ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The start revision is compacted; read the range and watch from its revision.
    #[error("revision is compacted; the oldest readable one is {compact_revision}")]
    Compacted {
        /// The oldest readable revision.
        compact_revision: u64,
    },
    /// The watcher is too slow. Every event before `resume` was delivered; watch again from that
    /// revision.
    #[error("the watcher is too slow; watch again from revision {resume}")]
    Lagged {
        /// The first revision that was not delivered.
        resume: u64,
    },
}

/// Why a membership change failed. Members send it to each other, encoded by the variants'
/// positions, so add new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum MemberError {
    /// The removal would leave the cluster without a quorum of reachable voters.
    #[error(
        "removing member {id:x} would leave {voters} voters, of which only {alive} respond: no quorum"
    )]
    QuorumLost {
        /// The member to be removed.
        id: MemberId,
        /// Remaining voters.
        voters: usize,
        /// The reachable voters among them.
        alive: usize,
    },
    /// The last member cannot be removed.
    #[error("member {id:x} is the only voter")]
    LastVoter {
        /// The member to be removed.
        id: MemberId,
    },
    /// No member has this id.
    #[error("member {id:x} not found")]
    NotFound {
        /// The requested id.
        id: MemberId,
    },
    /// The name, address or id already belongs to another member.
    #[error("{what} already belongs to member {id:x}")]
    Taken {
        /// The name, address or id.
        what: String,
        /// The member that has the name, address or id.
        id: MemberId,
    },
    /// The id belongs to a member that was removed; ids are never reused.
    #[error("member {id:x} was removed, and ids are never reused: add the member under a new id")]
    Former {
        /// The id.
        id: MemberId,
    },
    /// The new member did not catch up in time and stays a learner.
    #[error(
        "member {id:x} did not catch up within {waited_ms} ms; it stays a learner, add it again"
    )]
    NotCaughtUp {
        /// The member.
        id: MemberId,
        /// The time waited, in milliseconds.
        waited_ms: u64,
    },
    /// A learner is too far behind to be promoted.
    #[error(
        "member {id:x} is {entries} entries behind the leader; promote it when it has caught up"
    )]
    Behind {
        /// The member.
        id: MemberId,
        /// Number of missing entries.
        entries: u64,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress; try again")]
    Busy,
    /// No leader was found in time.
    #[error("no leader for {waited_ms} ms")]
    NoLeader {
        /// The time waited, in milliseconds.
        waited_ms: u64,
    },
    /// This member already is part of a cluster.
    #[error("this member is already part of a cluster")]
    InCluster,
    /// This member is not part of a cluster yet.
    #[error("this member is not part of a cluster yet")]
    NotInCluster,
    /// The store was shut down, or stopped because its disk failed.
    #[error("the store has stopped")]
    Stopped,
    /// The consensus engine refused the change for another reason.
    #[error("the membership was not changed: {reason}")]
    Refused {
        /// The engine's error.
        reason: String,
    },
}

/// Why a snapshot failed.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// This member is not part of a cluster yet.
    #[error("this member is not part of a cluster yet, so there is nothing to take a snapshot of")]
    NotInCluster,
    /// Too many snapshots are being read.
    #[error("{limit} snapshots are already being read; try again later")]
    Busy {
        /// The limit.
        limit: usize,
    },
    /// The store's disk has no space for a snapshot, or too many files are open.
    #[error("{0}; try again when that is over")]
    NoRoom(Shortage),
    /// Writing the snapshot timed out: the disk is very slow.
    #[error("the snapshot was not written within {waited_ms} ms; is the disk of the store slow?")]
    Timeout {
        /// The time waited, in milliseconds.
        waited_ms: u64,
    },
    /// The snapshot was written but cannot be read.
    #[error(transparent)]
    Unreadable(#[from] OpenError),
    /// The store was shut down, or stopped because its disk failed.
    #[error("the store has stopped")]
    Stopped,
}

/// The resource that a snapshot lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Disk space.
    Space {
        /// The directory of the snapshots.
        dir: PathBuf,
        /// The estimated size of the snapshot.
        needed: u64,
        /// Free bytes in the directory, if known.
        free: Option<u64>,
        /// The system error, if writing was attempted.
        error: Option<String>,
    },
    /// A file descriptor; the disk may have space.
    Files {
        /// The system error.
        error: String,
    },
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (dir, needed, free, error) = match self {
            Shortage::Space { dir, needed, free, error } => (dir.display(), needed, free, error),
            Shortage::Files { error } => {
                return write!(f, "too many files are open to write a snapshot ({error})");
            }
        };
        write!(f, "there is not enough space for a snapshot of about {needed} bytes in {dir}")?;
        if let Some(free) = free {
            write!(f, ": {free} bytes are free")?;
            match needed.saturating_sub(*free) {
                0 => {}
                missing => write!(f, ", {missing} are missing")?,
            }
        }
        error.as_ref().map_or(Ok(()), |error| write!(f, " ({error})"))
    }
}
