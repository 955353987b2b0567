//! Store verification and the encryption of Secrets.

use std::path::PathBuf;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The header of a snapshot that says whether it has all acknowledged writes.
pub const SNAPSHOT_CONFIRMED: &str = "pontoon-confirmed";
/// The header with the JSON of a [`SnapshotInfo`], in the response to `GET store/snapshot?verify`.
pub const SNAPSHOT_INFO: &str = "pontoon-snapshot";

/// A snapshot whose checksums were verified.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotInfo {
    pub bytes: u64,
    pub revision: u64,
    pub compact_revision: u64,
    pub keys: u64,
    pub hash: String,
}

/// `GET store/verify`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreReport {
    pub good: bool,
    pub copies_agree: bool,
    pub managers: Vec<ManagerReport>,
}

/// One manager's results. If a check didn't run, its fields are absent and `problems` says why.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ManagerReport {
    pub name: String,
    pub address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compact_revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_bytes: Option<u64>,
    pub problems: Vec<String>,
}

/// The response to every request under `encryption`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EncryptionStatus {
    /// The ID of the key for new Secrets, or `None` if encryption is off.
    pub current: Option<String>,
    pub keys: Vec<EncryptionKey>,
    pub plain_secrets: u64,
    /// The key file on this manager.
    pub file: PathBuf,
    pub warning: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EncryptionKey {
    pub id: String,
    /// `current`, `former` or `missing`.
    pub state: String,
    pub created: Option<Timestamp>,
    /// How many Secrets are encrypted with this key.
    pub secrets: u64,
}
