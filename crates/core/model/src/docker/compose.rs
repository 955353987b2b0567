//! What a container of a stack with Compose semantics needs from its node.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::names::ANNOTATION_CONTAINER;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A container has these settings only if its stack has Compose semantics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ComposeSettings {
    /// The stack whose services a name refers to first.
    pub stack: String,
    /// The name in the Compose file.
    pub service: String,
    #[serde(skip_serializing_if = "is_default")]
    pub container_name: Option<String>,
    /// What to upload to its volumes before it starts, by their names.
    #[serde(skip_serializing_if = "is_default")]
    pub uploads: BTreeMap<String, VolumeUpload>,
    /// The copies of the project's files that only their owner can read, by their paths in the
    /// container. They get this owner, or the container's user if that isn't root.
    #[serde(skip_serializing_if = "is_default")]
    pub private_files: BTreeMap<String, super::FileOwner>,
    /// The services in the same task that start first, and whether each must be healthy.
    #[serde(skip_serializing_if = "is_default")]
    pub starts_after: BTreeMap<String, bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub bound_ports: Vec<BoundPort>,
    /// Where Traefik's routers lead if no label names a port.
    #[serde(skip_serializing_if = "is_default")]
    pub default_port: Option<u16>,
    /// Its fixed addresses, by the names of their networks.
    #[serde(skip_serializing_if = "is_default")]
    pub addresses: BTreeMap<String, Ipv4Addr>,
    #[serde(skip_serializing_if = "is_default")]
    pub host_pid: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub host_ipc: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub post_start: Vec<Hook>,
    #[serde(skip_serializing_if = "is_default")]
    pub pre_stop: Vec<Hook>,
}

impl ComposeSettings {
    /// The settings for a command that runs beside the service: its files, but not its identity.
    #[must_use]
    pub fn for_command(self) -> Self {
        Self {
            stack: self.stack,
            uploads: self.uploads,
            private_files: self.private_files,
            ..Self::default()
        }
    }

    /// Those of the first container of the pod with this metadata.
    #[must_use]
    pub fn of(pod: &ObjectMeta) -> Option<Box<Self>> {
        super::annotation::<super::ContainerSettings>(
            pod.annotations.as_ref(),
            ANNOTATION_CONTAINER,
        )?
        .compose
    }
}

/// The files from the project that a volume should have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeUpload {
    /// The directory or file in the volume that stands for the project's path.
    pub top: String,
    /// Empty if the project has nothing to upload.
    #[serde(skip_serializing_if = "is_default")]
    pub id: String,
    /// The manager that keeps the upload until the volume has it.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
    /// Grows whenever a deployment changes `id`. It tells a rollback from the restart of an old
    /// task.
    #[serde(skip_serializing_if = "is_default")]
    pub serial: u32,
}

/// A port that is published on one address of the task's node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BoundPort {
    pub address: IpAddr,
    pub port: u16,
    pub target: u16,
    /// `TCP` or `UDP`.
    pub protocol: String,
}

/// A command that runs in the container after its start, or before its stop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Hook {
    pub command: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub user: String,
    #[serde(skip_serializing_if = "is_default")]
    pub directory: String,
    #[serde(skip_serializing_if = "is_default")]
    pub environment: BTreeMap<String, String>,
}
