//! What callers are told.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A repository that the password opens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// For [`crate::Repository::id`].
    pub id: String,
    /// Whether this call made the repository. If not, it may hold another cluster's snapshots.
    pub created: bool,
}

/// A complete backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// 64 hexadecimal digits. restic shows the first 8.
    pub id: String,
    pub time: Timestamp,
    pub host: String,
    /// Sorted.
    pub tags: Vec<String>,
    /// Sorted.
    pub paths: Vec<String>,
    /// The number of files, and the sum of their sizes. Zero if an old restic made the snapshot.
    pub files: u64,
    pub bytes: u64,
    /// By how many bytes the snapshot made the repository grow.
    pub added: u64,
}

/// The result of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    pub snapshot: Snapshot,
    /// The sum of the sizes of the sources' files, in the order of [`crate::Backup::sources`].
    pub source_bytes: Vec<u64>,
    /// How many bytes were read because they were new or might have changed.
    pub read: u64,
    /// The longest pause. Zero without a [`crate::Pause`].
    pub paused: Duration,
}

/// The result of a restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    pub files: u64,
    pub bytes: u64,
}

/// The result of a prune.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pruned {
    /// By how many bytes the repository's data shrank.
    pub freed: u64,
    /// The size of the data that is left.
    pub size: u64,
}

/// The result of a check that found no damage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    pub snapshots: u64,
    /// The size of the repository's data.
    pub size: u64,
    /// How many bytes of it were read and verified.
    pub read: u64,
}

/// How far a call has come. The counts begin at zero in each phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub phase: Phase,
    pub files: u64,
    pub bytes: u64,
    /// What `bytes` will reach, if that is known.
    pub total_bytes: Option<u64>,
}

/// What a call is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Opening,
    /// Waiting for another program's lock.
    Waiting,
    /// Reading and uploading files.
    Saving,
    /// Copying what has changed to the spool, during a pause.
    Spooling,
    Restoring,
    Pruning,
    Checking,
}
