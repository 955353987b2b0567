//! Replicated volumes: what their PersistentVolumes say about the two copies. The rules of the
//! record are those of [`pontoon_replication`].
//!
//! To everything else, such a volume is a directory on the node that has it mounted.

mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_replication::authority::{self, EPOCH_LEAP};
pub use pontoon_replication::{Phase, Report, Status};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::names::{
    ANNOTATION_REPLICATION, ANNOTATION_REPLICATION_SUPPORT, PARAMETER_REPLICATED, PROVISIONER_LOCAL,
};
use crate::volumes::is_provisioned_here;
pub use health::{CopyState, CopySummary, Trouble};

pub type Record = pontoon_replication::Record<String>;
pub type Note = pontoon_replication::Note<String>;

/// The directory with a node's copies, beside that of its local volumes.
pub const COPIES_DIRECTORY: &str = "replicas";
/// Where a copy's file system is mounted, in the directory of the copy.
pub const MOUNT_POINT: &str = "mount";
/// The directory in that file system which pods get. No local volume has one of this name.
pub const DATA_DIRECTORY: &str = "replicated";
/// The most copies on a node.
pub const COPIES_MAX: u16 = 100;
/// The largest volume.
pub const BYTES_MAX: i64 = 4 << 40;

/// The value of [`ANNOTATION_REPLICATION`]. Only Pontoon can change it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replication {
    pub record: Record,
    /// The nodes that have yet to give up a former copy.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retired: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reports: BTreeMap<String, CopyReport>,
    /// While this is set, the record may be outdated, and no node adopts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Whether the copies were given up on purpose, and not for a restore.
    #[serde(default)]
    pub is_unwanted: bool,
    /// When the volume has last gone to another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<Timestamp>,
    /// Since when the stale mirror is down, or cannot keep its copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub troubled_since: Option<Timestamp>,
    /// The number of the last comparison of the copies that was ordered, and when that was.
    #[serde(default)]
    pub verify_round: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_ordered: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verification>,
    /// A link that is to end, so that the mirror gets the writer's data where the two differ.
    #[serde(default)]
    pub repaired_link: u64,
}

/// A request to the nodes to show their notes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Tells the answers from those to an earlier request.
    pub id: String,
    /// A node that is asked although the record may not name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub also: Option<Choice>,
}

/// The node whose copy an administrator has chosen. The command ends the recovery itself, unless it
/// fails to until that time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub node: String,
    pub until: Timestamp,
}

/// What a node has last said about its copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CopyReport {
    #[serde(flatten)]
    pub report: Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offer: Option<Offer>,
    /// How many percent of a resync or a comparison are done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<u8>,
    /// The bytes that the copy has room for.
    pub allocated: u64,
    /// The bytes that the file system spans, once pods can have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mounted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verification>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recalled: Option<Recalled>,
}

/// What the other node needs to connect. The two keys of a link give its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub link: u64,
    pub port: u16,
    /// A public key of X25519, in Base64.
    pub key: String,
}

/// The result of a comparison of the copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    pub round: u64,
    pub differing_bytes: u64,
}

/// A node's answer to a [`Recovery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Recalled {
    pub id: String,
    pub note: Option<Note>,
    /// Whether the copy is in the middle of a resync, and so of no use alone.
    pub is_partial: bool,
}

impl Replication {
    pub fn new(writer: &str, mirror: &str) -> Self {
        Self {
            record: Record::new(writer.to_owned(), mirror.to_owned()),
            retired: BTreeSet::new(),
            reports: BTreeMap::new(),
            recovery: None,
            is_unwanted: false,
            moved: None,
            troubled_since: None,
            verify_round: 0,
            verify_ordered: None,
            verified: None,
            repaired_link: 0,
        }
    }

