//! Compares the counter on a node's disk with its counter in the store. Pure.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A node's counter in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredCounter {
    pub node_id: u64,
    /// The ID of the store's last deliberate restore.
    pub epoch: String,
    pub value: u64,
    /// When it last advanced. Only used in messages.
    pub time: Option<Timestamp>,
}

/// A node's counter on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskCounter {
    /// What the store is known to have reached.
    pub confirmed: StoredCounter,
    /// The highest value that the node may have sent to the store.
    pub proposed: u64,
}

/// What was restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Side {
    Disk,
    Store,
}

/// A restore that a node has detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rewind {
    pub side: Side,
    /// Roughly when the snapshot was taken.
    pub back_to: Option<Timestamp>,
}

impl DiskCounter {
    pub(crate) fn matching(stored: &StoredCounter) -> Self {
        Self { confirmed: stored.clone(), proposed: stored.value }
    }

    pub(crate) fn compare(&self, stored: &StoredCounter) -> Option<Rewind> {
        if self.confirmed.node_id != stored.node_id {
            return None;
        }
        let is_same_epoch = self.confirmed.epoch == stored.epoch;
        let expected = if is_same_epoch { self.confirmed.value..=self.proposed } else { 0..=0 };
        if stored.value > *expected.end() {
            Some(Rewind { side: Side::Disk, back_to: self.confirmed.time })
        } else if stored.value < *expected.start() {
            Some(Rewind { side: Side::Store, back_to: stored.time })
        } else {
            None
        }
    }
}

impl StoredCounter {
    /// Whether `next` may replace this counter. A delayed or repeated request may not.
    pub(crate) fn precedes(&self, next: &Self) -> bool {
        self.node_id == next.node_id
            && self.epoch == next.epoch
            && self.value.checked_add(1) == Some(next.value)
    }
}
