//! Finds snapshots that have vanished from the target. To a prune they look forgotten, so it would
//! remove their data. A snapshot enters the [`Inventory`] when it is written, and leaves it when the
//! retention removes it or a check has confirmed its loss.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_apiserver::DeleteOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_local_backups::requests::JobError;
use pontoon_local_volumes::backup_layout::TaggedSnapshot;
use pontoon_local_volumes::wal_archive::ArchiveSnapshot;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::CONFIG_MAPS;
use pontoon_restic::{Client, Repository};

use super::coordinator::BackupCoordinator;
use super::inventory::Inventory;

/// The ConfigMap in which a prune of 0.5.0 notes the newest `WRITER/SNAPSHOT` of each repository.
const OLDER_RECORD_NAME: &str = "pontoon-backup-kept";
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
        let inventory = Inventory::new(store, &writer, target.id.as_deref().unwrap_or_default());
        self.import_older_record(&inventory, &writer).await?;
        Ok(inventory)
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

    /// If a manager of 0.5.0 has pruned last, its record replaces the inventory. During an upgrade
    /// or after a rollback, that manager removes snapshots without updating the inventory.
    async fn import_older_record(
        &self,
        inventory: &Inventory,
        writer: &str,
    ) -> Result<(), RpcError> {
        let mut noted = self.read_times(OLDER_RECORD_NAME).await?;
        if noted.is_empty() {
            return Ok(());
        }
        // Earlier settings may have had another target.
        let since = self.settings().await?.since;
        noted.retain(|_, time| *time >= since);
        let own = noted.keys().filter_map(|key| key.strip_prefix(writer)?.strip_prefix('/'));
        let own = Vec::from_iter(own.map(str::to_owned));

        // Of parallel jobs, the one that deletes the record imports it. The others add their
        // snapshots only after this read, so those stay.
        let outdated = Vec::from_iter(inventory.snapshots().await?);
        let options = DeleteOptions::default();
        let objects = &self.volumes.objects;
        match objects.delete(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), OLDER_RECORD_NAME, &options).await
        {
            Err(status) if status.is_not_found() => return Ok(()),
            deleted => drop(deleted?),
        }
        inventory.remove_snapshots(&outdated).await?;
        inventory.add_snapshots(&own).await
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
