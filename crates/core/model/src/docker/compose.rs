//! What a container of a stack needs from its node.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::names::{ANNOTATION_CONTAINER, ANNOTATION_SLOT, JOB_COMPLETION_INDEX};

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The services of Docker's API lack these settings, and so follow Swarm's rules.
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
    /// The read-only mounts with files of the project, by their paths in the container.
    #[serde(skip_serializing_if = "is_default")]
    pub exact_copies: BTreeMap<String, super::ExactCopy>,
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
    /// The container's weight when CPUs are scarce.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_shares: Option<u64>,
    /// The names of other containers, by the aliases that only this container has for them.
    #[serde(skip_serializing_if = "is_default")]
    pub links: BTreeMap<String, String>,
    /// The container in another stack whose network namespace it shares.
    #[serde(skip_serializing_if = "is_default")]
    pub network_of: Option<String>,
    /// The Kubernetes name of that container's service. Each deployment looks it up.
    #[serde(skip_serializing_if = "is_default")]
    pub network_workload: String,
    /// A sidecar's restart policy, if it differs from that of its task.
    #[serde(skip_serializing_if = "is_default")]
    pub restart: Option<super::TaskRestartPolicy>,
    /// Whether other services wait until this sidecar has exited with code 0.
    #[serde(skip_serializing_if = "is_default")]
    pub is_awaited: bool,
    /// A digest of each service that it restarts with. A new digest replaces its replicas.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts_with: BTreeMap<String, String>,
    /// The [`Self::REVISION`] that the service was written with. Only its first container has it.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: u32,
}

impl ComposeSettings {
    /// Services with a lower revision keep their former defaults until their next restart.
    pub const REVISION: u32 = 1;

    /// The name that Compose gives to a container without `container_name`, such as `shop-db-1`.
    /// `None` for a command that runs beside the service.
    #[must_use]
    pub fn default_name(&self, pod: &ObjectMeta) -> Option<String> {
        if self.container_name.is_some() || self.service.is_empty() {
            return None;
        }
        let number = |name: &str| pod.annotations.as_ref()?.get(name)?.parse::<u64>().ok();
        let of_job = || number(JOB_COMPLETION_INDEX)?.checked_add(1);
        // Each replica of a global service is the first one on its node.
        let replica = number(ANNOTATION_SLOT).or_else(of_job).unwrap_or(1);
        Some(format!("{}-{}-{replica}", self.stack, self.service))
    }

    /// The settings for a command that runs beside the service: its files, but not its identity.
    #[must_use]
    pub fn for_command(self) -> Self {
        Self {
            stack: self.stack,
            uploads: self.uploads,
            private_files: self.private_files,
            exact_copies: self.exact_copies,
            cpu_shares: self.cpu_shares,
            links: self.links,
            network_of: self.network_of,
            network_workload: self.network_workload,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_numbered_from_one() {
        let settings =
            ComposeSettings { stack: "shop".into(), service: "db".into(), ..Default::default() };
        let pod = |name: &str, value: &str| ObjectMeta {
            annotations: Some([(name.to_owned(), value.to_owned())].into()),
            ..ObjectMeta::default()
        };
        for (pod, expected) in [
            (pod(ANNOTATION_SLOT, "3"), "shop-db-3"),
            (pod(JOB_COMPLETION_INDEX, "0"), "shop-db-1"),
            (pod(JOB_COMPLETION_INDEX, "1"), "shop-db-2"),
            (ObjectMeta::default(), "shop-db-1"),
        ] {
            assert_eq!(settings.default_name(&pod).as_deref(), Some(expected));
        }

        let named = ComposeSettings { container_name: Some("pg".into()), ..settings.clone() };
        assert_eq!(named.default_name(&ObjectMeta::default()), None);
        assert_eq!(settings.for_command().default_name(&ObjectMeta::default()), None);
    }
}
