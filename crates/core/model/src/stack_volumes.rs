//! What a stack's deployment tells the scheduler and the nodes about its volumes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::docker;
use crate::names::{ANNOTATION_DOCKER_LABELS, LABEL_VOLUME_GROUP};

/// The volumes that belong on one node, because services link them: [`LABEL_VOLUME_GROUP`]. The
/// services are created in turn, so the first task's node must suit those that do not exist yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeGroup {
    /// Docker's named volumes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub claims: BTreeSet<String>,
    /// The placement constraints of all these services.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub constraints: BTreeSet<String>,
    /// Whether all replicas of this service join the group. Otherwise, several replicas spread.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_replicas: bool,
}

impl VolumeGroup {
    /// The group of the workload with these annotations.
    #[must_use]
    pub fn of(annotations: &BTreeMap<String, String>) -> Option<Self> {
        let labels = docker::annotation(Some(annotations), ANNOTATION_DOCKER_LABELS)?;
        docker::annotation(Some(&labels), LABEL_VOLUME_GROUP)
    }
}

/// Asks a node to move the files of a volume that ends with its task into a volume that stays.
/// [`crate::names::ANNOTATION_HANDOVERS`] has a list of these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Handover {
    /// The position of the container in the pod.
    pub container: usize,
    /// Where the container has the files.
    pub path: String,
    /// The name of Docker's volume, or of a claim in the pod's namespace.
    pub volume: String,
    pub is_claim: bool,
    /// The labels with which Docker's volume is created.
    pub labels: BTreeMap<String, String>,
}

/// The paths that every node has its own version of. They pin no service.
const SYSTEM_PATHS: [&str; 10] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/lib/modules",
    "/usr/lib/modules",
    "/etc/localtime",
    "/etc/timezone",
    "/usr/share/zoneinfo",
];

#[must_use]
pub fn is_system_path(path: &str) -> bool {
    let path = std::path::Path::new(path);
    // Desktops mount their removable disks there.
    !path.starts_with("/run/media") && SYSTEM_PATHS.iter().any(|system| path.starts_with(system))
}

/// Whether a host path names the node's time zone, or one zone of the public time zone database.
/// Nodes only mount such a path if it is a file: a nested mount would create its mount point in a
/// directory of the host.
#[must_use]
pub fn is_time_zone_path(path: &str) -> bool {
    // Without dots and braces, neither `..` nor a placeholder can lead elsewhere.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/_+-".contains(c);
    let is_zone = |name: &str| {
        (name == "UTC" || name.trim_matches('/').contains('/')) && name.chars().all(is_plain)
    };
    ["/etc/localtime", "/etc/timezone"].contains(&path)
        || path.strip_prefix("/usr/share/zoneinfo/").is_some_and(is_zone)
}

/// The pins of a stack's services by their names in Docker: [`crate::names::ANNOTATION_PINS`].
pub type Pins = BTreeMap<String, Pin>;

/// The nodes on which a service finds what it uses of its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Pin {
    /// There are several if they have the same files, or the service only reads.
    pub nodes: BTreeSet<String>,
    /// The host paths that it writes to.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub data: BTreeSet<String>,
    /// The paths that it only reads, and the addresses of its ports.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub needs: BTreeSet<String>,
    /// The nodes from which a deployment in progress moves the service.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub previous: BTreeSet<String>,
}
