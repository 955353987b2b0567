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
