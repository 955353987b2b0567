//! What managers record about the test restores of a volume.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_model::docker::annotation;
use pontoon_model::names::ANNOTATION_RESTORE_STATUS;
use serde::{Deserialize, Serialize};

use super::Failure;

/// How far a test restore has gone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProofDepth {
    /// All files came back.
    #[default]
    Files,
    /// The application started on them, and kept running.
    Started,
    /// It passed its health check.
    Healthy,
    /// It answered a query.
    Query,
}

/// What the schedule does to test a volume's backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum VerifyScope {
    Nothing,
    Files,
    #[default]
    Application,
}

/// The value of [`ANNOTATION_RESTORE_STATUS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreRecord {
    /// When a test last passed. The next four fields describe that test.
    pub restored: Option<Timestamp>,
    /// How long it took to bring the data back.
    pub seconds: Option<u64>,
    pub depth: Option<ProofDepth>,
    pub snapshot: Option<String>,
    /// Why it went no further.
    pub remark: Option<String>,
    /// When the last test began.
    pub attempted: Option<Timestamp>,
    /// Why the last test could not be made.
    pub skipped: Option<String>,
    /// Present if a test has failed since the last one that passed.
    pub failure: Option<Failure>,
}

impl RestoreRecord {
    /// It is empty if the volume has none.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Self {
        annotation(volume.metadata.annotations.as_ref(), ANNOTATION_RESTORE_STATUS)
            .unwrap_or_default()
    }
}
