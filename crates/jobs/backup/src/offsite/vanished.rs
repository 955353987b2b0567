//! Finds snapshots that have vanished from the target. To a prune they look forgotten, so it would
//! remove their data. A snapshot enters the [`Inventory`] when it is written, and leaves it when the
//! retention removes it or a check has confirmed its loss.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::JobError;
use pontoon_data_wire::backup_layout::TaggedSnapshot;
use pontoon_data_wire::wal_archive::ArchiveSnapshot;
use pontoon_restic::{Client, Repository};

use super::coordinator::BackupCoordinator;
use super::inventory::Inventory;

/// The ConfigMap with the confirmed losses, and the most that fit into it. Once a prune has
/// taken those out of the inventory, the next check confirms further ones.
const LOSSES_NAME: &str = "pontoon-backup-lost";
const LOSSES_MAX: usize = 3_000;
const ID_DIGITS: usize = 64;

/// The target's snapshots, compared with the inventory.
pub(super) struct Listing {
    pub snapshots: Vec<TaggedSnapshot>,
    pub archives: Vec<ArchiveSnapshot>,
    /// What the inventory had before the target was asked.
    pub known: BTreeSet<String>,
    /// The snapshots that must exist, but are missing or unreadable, in sorted order.
    pub vanished: Vec<String>,
}

impl BackupCoordinator {
    pub(super) async fn inventory(&self, target: &Repository) -> Result<Inventory, JobError> {
        let writer = self.writer().await?;
        let store = self.volumes.objects.store().clone();
        Ok(Inventory::new(store, &writer, target.id.as_deref().unwrap_or_default()))
    }

    /// Records a new snapshot. A failure does not fail its backup: the next prune adds it, too.
    pub(super) async fn record_snapshot(
        &self,
        target: &Repository,
        id: &str,
        nested: Option<&str>,
    ) {
        // The ID may come from a worker.
        if id.len() != ID_DIGITS || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return;
        }
        let ids = [nested.map_or_else(|| id.to_owned(), |name| format!("{id}@{name}"))];
        let recording = async { Ok(self.inventory(target).await?.add_snapshots(&ids).await?) };
        if let Err(JobError { message, .. }) = Box::pin(recording).await {
            tracing::warn!(snapshot = id, error = message, "cannot record a new snapshot");
        }
    }

    /// The snapshots that the last check has found missing.
    pub(super) async fn confirmed_losses(&self) -> Result<BTreeSet<String>, RpcError> {
        Ok(self.read_times(LOSSES_NAME).await?.into_keys().collect())
    }

    /// Replaces the confirmed losses. Returns whether any of them is new.
    pub(super) async fn confirm_losses(&self, vanished: &[String]) -> Result<bool, RpcError> {
        let before = self.confirmed_losses().await?;
        let lost = BTreeSet::from_iter(vanished.iter().take(LOSSES_MAX).cloned());
        if lost != before {
            let times = lost.iter().map(|id| (id.clone(), Timestamp::now())).collect();
            self.write_times(LOSSES_NAME, &times).await?;
        }
        Ok(!lost.is_subset(&before))
    }
}

impl Listing {
    pub(super) async fn take(root: &Client, inventory: &Inventory) -> Result<Self, JobError> {
        // Other jobs add and remove snapshots meanwhile. Only those that the inventory has both
        // before and after the listing must be in it.
        let known = inventory.snapshots().await?;
        let listed = root.snapshots().await?;
        let mut vanished = &inventory.snapshots().await? & &known;
        for snapshot in &listed {
            vanished.remove(&snapshot.id);
        }
        Ok(Self {
            archives: ArchiveSnapshot::among(&listed),
            snapshots: TaggedSnapshot::among(listed),
            known,
            vanished: Vec::from_iter(vanished),
        })
    }
}

/// Such as "snapshots are missing at the target (727c072b and 2 more)".
pub(super) fn describe_missing(ids: &[String]) -> String {
    let named = match ids {
        [] => String::new(),
        [only] => format!(" ({only:.8})"),
        [first, others @ ..] => format!(" ({first:.8} and {} more)", others.len()),
    };
    format!("snapshots are missing at the target{named}")
}
