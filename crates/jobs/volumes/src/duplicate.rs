//! Copies volumes into the claims of another application, on their own node. Those claims get their
//! volumes first, so data in place always has a PersistentVolume whose deletion removes it.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_backup_types::ArchiveRecord;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::migration::Measurement;
use pontoon_data_wire::requests::{IncomingTree, StoredTree};
use pontoon_data_wire::{ClaimName, CopyPurpose};
use pontoon_model::names::{ANNOTATION_ARCHIVE_STATUS, ANNOTATION_SELECTED_NODE};
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_model::volumes::{requested_size, volume_name};
use pontoon_units::format_size;
use serde_json::json;
use tokio::time::Instant;

use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::{Cutover, FormerData, NewData};
use crate::locks::{LockOwner, VolumeLocks};
use crate::snapshots::{CopyOptions, Snapshots};
use crate::transfer::TreeTransfer;

/// How long a claim may take to get its volume, and how often that is checked.
const BINDING_TIMEOUT: Duration = Duration::from_secs(30);
const BINDING_INTERVAL: Duration = Duration::from_millis(100);

/// A volume whose data another claim is to get.
#[derive(Clone, Debug)]
pub struct Original {
    volume: ClaimedVolume,
    pub bytes: u64,
    /// The free bytes that copies may use on its node.
    free_bytes: u64,
}

impl Original {
    #[must_use]
    pub fn node(&self) -> &str {
        &self.volume.node
    }
}

/// Copies volumes into other claims.
#[derive(Clone, Copy)]
pub struct Duplicates<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Duplicates<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Finds and measures the volume of a claim.
    pub async fn original(self, claim: &ClaimName) -> Result<Original, RpcError> {
        let volume = self.coordinator.find(claim).await?;
        if let Some(why) = Snapshots::new(self.coordinator).why_no_copy(&volume.node) {
            return Err(RpcError::conflict(why));
        }

        let Measurement { bytes, free_bytes, .. } =
            self.coordinator.call(&volume.node, "measure", &vec![volume.data.clone()]).await?;
        Ok(Original { volume, bytes, free_bytes })
    }

    /// Gives each claim the data of its original, and erases what the claim had. The originals are
    /// on one node, and are copied in one pause.
    pub async fn duplicate(
        self,
        pairs: &[(Original, ClaimName)],
        owner: &LockOwner,
        pause: Duration,
        report: &ReportStep,
    ) -> Result<(), RpcError> {
        let claims = Vec::from_iter(pairs.iter().map(|(_, claim)| claim.clone()));
        let locked = self.coordinator.lockable(&claims).await?;
        let locks = VolumeLocks::new(&self.coordinator.objects);
        locks.acquire(owner, "copy of a preview's volumes", &locked).await?;
        Box::pin(self.copy(pairs, pause, report)).await?;

        // The rest of the deployment doesn't need them.
        for volume in &locked {
            locks.release(owner, volume).await?;
        }
        Ok(())
    }

    async fn copy(
        self,
        pairs: &[(Original, ClaimName)],
        pause: Duration,
        report: &ReportStep,
    ) -> Result<(), RpcError> {
        let Some((first, _)) = pairs.first() else { return Ok(()) };
        let node = first.node();
        check_room(first, pairs.iter().map(|(original, _)| original.bytes).sum())?;
        let mut targets = Vec::new();
        for (_, claim) in pairs {
            targets.push(self.provision_on(claim, node).await?);
        }

        let operation = new_operation();
        let originals = Vec::from_iter(pairs.iter().map(|(original, _)| original.volume.clone()));
        let transfers = Vec::from_iter(pairs.iter().map(|(original, claim)| TreeTransfer {
            coordinator: self.coordinator,
            claim,
            tree: StoredTree::Volume(original.volume.data.clone()),
            source: node,
            target: node,
            incoming: IncomingTree::Volume,
            operation: &operation,
            rate: None,
            report,
        }));
        let options =
            CopyOptions { purpose: CopyPurpose::Backup, pause, rate: None, is_automatic: false };
        Snapshots::new(self.coordinator).copy_paused(&originals, &transfers, options).await?;
        self.coordinator.check_unmoved(&originals).await?;

        let data = NewData::Filled(operation.clone());
        Cutover::new(self.coordinator)
            .switch(&targets, node, &data, FormerData::Erased, &drop)
            .await?;
        for (original, target) in originals.iter().zip(&targets) {
            self.mark_copied_slot(original, target).await?;
        }
        Ok(())
    }

    /// The files of a database with point-in-time recovery contain its replication slot. This has
    /// the leader drop the slot in the duplicate, where it would only hold on to WAL.
    async fn mark_copied_slot(
        self,
        original: &ClaimedVolume,
        target: &ClaimedVolume,
    ) -> Result<(), RpcError> {
        let objects = &self.coordinator.objects;
        let volume: PersistentVolume = objects.get_as(None, &original.data.volume).await?;
        if ArchiveRecord::of(&volume).is_none() {
            return Ok(());
        }

        let record = json!(ArchiveRecord { is_off: true, ..ArchiveRecord::default() });
        let annotations = json!({ANNOTATION_ARCHIVE_STATUS: record.to_string()});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let (name, options) = (&target.data.volume, WriteOptions::default());
        objects.patch(PERSISTENT_VOLUMES, None, name, &patch, WrittenPart::None, &options).await?;
        Ok(())
    }

    /// Lets a claim get its volume on this node, although no pod uses it.
    pub(crate) async fn provision_on(
        self,
        name: &ClaimName,
        node: &str,
    ) -> Result<ClaimedVolume, RpcError> {
        let annotations = json!({ANNOTATION_SELECTED_NODE: node});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let (claims, namespace) = (PERSISTENT_VOLUME_CLAIMS, Some(name.namespace.as_str()));
        let (part, options) = (WrittenPart::None, WriteOptions::default());
        self.coordinator
            .objects
            .patch(claims, namespace, &name.name, &patch, part, &options)
            .await?;

        let deadline = Instant::now() + BINDING_TIMEOUT;
        loop {
            let claim: PersistentVolumeClaim =
                self.coordinator.objects.get_as(namespace, &name.name).await?;
            if volume_name(&claim).is_some() {
                return self.coordinator.find(name).await;
            }
            if Instant::now() > deadline {
                let size = format_size(requested_size(&claim).unsigned_abs());
                return Err(RpcError::conflict(format!(
                    "timed out waiting for node {node} to create a {size} volume for {name}; see \
                     `pontoon problems`"
                )));
            }
            tokio::time::sleep(BINDING_INTERVAL).await;
        }
    }
}

/// As much as the duplicates take stays free for the originals. The room of deleted volumes does
/// not count: no undo is given up for a duplicate.
fn check_room(original: &Original, bytes: u64) -> Result<(), RpcError> {
    let needed = bytes.saturating_mul(2);
    if needed < original.free_bytes {
        return Ok(());
    }
    let [needed, free] = [needed, original.free_bytes].map(format_size);
    Err(RpcError::conflict(format!(
        "node {} needs {needed} of free disk space (twice the size of the data), but has {free}",
        original.node()
    )))
}
