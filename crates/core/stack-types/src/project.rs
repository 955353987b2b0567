//! What a version knows about the project's files, and about the containers that it replaces.

use std::collections::BTreeMap;

use pontoon_model::docker::FileOwner;
use pontoon_model::stack::{OriginalContainer, OriginalMount};
use serde::{Deserialize, Serialize};

use super::is_default;

/// The permissions of a file that services get a read-only copy of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FileAccess {
    pub mode: u32,
    /// Only recorded if others cannot read the file.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: FileOwner,
}

/// A path of the project that is kept in a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectVolume {
    /// The ID of the upload with its files; empty if there is none.
    #[serde(skip_serializing_if = "is_default")]
    pub upload: String,
    /// The manager that received that upload.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
    /// How many files the upload writes and deletes, and the size of the written ones.
    #[serde(skip_serializing_if = "is_default")]
    pub written: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub deleted: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub bytes: u64,
    /// The size that its claim asks for, in GiB; 0 for the default.
    #[serde(skip_serializing_if = "is_default")]
    pub size: u64,
    /// The paths in it that the upload replaces, whatever the service wrote there.
    #[serde(skip_serializing_if = "is_default")]
    pub overwritten: Vec<String>,
    /// Some paths in it that both the project and the service have changed.
    #[serde(skip_serializing_if = "is_default")]
    pub conflicts: Vec<String>,
    /// The digest of the project's files that were left out for those conflicts.
    #[serde(skip_serializing_if = "is_default")]
    pub declined: String,
    /// The digest of the project's files, which shows without the volume that they are unchanged.
    #[serde(skip_serializing_if = "is_default")]
    pub digest: String,
}

/// A Compose project on a node, which the stack's first deployment replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Takeover {
    pub node: String,
    pub containers: Vec<OriginalContainer>,
    /// The volumes of dockerd that have the names of the stack's. They may have no container.
    pub volumes: Vec<OriginalMount>,
    /// If it replaces the services of `docker stack deploy`: each one's specification as JSON, by its
    /// name. `containers` then stands for the services that stop while their paths are copied.
    #[serde(skip_serializing_if = "is_default")]
    pub services: BTreeMap<String, String>,
}
