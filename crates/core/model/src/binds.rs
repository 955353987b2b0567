//! Directories of hosts that are backed up because a label asks for that. Each has a claim and a
//! PersistentVolume, so that backups treat it as any other volume.
//!
//! These objects give nobody access. The claim is in `kube-system`, and the volume has a path that
//! cannot be mounted. Deleting them deletes no file.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};

use crate::docker::annotation;
use crate::mounted_paths::{MountedPath, PathKind};
use crate::names::{ANNOTATION_BIND, NAMESPACE_SYSTEM};

/// The claim and the volume have one name, which begins with this.
pub const NAME_PREFIX: &str = "bind-";

/// The value of [`ANNOTATION_BIND`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SavedBind {
    pub path: String,
    /// Where the path's symbolic links led when it was first saved.
    pub resolved: String,
    /// The services, workloads and containers that have asked for its backups.
    pub users: BTreeSet<String>,
    /// The volume of Docker that is bound to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The option that the claim has got from the label.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub option: Option<String>,
}

impl SavedBind {
    /// `None` for other volumes.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        annotation(volume.metadata.annotations.as_ref(), ANNOTATION_BIND)
    }

    /// Whether a mount leads to this directory. A pod need not have the options of its volume.
    #[must_use]
    pub fn is_source_of(&self, mount: &MountedPath) -> bool {
        match mount.kind {
            PathKind::Bind => mount.source == self.path,
            PathKind::Volume => mount.volume == self.volume,
            _ => false,
        }
    }
}

/// Whether the claim of a bind can have this name.
#[must_use]
pub fn is_bind_name(namespace: &str, name: &str) -> bool {
    namespace == NAMESPACE_SYSTEM && name.starts_with(NAME_PREFIX)
}
