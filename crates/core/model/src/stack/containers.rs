//! The plain containers that a node reports for a takeover.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ContainerEngine {
    #[default]
    Pontoon,
    Docker,
}

/// A container as it was before the takeover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OriginalContainer {
    pub engine: ContainerEngine,
    pub id: String,
    pub name: String,
    pub image: String,
    /// Its project and service in Compose; empty for a container of `docker run`.
    pub project: String,
    pub service: String,
    pub is_running: bool,
    pub restart_policy: String,
    pub restart_retries: i64,
    pub mounts: Vec<OriginalMount>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OriginalMount {
    /// Empty for a bind mount.
    pub volume: String,
    /// The path on the node.
    pub source: String,
    pub target: String,
    pub is_writable: bool,
    /// Whether `source` is in the directory that is being deployed.
    pub is_in_project: bool,
}
