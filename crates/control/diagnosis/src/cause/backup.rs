//! The causes that concern backups and copies.

use jiff::Timestamp;
use pontoon_backup_types::FailureKind;

use crate::words::clause;

/// What a backup holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Saved {
    Cluster,
    Images,
    /// The containers of `docker run` on this node.
    Node(String),
    /// The volume that the finding is about.
    Volume,
}

/// The texts are messages of the leader or of a node.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum BackupCause {
    Failed {
        saved: Saved,
        kind: FailureKind,
        message: String,
    },
    /// `newest` is the time of the last backup.
    Overdue {
        saved: Saved,
        newest: Option<Timestamp>,
    },
    CheckFailed(String),
    PruneFailed(String),
    /// A test restore of the volume has failed.
    RestoreFailed(String),
    /// A test restore of the cluster state and its images has failed.
    ClusterTestFailed(String),
    /// Commits since this time aren't in the WAL archive. `why` is the last error, if any.
    ArchiveBehind {
        since: Timestamp,
        why: Option<String>,
    },
    /// At this time, WAL was found to be lost before it was archived.
    ArchiveHole(Timestamp),
    /// A database's current data can't be recovered from its archive, for this reason.
    NoRecoveryWindow(String),
    BaseBackupFailed(String),
    InvalidSettings(String),
    /// Nothing is saved while a restore of the cluster is unfinished.
    AwaitsRestore,
    /// A claim's annotation is wrong, so the defaults apply.
    InvalidOption(String),
    /// A host path of a stack has no backup label, and needs one.
    Undecided(String),
    CopiesStopped(String),
    /// No node can read the volume, for this reason.
    Unreachable(String),
    /// Backups are off, and the volume has no recent daily snapshot, for this reason.
    NoSecondCopy(String),
    /// The same for a volume whose backups are on its own disk.
    SameDisk(String),
    /// So many volumes have neither copies nor backups.
    Unprotected(usize),
}

impl Saved {
    /// As the object of a sentence.
    pub fn noun(&self) -> String {
        match self {
            Self::Cluster => "the cluster's state".to_owned(),
            Self::Images => "the loaded images".to_owned(),
            Self::Node(node) => format!("the containers of node {node}"),
            Self::Volume => "the volume".to_owned(),
        }
    }
}

impl BackupCause {
    /// Whether something that the owner has set up doesn't work. Only that fails `backup status`
    /// and stops an upgrade.
    pub fn is_failure(&self) -> bool {
        !matches!(self, Self::NoSecondCopy(_) | Self::SameDisk(_))
    }

    pub fn sentence(&self) -> String {
        match self {
            Self::Failed { saved, message, .. } => {
                format!("The backup of {} has failed: {}", saved.noun(), clause(message))
            }
            Self::Overdue { saved, newest: None } => {
                format!("The first backup of {} is overdue", saved.noun())
            }
            Self::Overdue { saved, newest: Some(newest) } => format!(
                "The backup of {} is overdue: the last one is from {}",
                saved.noun(),
                newest.strftime("%F %R UTC")
            ),
            Self::CheckFailed(why) => {
                format!("The backup check failed: {}", clause(why))
            }
            Self::PruneFailed(why) => format!("Old backups cannot be removed: {}", clause(why)),
            Self::RestoreFailed(why) => {
                format!("A test restore of the volume has failed: {}", clause(why))
            }
            Self::ClusterTestFailed(why) => {
                format!("A test restore of the cluster state and images failed: {}", clause(why))
            }
            Self::ArchiveBehind { since, why } => format!(
                "Point-in-time recovery is behind, and commits since {} may not be backed up: {}",
                since.strftime("%F %R UTC"),
                why.as_deref().map_or_else(|| "the upload is slow or stuck".to_owned(), clause)
            ),
            Self::ArchiveHole(found) => format!(
                "Point-in-time recovery has a hole before {}, because WAL was discarded to protect the database's disk or the replication slot was dropped; a new recovery window starts with the next base backup",
                found.strftime("%F %R UTC")
            ),
            Self::NoRecoveryWindow(why) => format!(
                "Point-in-time recovery is on, but the database has no recovery window: {}",
                clause(why)
            ),
            Self::BaseBackupFailed(why) => {
                format!("The base backup for point-in-time recovery failed: {}", clause(why))
            }
            Self::InvalidSettings(why) => format!(
                "No backups are taken, because their settings are invalid: {why}; run `pontoon backup setup` again"
            ),
            Self::AwaitsRestore => {
                "No backups are taken until the restore of the cluster is finished".to_owned()
            }
            Self::InvalidOption(why) => format!("A backup option is ignored: {why}"),
            Self::Undecided(why) => format!("A host path needs a backup decision: {why}"),
            Self::CopiesStopped(why) => {
                format!("Snapshots of the volume have stopped: {}", clause(why))
            }
            Self::Unreachable(why) => format!("The volume is not backed up: {why}"),
            Self::NoSecondCopy(why) => format!(
                "The volume has no recent second copy, because backups are off and {why}; run `pontoon backup setup`, or label the volume pontoon.io/backup=false if you don't need its data"
            ),
            Self::SameDisk(why) => format!(
                "The volume has no recent second copy, because its backups are on the same disk and {why}; run `pontoon backup setup` with a bucket or another disk"
            ),
            Self::Unprotected(1) => {
                "1 volume has no backups, and no snapshots on another node".to_owned()
            }
            Self::Unprotected(count) => {
                format!("{count} volumes have no backups, and no snapshots on another node")
            }
        }
    }
}
