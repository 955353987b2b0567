//! The requests between managers and nodes about the data of volumes, in JSON. Those for the data
//! itself are `pontoon_tree`'s.

use pontoon_cluster::rpc::RpcError;
use pontoon_tree::{CopyTotals, SourceUser};
use serde::{Deserialize, Serialize};

use crate::volume_copy::VolumeCopy;

/// The path prefix of these requests in the node API.
pub const PREFIX: &str = "/volumes/";

/// Receives the progress messages of a job on a node.
pub type ReportStep = dyn Fn(String) + Send + Sync;

/// A claim by its full name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClaimName {
    pub namespace: String,
    pub name: String,
}

impl ClaimName {
    #[must_use]
    pub fn of(copy: &VolumeCopy) -> Self {
        Self { namespace: copy.namespace.clone(), name: copy.claim.clone() }
    }
}

impl std::fmt::Display for ClaimName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The data of a PersistentVolume on a node. When it is replaced, the new data gets another
/// directory, so that this one is always about the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeData {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The name of the directory, which is in that of the volume.
    pub directory: String,
}

impl VolumeData {
    /// Whether the data is in the copies of a replicated volume.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.directory == pontoon_model::replicated::DATA_DIRECTORY
    }
}

/// A directory tree on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StoredTree {
    Volume(VolumeData),
    /// The copy of this name of a claim's volume.
    Copy(ClaimName, String),
    /// The deleted volume with this ID.
    Deleted(String),
}

/// What an incoming tree becomes. Each has a directory of its own until it is complete: a volume
/// must not share files with copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum IncomingTree {
    Copy,
    Volume,
    /// The data of a replicated volume, which is written into its mounted copy.
    Replicated,
}

/// `POST list`: what a node has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredVolumes {
    /// The free bytes that copies may use.
    pub free_bytes: u64,
    /// The free bytes that daily snapshots may use. They stay well clear of the disk's warning.
    #[serde(default)]
    pub spare_bytes: u64,
    pub copies: Vec<VolumeCopy>,
    pub volumes: Vec<VolumeData>,
}

/// `POST ticket`: lets another node read a tree. The response is the ticket.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TicketRequest {
    pub tree: StoredTree,
    /// The node that will read it.
    pub reader: String,
    pub user: SourceUser,
}

/// `POST transfer`: copies a tree from another node, or from this one. The response is a stream of
/// [`TransferReport`]s.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TransferRequest {
    pub claim: ClaimName,
    pub incoming: IncomingTree,
    /// The id of the operation, which may copy several times before it finishes the tree.
    pub operation: String,
    /// The PersistentVolume, for [`IncomingTree::Replicated`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The node that has the tree, and its ticket.
    pub source: String,
    pub ticket: String,
    /// Whether nothing writes to the tree meanwhile.
    #[serde(rename = "isSettled")]
    pub is_quiesced: bool,
    /// The rate limit in bytes per second.
    pub rate: Option<u64>,
}

/// A line of the response to a [`TransferRequest`]; the last one is `Done` or `Failed`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TransferReport {
    /// Bytes that were written, and that have to be written at most. `None` while files are listed.
    Progress {
        written: u64,
        missing: Option<u64>,
    },
    /// A damaged file of a backup. Only a download that may skip those reports them.
    LeftOut(String),
    Done(CopyTotals),
    Failed(RpcError),
}

/// `POST finish`: makes an incoming tree a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FinishRequest {
    /// The operation that has copied the tree completely, and last.
    pub operation: String,
    pub copy: VolumeCopy,
}

/// `POST place`: makes an incoming tree the new data of a volume, beside the former. The response
/// is the path of its directory, which the PersistentVolume gets then.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlaceRequest {
    pub claim: ClaimName,
    /// The operation that has copied the tree completely, and last.
    pub operation: String,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// Whether the tree is an [`IncomingTree::Replicated`].
    #[serde(default)]
    pub replicated: bool,
}

/// `POST retire`: makes former data of a volume a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RetireRequest {
    pub data: VolumeData,
    pub copy: VolumeCopy,
}

/// `POST remove`: deletes a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemoveRequest {
    pub claim: ClaimName,
    pub copy: String,
}

/// `POST pause`: stops the processes of all pods that use a volume, until `POST resume` with the
/// response, but not longer than this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PauseRequest {
    pub data: VolumeData,
    /// Further volumes, whose pods are paused at the same time.
    #[serde(default)]
    pub others: Vec<VolumeData>,
    pub seconds: u64,
}

/// `POST archive`: the response is a tar archive of a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ArchiveRequest {
    pub claim: ClaimName,
    pub copy: String,
    /// The rate limit in bytes per second.
    pub rate: Option<u64>,
}

/// The incoming data of a volume. It is beside the copies, and is removed like one.
pub const PARTIAL_VOLUME: &str = "volume.partial";
