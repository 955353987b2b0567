//! What the leader records about a database's WAL archive. The archive itself is the source of
//! truth, so this record is only for the status and for alerts.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_model::docker::annotation;
use pontoon_model::names::ANNOTATION_ARCHIVE_STATUS;
use serde::{Deserialize, Serialize};

use super::Failure;

/// The value of [`ANNOTATION_ARCHIVE_STATUS`]. It stays on a volume for as long as the data may
/// contain Pontoon's replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArchiveRecord {
    pub namespace: String,
    pub stack: String,
    pub service: String,
    /// The volume is no longer archived, but its slot has yet to be dropped.
    pub is_off: bool,
    /// The start and end of each recovery window, oldest first.
    pub windows: Vec<(Timestamp, Timestamp)>,
    /// The WAL position at the end of the last window, if that window is still growing.
    pub position: Option<u64>,
    /// The start of the last round that uploaded WAL, or that was requested.
    pub checked: Option<Timestamp>,
    /// The store's revision at the start of the last round that was requested.
    pub requested_revision: Option<u64>,
    /// Since when no recovery window has the data of this volume.
    pub no_window_since: Option<Timestamp>,
    /// Whether the last round found a standby, which isn't archived.
    pub is_standby: bool,
    /// Commits after this time may be missing from the archive. `None` for an idle database.
    pub behind_since: Option<Timestamp>,
    /// Why the last round failed.
    pub failure: Option<Failure>,
    /// Why the last base backup failed.
    pub base_failure: Option<Failure>,
    /// When WAL was last found to be lost before it was archived.
    pub hole: Option<Timestamp>,
}

impl ArchiveRecord {
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        annotation(volume.metadata.annotations.as_ref(), ANNOTATION_ARCHIVE_STATUS)
    }
}