    /// `None` if the volume was never replicated.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let text = volume.metadata.annotations.as_ref()?.get(ANNOTATION_REPLICATION)?;
        serde_json::from_str(text).ok().filter(|_| is_provisioned_here(volume))
    }

    pub fn of_value(volume: &Value) -> Option<Self> {
        serde_json::from_str(volume["metadata"]["annotations"][ANNOTATION_REPLICATION].as_str()?)
            .ok()
    }

    pub fn write_to(&self, volume: &mut Value) {
        volume["metadata"]["annotations"][ANNOTATION_REPLICATION] = json!(json!(self).to_string());
    }

    /// The nodes that have to know the volume.
    pub fn nodes(&self) -> BTreeSet<&str> {
        let asked = self.recovery.iter().flat_map(|it| &it.also).map(|choice| &choice.node);
        self.record.members().chain(&self.retired).chain(asked).map(String::as_str).collect()
    }

    /// Replaces the record. The nodes that it no longer names are to give their copies up.
    pub fn set_record(&mut self, record: Record) {
        self.retired.extend(self.record.members().cloned());
        self.retired.retain(|node| !record.has_member(node));
        self.record = record;
    }

    /// Gives both copies up, also if the record may be outdated.
    pub fn turn_off(&mut self) {
        let leap = self.recovery.take().map_or(0, |_| EPOCH_LEAP);
        if self.record.phase != Phase::Off {
            let off = authority::turn_off(&self.record);
            self.set_record(Record { epoch: off.epoch + leap, ..off });
        }
    }

    /// Notes that the store was restored, and may have forgotten records.
    pub fn doubt(&mut self, id: String) {
        self.reports.clear();
        // A node that has got a copy since ignores a record that is off, and keeps its files.
        self.recovery = (self.record.phase != Phase::Off).then_some(Recovery { id, also: None });
    }

    /// The node's report, if that is about the present record.
    pub fn current_report(&self, node: &str) -> Option<&CopyReport> {
        self.reports.get(node).filter(|copy| copy.report.epoch == self.record.epoch)
    }

    pub fn status_of(&self, node: &str) -> Status {
        self.current_report(node).map(|copy| copy.report.status).unwrap_or_default()
    }

    /// The node's answer to the present recovery.
    pub fn recalled(&self, node: &str) -> Option<&Recalled> {
        let id = &self.recovery.as_ref()?.id;
        self.reports.get(node)?.recalled.as_ref().filter(|recalled| recalled.id == *id)
    }

    /// The node with the second current copy, which can take the volume over.
    pub fn current_mirror(&self) -> Option<&str> {
        let is_current = self.record.phase == Phase::Mirrored && self.recovery.is_none();
        self.record.mirror.as_deref().filter(|_| is_current)
    }
}

/// Whether pods use the volume's copies. It has a record, but not yet these, while it is converted.
pub fn is_replicated(volume: &PersistentVolume) -> bool {
    let local = volume.spec.as_ref().and_then(|spec| spec.local.as_ref());
    local.is_some_and(|local| is_data_path(&local.path)) && is_provisioned_here(volume)
}

pub fn is_data_path(path: &str) -> bool {
    Path::new(path).ends_with(DATA_DIRECTORY)
}

/// The directory of a copy, on the node whose local volumes are in `volumes_directory`.
pub fn copy_directory(volumes_directory: &Path, volume: &str) -> PathBuf {
    volumes_directory.with_file_name(COPIES_DIRECTORY).join(volume)
}

/// The path that pods get on that node.
pub fn data_path(volumes_directory: &Path, volume: &str) -> PathBuf {
    copy_directory(volumes_directory, volume).join(MOUNT_POINT).join(DATA_DIRECTORY)
}

pub fn is_replicated_class(class: &StorageClass) -> bool {
    let parameter = class.parameters.as_ref().and_then(|all| all.get(PARAMETER_REPLICATED));
    class.provisioner == PROVISIONER_LOCAL && parameter.is_some_and(|value| value == "true")
}

/// Why a node cannot keep copies.
pub fn why_unsupported(node: &Node) -> Option<&str> {
    let annotations = node.metadata.annotations.as_ref();
    match annotations.and_then(|all| all.get(ANNOTATION_REPLICATION_SUPPORT)).map(String::as_str) {
        Some("true") => None,
        Some(why) => Some(why),
        None => Some("it hasn't reported whether it can replicate volumes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_a_record_drops_are_retired() {
        let mut replication = Replication::new("a", "b");
        let with_c = authority::replace_mirror(&replication.record, Some("c".to_owned()));
        replication.set_record(with_c.unwrap());
        assert_eq!(Vec::from_iter(&replication.retired), ["b"]);

        replication.turn_off();
        assert_eq!(Vec::from_iter(&replication.retired), ["a", "b", "c"]);
        assert_eq!(replication.record.members().count(), 0);
    }

    #[test]
    fn the_annotation_is_read_back() {
        let mut replication = Replication::new("a", "b");
        let report = Report { epoch: 1, status: Status::Ready };
        replication.reports.insert("a".to_owned(), CopyReport { report, ..CopyReport::default() });
        replication.doubt("restore".to_owned());
        replication.reports.insert("b".to_owned(), CopyReport { report, ..CopyReport::default() });

        let mut volume = json!({});
        replication.write_to(&mut volume);
        assert_eq!(Replication::of_value(&volume), Some(replication.clone()));
        assert_eq!(
            ["a", "b"].map(|it| replication.status_of(it)),
            [Status::Working, Status::Ready]
        );
    }
}
