//! Where a node finds the files of a volume that it backs up.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::host_directory::HostDirectory;
use crate::requests::{ClaimName, VolumeData};

/// The pod that dumps a volume, and the volume's name in that pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpSource {
    pub pod: String,
    pub volume: String,
}

/// Tells a node where the files of a volume are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeFiles(pub Place);

/// Where a volume's files are on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Place {
    /// Among the volumes that the node keeps.
    Kept(VolumeData),
    /// In a directory of the host that an administrator has named.
    Directory(PathBuf),
    /// In a directory of the host that a pod with the label mounts.
    Bind(HostDirectory),
    /// On other storage, which a pod on the node has mounted.
    Mounted,
    /// In the claim with this name, which has a snapshot of the volume, and is mounted likewise.
    Cloned(String),
}

impl VolumeFiles {
    /// The files in a claim that was made from a snapshot of the volume.
    #[must_use]
    pub fn of_clone(claim: String) -> Self {
        Self(Place::Cloned(claim))
    }

    /// The name by which pods have the files of `claim`.
    #[must_use]
    pub fn mounted_claim<'a>(&'a self, claim: &'a ClaimName) -> &'a str {
        match &self.0 {
            Place::Cloned(clone) => clone,
            _ => &claim.name,
        }
    }

    /// Whether the files can only be read while a pod has them mounted.
    #[must_use]
    pub fn needs_pod(&self) -> bool {
        matches!(self.0, Place::Mounted | Place::Cloned(_))
    }
}
