//! The request that brings a volume's files from a backup to a node.

use pontoon_restic::Repository;
use serde::{Deserialize, Serialize};

use crate::host_directory::HostDirectory;
use crate::requests::ClaimName;
use crate::wal_archive::RecoveryPoint;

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
    /// Nothing: the tree is a directory with this mode.
    Empty { mode: u32 },
}
