//! The request that brings a volume's files from a backup to a node.

use pontoon_restic::Repository;
use serde::{Deserialize, Serialize};

use crate::backup_layout::volume_path;
use crate::host_directory::HostDirectory;
use crate::requests::ClaimName;
use crate::wal_archive::{OtherFiles, RecoveryPoint};

/// `POST download`: fills an incoming tree. The response is a stream of [`TransferReport`]s.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DownloadRequest {
    pub claim: ClaimName,
    pub operation: String,
    pub files: BackupFiles,
    /// The tree is beside this directory of the host, instead of in the data directory.
    pub host: Option<HostDirectory>,
}

/// What the tree gets.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BackupFiles {
    Saved {
        repository: Box<Repository>,
        snapshot: String,
        path: String,
        #[serde(default)]
        skips_damaged: bool,
    },
    /// What a verification container makes of the dump of the claim `saved`.
    Dump { repository: Box<Repository>, snapshot: String, saved: ClaimName },
    /// A PostgreSQL data directory, recovered from its WAL archive.
    Recovered { repository: Box<Repository>, point: Box<RecoveryPoint> },
    /// The same, in place of the data directory in the tree that this operation has just filled.
    RecoveredInPlace { repository: Box<Repository>, point: Box<RecoveryPoint> },
    /// Nothing: the tree is a directory with this mode.
    Empty { mode: u32 },
}

impl BackupFiles {
    /// The files or the dump of the claim `saved` in a backup.
    #[must_use]
    pub fn of_backup(
        repository: &Repository,
        snapshot: &str,
        saved: &ClaimName,
        is_dump: bool,
    ) -> Self {
        let (repository, snapshot) = (Box::new(repository.clone()), snapshot.to_owned());
        if is_dump {
            Self::Dump { repository, snapshot, saved: saved.clone() }
        } else {
            Self::Saved { repository, snapshot, path: volume_path(saved), skips_damaged: false }
        }
    }

    /// A replay, which keeps the volume's other files if the point has a source for them.
    #[must_use]
    pub fn of_recovery(repository: &Repository, point: &RecoveryPoint) -> Self {
        let (repository, point) = (Box::new(repository.clone()), Box::new(point.clone()));
        match point.other_files {
            None | Some(OtherFiles::Missing) => Self::Recovered { repository, point },
            Some(_) => Self::RecoveredInPlace { repository, point },
        }
    }

    /// The backup that the tree must get first.
    #[must_use]
    pub fn prerequisite(&self) -> Option<Self> {
        let Self::RecoveredInPlace { repository, point } = self else { return None };
        let Some(OtherFiles::Backup { id, claim, is_dump, .. }) = &point.other_files else {
            return None;
        };
        Some(Self::of_backup(repository, id, claim, *is_dump))
    }

    /// What is replayed, if this comes from a WAL archive.
    #[must_use]
    pub fn recovery_point(&self) -> Option<&RecoveryPoint> {
        match self {
            Self::Recovered { point, .. } | Self::RecoveredInPlace { point, .. } => Some(point),
            Self::Saved { .. } | Self::Dump { .. } | Self::Empty { .. } => None,
        }
    }
}
