//! The request that brings the containers of `docker run` back from a backup.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_restic::Repository;
use serde::{Deserialize, Serialize};

/// The path of the request in the node API.
pub const PATH: &str = "/restore/containers";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainersRequest {
    pub repository: Repository,
    pub snapshot: String,
    pub former_node: String,
    /// The short IDs of the containers that are back. A user may have removed some since.
    pub done: BTreeSet<String>,
    /// The volumes and binds of the former node that await their data.
    pub awaited: BTreeSet<String>,
    /// The volumes whose data is on this node, each with the directory in its record.
    pub present: BTreeMap<String, String>,
    pub allow_empty: bool,
    /// Brings back the images that only the former node had, and nothing else.
    #[serde(default)]
    pub only_images: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainersAnswer {
    pub done: Vec<String>,
    pub notes: Vec<String>,
    pub problems: Vec<String>,
}
