//! The request for a test restore, and its result.

use pontoon_backup_types::ProofDepth;
use serde::{Deserialize, Serialize};

use crate::requests::ClaimName;
use crate::volume_files::VolumeFiles;
use crate::wal_archive::RecoveryPoint;

/// The result of a test restore for one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    pub verdict: Verdict,
    /// How long it took to bring the files of its set back.
    pub seconds: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    Restored {
        depth: ProofDepth,
        /// Why the proof went no further.
        remark: Option<String>,
        /// Whether all checks that are wanted have run and passed.
        complete: bool,
    },
    /// Nothing was learnt about the backup, for this reason.
    Skipped(String),
    /// The application does not work on the backup.
    Failed(String),
    /// The target cannot give the backup back.
    Damaged(String),
}

impl Verdict {
    /// Only the files were restored, for this reason.
    pub fn files(remark: impl Into<String>) -> Self {
        Self::Restored { depth: ProofDepth::Files, remark: Some(remark.into()), complete: false }
    }

    /// Among the verdicts of several containers, the one with the highest rank counts.
    #[must_use]
    pub fn rank(&self) -> (u8, ProofDepth) {
        match self {
            Self::Restored { depth, .. } => (0, *depth),
            Self::Skipped(_) => (1, ProofDepth::Files),
            Self::Failed(_) | Self::Damaged(_) => (2, ProofDepth::Files),
        }
    }
}

/// A snapshot to prove.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VerifyRequest {
    pub snapshot: String,
    /// The size of its files.
    pub bytes: u64,
    pub is_dump: bool,
    /// Set if the snapshot is a base backup, after which WAL is replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Box<RecoveryPoint>>,
    /// Volumes in it, each with the place of its present data.
    pub volumes: Vec<(ClaimName, VolumeFiles)>,
    /// Whether the proof ends with the files.
    pub is_files_only: bool,
    /// Whether a person waits for it. Otherwise it yields to the applications.
    pub is_awaited: bool,
}
