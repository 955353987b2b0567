//! What the managers want of a copy.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_model::names::ANNOTATION_MOVE_TO;
use pontoon_model::replicated::{CopyReport, Offer, Record, Replication};
use pontoon_model::volumes::{VolumeState, capacity};

/// ext4 needs a few MiB for itself.
const BYTES_MIN: u64 = 16 << 20;

#[derive(Clone)]
pub(crate) enum Orders {
    /// No manager has answered yet.
    Unknown,
    /// The cluster does not know the copy. It is taken down, and its files stay.
    None,
    Given(Arc<Order>),
}

impl Orders {
    pub(super) fn given(&self) -> Option<&Order> {
        if let Self::Given(order) = self { Some(order) } else { None }
    }
}

pub(crate) struct Order {
    pub volume: Arc<PersistentVolume>,
    pub replication: Replication,
}

impl Order {
    pub(crate) fn of(volume: Arc<PersistentVolume>) -> Option<Self> {
        Some(Self { replication: Replication::of(&volume)?, volume })
    }

    /// The size that the copies are to have.
    pub(super) fn bytes(&self) -> u64 {
        rounded(capacity(&self.volume))
    }

    /// The size that the file system is known to have.
    pub(super) fn confirmed_bytes(&self) -> u64 {
        let size = VolumeState::of(&self.volume).size;
        size.and_then(|size| pontoon_model::quantity::bytes(&size).ok()).map_or(0, rounded)
    }

    /// Whether the record's mirror is to take the volume over.
    pub(super) fn asks_release(&self, record: &Record) -> bool {
        let target =
            self.volume.metadata.annotations.as_ref().and_then(|it| it.get(ANNOTATION_MOVE_TO));
        target.is_some() && target == record.mirror.as_ref()
    }

    /// The other node of the record, with its last report.
    pub(super) fn peer<'a>(
        &'a self,
        record: &'a Record,
        own: &str,
    ) -> Option<(&'a str, &'a CopyReport)> {
        let peer = record.members().find(|member| *member != own)?;
        Some((peer, self.replication.reports.get(peer)?))
    }

    pub(super) fn peer_offer<'a>(
        &'a self,
        record: &'a Record,
        own: &str,
    ) -> Option<(&'a str, &'a Offer)> {
        let (peer, report) = self.peer(record, own)?;
        let is_valid =
            |offer: &&Offer| offer.link == record.link && crate::PORTS.contains(&offer.port);
        Some((peer, report.offer.as_ref().filter(is_valid)?))
    }
}

fn rounded(bytes: i64) -> u64 {
    u64::try_from(bytes).unwrap_or(0).max(BYTES_MIN).next_multiple_of(1 << 20)
}
