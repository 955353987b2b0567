//! The sizes of volumes, for the snapshots that a deployment takes before a migration.

use serde::{Deserialize, Serialize};

use crate::requests::VolumeData;
use crate::volume_copy::{CopyPurpose, VolumeCopy};

/// The response to `POST measure`, which names volumes of a node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Measurement {
    pub bytes: u64,
    /// What would be copied during the pause.
    pub busy_bytes: u64,
    /// The size of their copies from earlier migrations. Unused, but managers of 0.6.0 require it.
    pub earlier_bytes: u64,
    /// The bytes that copies may use, including what the node would free for them.
    pub free_bytes: u64,
    /// What deleted volumes would add to that for a restore.
    pub deleted_bytes: u64,
}

/// Whether `copy` is a pre-migration snapshot of this volume.
#[must_use]
pub fn is_earlier(copy: &VolumeCopy, data: &VolumeData) -> bool {
    copy.purpose == CopyPurpose::Migration && copy.volume.as_ref() == Some(&data.volume)
}
