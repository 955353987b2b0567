//! The responses about restoring a volume or a whole cluster.

use std::path::PathBuf;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Omittable;
use super::volumes::FileTotals;

/// An archive that a node has unpacked, ready to be restored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UploadedArchive {
    pub node: String,
    pub operation: String,
    pub totals: FileTotals,
}

/// The disk space that restoring a snapshot needs, and how much its node has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotCheck {
    pub node: String,
    pub copied: Timestamp,
    pub bytes: u64,
    pub room_bytes: u64,
}

/// The result of a restore. Which fields are present depends on the source and the destination.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoredVolume {
    pub node: String,
    /// Nothing changed, because the volume was already restored with another claim of its pod.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub already: bool,
    /// The name of the source snapshot.
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub copy: Omittable<String>,
    /// The ID of the source backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// When the snapshot or backup was taken.
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub copied: Omittable<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claims: Option<Vec<String>>,
    /// The names that users know the claims by.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub names: Option<Vec<String>>,
    /// The name of the volume, if the restore created it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    /// The host path of a bind mount.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Where the bind mount's previous files were moved.
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub former: Omittable<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<Vec<SkippedFile>>,
    /// How to get the replaced data back. A set of volumes can need several commands.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undo: Vec<Undo>,
    /// For how long the pods were stopped, if the volume kept its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_seconds: Option<u64>,
    /// The node with the second copy, if the volume has become a replicated one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub warning: Omittable<String>,
}

/// Data that was replaced and kept.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Undo {
    /// The name of its snapshot.
    pub copy: String,
    /// The command that restores it.
    pub command: String,
}

/// A damaged file that wasn't restored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SkippedFile {
    pub volume: String,
    pub path: String,
}

/// The result of `POST /pontoon/v1/restore`. A resumed restore only has `plan` and `already`.
/// The plan is stored in the cluster, so the backup crate defines its type.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterRestore<Plan> {
    pub plan: Plan,
    /// Whether an earlier run completed the restore.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub already: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub images: Option<usize>,
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub former_state: Omittable<PathBuf>,
}
