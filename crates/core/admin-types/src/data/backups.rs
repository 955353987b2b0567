//! The requests and responses under `/pontoon/v1/backups/`.

use jiff::Timestamp;
use pontoon_backup_types::{BackupSettings, FailureKind};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The settings to change. A setting that is `None` keeps its value, or gets its default.
///
/// The CLI sends plain strings. The daemon reads them into types that validate the target and keep
/// secrets out of logs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SetupRequest<Target, Secret, Credentials> {
    pub target: Option<Target>,
    pub password: Option<Secret>,
    pub credentials: Option<Credentials>,
    pub region: Option<String>,
    pub ca_certificate: Option<String>,
    /// In bytes per second, or 0 for no limit.
    pub upload_limit: Option<u64>,
    pub every_seconds: Option<i64>,
    /// The time between test restores of a volume, or 0 to turn them off.
    pub verify_seconds: Option<i64>,
    /// The start of any one round of backups.
    pub start: Option<Timestamp>,
    /// The retention fields to change.
    #[serde(default)]
    pub keep: Map<String, Value>,
    /// Accepts a target that some nodes can't reach.
    #[serde(default)]
    pub force: bool,
    /// Gives a new bucket a single repository, whose password and keys are sent to the nodes.
    #[serde(default)]
    pub single_repository: bool,
}

/// Doesn't implement `Debug`, because it may contain the password.
#[derive(Serialize, Deserialize)]
pub struct SetupResult {
    pub settings: BackupSettings,
    #[serde(default)]
    pub exposure: Vec<String>,
    /// Whether the repository is new.
    #[serde(default)]
    pub created: bool,
    /// A generated password, which is only shown once.
    pub password: Option<String>,
    #[serde(default)]
    pub offers: Vec<String>,
    #[serde(default)]
    pub volumes: usize,
    pub warning: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TurnedOff {
    pub settings: BackupSettings,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PasswordRequest<Secret> {
    pub password: Secret,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PasswordResult {
    pub changed: bool,
    /// The ways in which nodes can still reach other nodes' backups.
    pub exposure: Vec<String>,
}

/// The volumes to back up or verify. An empty list selects everything.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VolumeSelection {
    pub namespace: String,
    pub volumes: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupRun {
    pub backups: Vec<BackupResult>,
    pub warning: Option<String>,
}

/// A backup that failed only has `content`, `node`, `error` and `cause`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupResult {
    pub content: String,
    pub node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_bytes: Option<Vec<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_milliseconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dump: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<FailureKind>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupList {
    pub snapshots: Vec<Backup>,
}

/// Users with read-only access don't get `repository` and `paths`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backup {
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paths: Option<Vec<String>>,
    pub time: Timestamp,
    /// `cluster`, `images`, `volumes` or `node`.
    pub kind: String,
    pub round: Timestamp,
    pub node: String,
    pub volumes: Vec<BackedUpVolume>,
    pub consistent: Option<bool>,
    pub dump: bool,
    pub damaged: bool,
    pub files: u64,
    pub bytes: u64,
    /// How many bytes the backup added to the repository.
    pub added: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackedUpVolume {
    pub claim: ClaimReference,
    pub uid: String,
    pub docker_name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimReference {
    pub namespace: String,
    pub name: String,
}

/// A file in a backup, or the entries of a directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FileList {
    pub backup: String,
    pub time: Timestamp,
    pub kind: String,
    pub files: Vec<FileEntry>,
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FileEntry {
    pub name: String,
    pub kind: String,
    /// Only for a regular file.
    pub bytes: Option<u64>,
    /// Only for a symlink.
    pub target: Option<String>,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub modified: Timestamp,
    pub damaged: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CheckRequest {
    pub read_data: bool,
}

/// The result of a check that found no new damage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Checked {
    pub snapshots: u64,
    /// The size of the data, and how much of it was read.
    pub size: u64,
    pub read: u64,
    /// Lists earlier backups that are still incomplete.
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Pruned {
    /// How many snapshots were removed.
    pub forgotten: usize,
    pub freed: u64,
    /// The remaining size of the repository.
    pub size: u64,
    pub target: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verification {
    /// The cluster state and its images, unless the request named volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<VerifiedVolume>,
    pub volumes: Vec<VerifiedVolume>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VerifiedVolume {
    pub volume: String,
    pub node: Option<String>,
    pub snapshot: Option<String>,
    /// `restored`, `skipped` or `failed`.
    pub result: String,
    pub depth: Option<String>,
    pub seconds: Option<u64>,
    pub message: Option<String>,
}
