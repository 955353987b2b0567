//! What callers are told.

use std::collections::BTreeSet;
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
    /// For [`crate::Repository::is_root`].
    pub is_root: bool,
    /// The date and the rule, if a lifecycle rule of the bucket will delete the repository.
    pub expiration: Option<String>,
}

/// A complete backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// 64 hexadecimal digits. restic shows the first 8. If a root lists a snapshot of a nested
    /// repository, `@` and the name of that follow.
    pub id: String,
    /// The moment that it shows. Without a pause, the end of the backup.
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

/// The digits of a snapshot's id, and the name of its nested repository.
pub fn split_snapshot_id(id: &str) -> (&str, Option<&str>) {
    id.split_once('@').map_or((id, None), |(digits, name)| (digits, Some(name)))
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    pub files: u64,
    pub bytes: u64,
    /// The sorted paths that [`crate::Client::skip_damaged`] has left out, from the restored
    /// directory. That of a directory ends with a slash.
    pub left_out: Vec<String>,
}

/// An entry of a directory in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFile {
    pub name: String,
    pub kind: FileKind,
    /// Only for a regular file.
    pub bytes: Option<u64>,
    /// Only for a symlink.
    pub target: Option<String>,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub modified: Timestamp,
    /// Whether a part of its content is known to be lost.
    pub damaged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileKind {
    File,
    Directory,
    Symlink,
    Fifo,
    Device,
}

/// What a path of a snapshot is, and the entries of that directory or the file itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFiles {
    pub kind: FileKind,
    pub files: Vec<SavedFile>,
    /// How many more entries the directory has than a listing can hold.
    pub omitted: u64,
}

/// Identifies a pack together with the blobs in it that a prune has found to be in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackMark(pub(crate) u64);

/// The result of a prune.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pruned {
    /// By how many bytes the repository's data shrank.
    pub freed: u64,
    /// The size of the data that is left.
    pub size: u64,
    /// The packs that are left for a later prune: see [`crate::Client::remove_only`].
    pub marked: BTreeSet<PackMark>,
}

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    pub snapshots: u64,
    /// The size of the repository's data.
    pub size: u64,
    /// How many bytes of it were read and verified.
    pub read: u64,
    /// What [`crate::Client::repair`] has to mend, for people to read.
    pub faults: Vec<String>,
    /// The ids of the packs that the repair has to read again.
    pub bad_packs: Vec<String>,
    /// The snapshots that lack data even after a repair.
    pub damaged: Vec<DamagedSnapshot>,
}

/// A snapshot that cannot be restored as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedSnapshot {
    /// 64 hexadecimal digits.
    pub id: String,
    /// Those of its paths that lack data. Empty if the snapshot's own file cannot be read.
    pub paths: Vec<String>,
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
    Repairing,
}
