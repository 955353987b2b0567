//! The description of a volume's snapshot, which its node stores beside the files.

use jiff::{SignedDuration, Timestamp};
use pontoon_tree::CopyTotals;
use serde::{Deserialize, Serialize};

/// How long a copy is kept that no schedule needs any more, such as the copy of a deleted claim's
/// volume. Also applies to the former data of a volume.
pub const UNNEEDED_KEPT: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long the copy that a backup is made from is kept, if the backup did not delete it.
const BACKUP_KEPT: SignedDuration = SignedDuration::from_hours(24);

/// The purpose of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyPurpose {
    /// By the schedule of its claim.
    Schedule,
    /// For an archive. It is deleted afterwards.
    Backup,
    /// The former data of a volume that was restored or moved.
    Former,
    /// The data from before the steps of a stack's deployment, on the volume's own node.
    Migration,
    /// A user has asked for it. It stays for as long as its volume exists.
    Manual,
}

impl CopyPurpose {
    /// When a copy that was created at this time expires. `None` for scheduled and manual copies,
    /// which expire after their schedule or their volume has ended.
    #[must_use]
    pub fn expiry(self, created: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Schedule | Self::Manual => None,
            Self::Backup => Some(created + BACKUP_KEPT),
            Self::Former | Self::Migration => Some(created + UNNEEDED_KEPT),
        }
    }
}

/// A complete copy of a volume on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeCopy {
    /// The name of its directory, which begins with its time.
    pub name: String,
    pub namespace: String,
    pub claim: String,
    /// The name of the PersistentVolume; `None` if an earlier version has made the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The other claims that were copied in the same pause. Their copies have the same name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set: Vec<String>,
    pub purpose: CopyPurpose,
    /// Whether a move has left this former data, which was the volume's at `created`. Other former
    /// data was replaced on purpose, or is older than that time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_moved: bool,
    /// Whether this is a daily snapshot that no one asked for. It gives way when disk space is short.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_automatic: bool,
    /// The node that had the volume.
    pub source: String,
    /// The time of the application's data.
    pub created: Timestamp,
    /// When it will be deleted; `None` while the claim's schedule needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Whether the application was stopped or paused, so that the files are consistent.
    pub consistent: bool,
    pub totals: CopyTotals,
}

impl VolumeCopy {
    /// The order of copies by age: newer ones are greater. A copy from the future is older than all
    /// others, since the clock of the leader that made it was wrong.
    #[must_use]
    pub fn recency(&self, now: Timestamp) -> (bool, Timestamp) {
        (self.created <= now, self.created)
    }
}
