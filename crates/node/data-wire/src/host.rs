//! What a deployment asks of the hosts: which paths, addresses, networks and containers they have,
//! and the changes that a first start or a takeover needs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::stack::{ContainerEngine, OriginalContainer, OriginalMount};
use serde::{Deserialize, Serialize};

pub const INSPECT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostQuery {
    pub paths: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
    pub networks: BTreeSet<String>,
    /// Asks for the containers of this Compose project, and for those that mount one of the
    /// `paths` or `volumes`.
    pub project: Option<String>,
    pub volumes: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostFacts {
    pub paths: BTreeMap<String, HostPath>,
    pub addresses: BTreeSet<IpAddr>,
    pub networks: Vec<HostNetwork>,
    pub containers: Vec<OriginalContainer>,
    /// The volumes of dockerd.
    pub volumes: Vec<OriginalMount>,
    /// Why the containers, networks and volumes may be incomplete.
    pub engine_error: Option<String>,
}

/// Each can be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HostChange {
    CreateDirectory(String),
    /// Removes a bridge network of Pontoon's engine that has no containers.
    RemoveNetwork(String),
    /// Removes a named volume of Pontoon's engine that no container uses. The manager has already
    /// checked what else needs it.
    RemoveVolume(String),
    /// Turns off a container's restart policy, and stops it.
    Stop(OriginalContainer),
    /// Undoes [`Self::Stop`].
    Revive(OriginalContainer),
    Import(VolumeImport),
    /// Deletes the volumes that the imports with this ID have created.
    UndoImports(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HostRequest {
    Inspect(HostQuery),
    Change(HostChange),
}

/// A network of one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostNetwork {
    pub engine: ContainerEngine,
    pub id: String,
    pub name: String,
    pub driver: String,
    pub subnet: Option<String>,
    pub is_internal: bool,
    /// The names of its containers, also of the stopped ones.
    pub containers: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostPath {
    /// How many components at the end of the path are missing; 0 if it exists.
    pub missing: usize,
    /// Whether it is a socket, a pipe or a device.
    pub is_special: bool,
    /// Whether it is a file or a directory with something in it.
    pub has_data: bool,
    /// It is equal on the nodes that have the same files there.
    pub identity: String,
}

/// The label of a volume with the [`VolumeImport::id`] that has created it.
pub const LABEL_IMPORT: &str = "pontoon.import";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeImport {
    /// The same for each attempt of one deployment.
    pub id: String,
    pub volume: String,
    pub labels: BTreeMap<String, String>,
    pub path: ImportedPath,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImportedPath {
    pub source: String,
    /// Its name in the volume, or empty if it becomes the whole volume.
    pub top: String,
    /// Whether it is the project's own directory, whose later changes are uploaded.
    pub is_baseline: bool,
}
