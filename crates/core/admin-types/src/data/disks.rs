//! What uses the nodes' disks: `GET disks`.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DiskList {
    pub nodes: Vec<DiskReport>,
}

/// A node's disk usage, or why it is unknown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DiskReport {
    pub name: String,
    pub disk: Option<DiskBreakdown>,
    pub error: Option<String>,
}

/// The disk that holds a node's data directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DiskBreakdown {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// The part of `image_bytes` that the node frees by itself when it needs space.
    pub reclaimable_bytes: u64,
    /// Images and the build cache, which share layers.
    pub image_bytes: u64,
    pub volume_bytes: u64,
    pub deleted_volume_bytes: u64,
    pub snapshot_bytes: u64,
    /// Writable layers, temporary volumes and logs.
    pub container_bytes: u64,
    /// The rest of the data directory, such as the store and the audit log.
    pub system_bytes: u64,
    /// Files outside the data directory.
    pub other_bytes: u64,
}
