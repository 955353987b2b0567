//! The responses under `/pontoon/v1/volumes`, except for [restores](super::restores).

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Omittable;
use super::restores::Undo;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeList {
    pub volumes: Vec<Volume>,
}

/// A claim and its volume. A deleted claim only has `namespace`, `claim` and `copies`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Volume {
    pub namespace: String,
    pub claim: String,
    pub copies: Vec<VolumeSnapshot>,
    /// The name that commands accept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The stack that created the volume or, failing that, mounts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The name of the PersistentVolume.
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub volume: Omittable<String>,
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub node: Omittable<String>,
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub capacity: Omittable<String>,
    /// The snapshot schedule.
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub schedule: Omittable<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule_problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<String>>,
    /// Whether this is a Docker volume. Only Docker volumes report `used_bytes`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub docker: bool,
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub used_bytes: Omittable<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Vec<VolumeReplica>>,
}

/// A stack's volume `shop_data` is called `data` inside the stack `shop`.
#[must_use]
pub fn short_name<'n>(name: &'n str, stack: &str) -> Option<&'n str> {
    name.strip_prefix(stack)?.strip_prefix('_').filter(|short| !short.is_empty())
}

/// The volume that a typed name means.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResolvedVolume {
    /// The name for other requests. It's the typed name if no volume matches.
    pub name: String,
    /// The claim of an existing volume with that name.
    pub claim: Option<String>,
    /// The volume's stack, if the typed name was the short one.
    pub stack: Option<String>,
}

/// What a destructive request would do. It's the response if `/preview` is added to the path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Preview {
    /// The text after "This", as in `deletes the volume shop_data`.
    pub action: String,
    /// Whether it can't be undone.
    pub permanent: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A volume's options after `pontoon volume set`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeSettings {
    /// The snapshot schedule.
    pub schedule: Option<String>,
    /// The value of `pontoon.io/backup`.
    pub backup: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovedSnapshots {
    /// One for each volume of the snapshot.
    pub removed: Vec<VolumeSnapshot>,
}

/// One node's copy of a replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeReplica {
    pub node: String,
    pub writer: bool,
    pub state: String,
    /// The progress of a resync, in percent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<u8>,
}

/// A snapshot that is stored on a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeSnapshot {
    pub name: String,
    pub node: String,
    pub namespace: String,
    pub claim: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The other claims that were captured at the same moment.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub set: Vec<String>,
    /// `manual`, `schedule`, `backup`, `former` or `migration`.
    pub purpose: String,
    /// The node that had the volume.
    pub source: String,
    pub created: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    pub consistent: bool,
    pub totals: FileTotals,
    /// Only for an export or a new manual snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FileTotals {
    pub files: u64,
    pub bytes: u64,
    pub has_hard_links: bool,
}

/// The result of `move`, `replicate`, `unreplicate` and `promote`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumePlacement {
    pub node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_seconds: Option<u64>,
}

/// The result of `verify` and `repair`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaComparison {
    pub differing_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovedVolume {
    pub namespace: String,
    pub claim: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeletedList {
    pub deleted: Vec<DeletedEntry>,
    pub warning: Option<String>,
}

/// A deleted volume whose data is still on a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeletedEntry {
    pub namespace: String,
    pub name: String,
    /// The existing stack whose name the volume's starts with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    pub id: String,
    pub node: String,
    pub kind: String,
    pub deleted: Timestamp,
    pub expires: Option<Timestamp>,
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UndeletedVolume {
    #[serde(flatten)]
    pub volume: DeletedEntry,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// The snapshot that holds the replaced data.
    #[serde(skip_serializing_if = "Omittable::is_omitted")]
    pub former_copy: Omittable<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undo: Vec<Undo>,
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ErasedVolumes {
    pub erased: Vec<DeletedEntry>,
    /// How many snapshots were erased with the volumes.
    pub copies: usize,
    pub warning: Option<String>,
}
