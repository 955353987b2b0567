//! The response to `GET /pontoon/v1/backups`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_backup_types::{BackupSettings, Failure, JobRecord, RestoreRecord, Retention};
use serde::{Deserialize, Serialize};

use super::{Omittable, variant_name};
use crate::databases::RecoveryStatus;

/// The part of the backup status that `pontoon status` also shows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupSummary {
    pub enabled: bool,
    pub is_rehearsal: bool,
    /// Whether the status only covers the user's namespaces.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    pub target: Option<String>,
    /// When the cluster state was last backed up.
    pub last: Option<Timestamp>,
    pub next: Option<Timestamp>,
    /// How many volumes have no backup yet, or failed their last backup.
    pub unsaved: usize,
    pub unsaved_paths: usize,
    pub unprotected: usize,
    pub note: Option<String>,
}

/// A partial status omits `jobs` and the fields after it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    #[serde(flatten)]
    pub summary: BackupSummary,
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub settings: Omittable<VisibleSettings>,
    /// When the current round of backups started.
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub round: Omittable<Timestamp>,
    pub volumes: Vec<VolumeStatus>,
    /// The databases with point-in-time recovery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<DatabaseRecovery>,
    pub problems: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jobs: Option<BTreeMap<String, JobRecord>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paths: Option<Vec<PathStatus>>,
    /// Why `paths` may be incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub advice: Omittable<String>,
    /// Suggestions to back up databases as dumps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offers: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exposure: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseRecovery {
    pub namespace: String,
    pub stack: String,
    /// The name of its service.
    pub name: String,
    pub recovery: RecoveryStatus,
}

/// The backup settings that the user may see.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum VisibleSettings {
    All(BackupSettings),
    Schedule { every_seconds: i64, keep: Retention },
}

impl VisibleSettings {
    /// The seconds between backups, and which backups are kept.
    pub fn schedule(&self) -> (i64, Retention) {
        match self {
            Self::All(BackupSettings { every_seconds, keep, .. })
            | Self::Schedule { every_seconds, keep } => (*every_seconds, *keep),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeStatus {
    pub namespace: String,
    pub claim: String,
    pub docker_name: Option<String>,
    /// `volume` or `bind`.
    pub kind: String,
    pub node: Option<String>,
    pub users: Vec<String>,
    /// `backups`, `copies`, `optedOut` or `unprotected`.
    pub protection: String,
    pub record: JobRecord,
    pub restore: TestRestore,
    pub has_problem: bool,
    pub findings: Vec<String>,
}

/// A [`RestoreRecord`] that accepts any `depth`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TestRestore {
    pub restored: Option<Timestamp>,
    pub seconds: Option<u64>,
    pub depth: Option<String>,
    pub snapshot: Option<String>,
    pub remark: Option<String>,
    pub attempted: Option<Timestamp>,
    pub skipped: Option<String>,
    pub failure: Option<Failure>,
}

impl From<RestoreRecord> for TestRestore {
    fn from(record: RestoreRecord) -> Self {
        let RestoreRecord {
            restored,
            seconds,
            depth,
            snapshot,
            remark,
            attempted,
            skipped,
            failure,
        } = record;
        let depth = depth.map(variant_name);
        Self { restored, seconds, depth, snapshot, remark, attempted, skipped, failure }
    }
}

/// A writable path that isn't backed up.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PathStatus {
    pub node: String,
    pub kind: String,
    pub path: String,
    /// Where containers mount the path.
    pub targets: Vec<String>,
    pub users: Vec<String>,
    pub state: String,
    /// Why a backup label has no effect.
    pub mistake: Option<String>,
}
