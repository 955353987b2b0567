//! Restores volumes from copies, a backup or an archive. The volumes of a set are restored
//! together, on a node where their pods can run.

pub mod awaited;
pub(crate) mod bind;
pub mod choice;
pub(crate) mod new_volume;
pub(crate) mod operation;

use jiff::Timestamp;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_controllers::volumes::why_pods_avoid;
use pontoon_data_wire::requests::{IncomingTree, StoredTree};
use pontoon_data_wire::{ClaimName, VolumeCopy};
use pontoon_model::names::{ANNOTATION_RESTORED_AT, TAINT_OUT_OF_SERVICE};
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_tree::SourceUser;
use serde_json::json;

use crate::backup_reader::{BackupReader, VolumeBackup};
use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::Cutover;
use crate::hold::VolumeLocation;
use crate::placement::Placement;
use crate::replication::ReplicatedVolumes;
use crate::sets;
use crate::snapshots::Snapshots;
use crate::transfer::TreeTransfer;

/// What a volume is restored from.
#[derive(Clone, Debug)]
pub enum RestoreSource {
    /// The copy of this name, or the newest one. With `only`, the other claims of its set stay.
    Copy { name: Option<String>, only: bool },
    /// A backup off the cluster. With `only`, the other claims in it stay.
    Backup { backup: Box<VolumeBackup>, only: bool },
    /// An archive that [`crate::Archives::upload`] has unpacked.
    Archive { node: String, operation: String },
}

/// Restores data into an existing volume or a new volume.
#[derive(Clone, Copy)]
pub struct Restores<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Restores<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Replaces the data of a volume and of the others in its set, on `node` if that is given. The
    /// former data becomes copies.
    pub(crate) async fn restore(
        self,
        claim: &ClaimName,
        from: RestoreSource,
        node: Option<&str>,
        report: &ReportStep,
    ) -> Result<RestoredVolume, RpcError> {
        let mut volumes = vec![self.coordinator.find(claim).await?];
        Cutover::new(self.coordinator).check_application(&volumes[0]).await?;
        let mut used_backup = None;
        let (target, operation, copy) = match from {
            RestoreSource::Archive { node, operation } => (node, operation, None),
            RestoreSource::Backup { backup, only } => {
                for other in if only { Vec::new() } else { backup.other_claims() } {
                    volumes.push(
                        self.coordinator
                            .find(&other)
                            .await
                            .map_err(|error| of_set(&error, claim))?,
                    );
                }
                let home = Placement::new(self.coordinator).home_of(&volumes[0]).await?;
                let target =
                    Placement::new(self.coordinator).choose_target(&volumes, node, &home).await?;
                let (operation, left_out) = BackupReader::new(self.coordinator)
                    .fetch_backup(&volumes, &backup, &target, report)
                    .await?;
                used_backup = Some((backup, left_out));
                (target, operation, None)
            }
            RestoreSource::Copy { name, only } => {
                let (source, copy) = Snapshots::new(self.coordinator)
                    .choose_copy(claim, name.as_deref(), only)
                    .await?;

                for other in copy.set.iter().filter(|_| !only) {
                    let other = ClaimName { name: other.clone(), ..claim.clone() };
                    volumes.push(
                        self.coordinator
                            .find(&other)
                            .await
                            .map_err(|error| of_set(&error, claim))?,
                    );
                }
                let target =
                    Placement::new(self.coordinator).choose_target(&volumes, node, &source).await?;
                let operation = self.fetch(&volumes, (&source, &copy), &target, report).await?;
                (target, operation, Some(copy))
            }
        };
        let holds = Cutover::new(self.coordinator).stop_application(&volumes, report).await?;
        let uncopied =
            ReplicatedVolumes::new(self.coordinator).copy_replicated(&volumes, report).await;
        report(format!("replacing the data on node {target}"));
        let placed = self.replace(&volumes, &target, &operation).await;
        Cutover::new(self.coordinator).end_holds(&holds, placed).await?;
        Snapshots::new(self.coordinator).retire_now(&volumes).await;
        let unreplicated =
            ReplicatedVolumes::new(self.coordinator).replicate_again(&volumes, report).await;
        let binds = used_backup.as_ref().and_then(|(backup, _)| backup.note_on_binds());
        let warnings = [unreplicated, uncopied, binds, self.warning(&volumes, &target)];
        let mut result = RestoredVolume {
            node: target,
            copy: copy.as_ref().map(|copy| copy.name.clone()).into(),
            copied: copy.as_ref().map(|copy| copy.created).into(),
            claims: Some(volumes.iter().map(|volume| volume.claim.name.clone()).collect()),
            names: Some(
                volumes.iter().map(|volume| self.coordinator.shown(&volume.claim)).collect(),
            ),
            warning: joined(warnings).into(),
            ..RestoredVolume::default()
        };
        if let Some((backup, left_out)) = used_backup {
            backup.describe_in(&mut result, left_out);
        }
        Ok(result)
    }

    async fn replace(
        self,
        volumes: &[ClaimedVolume],
        node: &str,
        operation: &str,
    ) -> Result<Vec<VolumeLocation>, RpcError> {
        let locations = Cutover::new(self.coordinator).replace(volumes, node, operation).await?;
        self.mark_restored(volumes).await;
        Ok(locations)
    }

    /// Tells stacks that these volumes may now have older database passwords. The data matters
    /// more, so a failure doesn't end the restore.
    pub(crate) async fn mark_restored(self, volumes: &[ClaimedVolume]) {
        let annotations = json!({ANNOTATION_RESTORED_AT: Timestamp::now()});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let (objects, options) = (&self.coordinator.objects, WriteOptions::default());
        for ClaimedVolume { claim, .. } in volumes {
            let (claims, namespace) = (PERSISTENT_VOLUME_CLAIMS, Some(claim.namespace.as_str()));
            let patching =
                objects.patch(claims, namespace, &claim.name, &patch, WrittenPart::None, &options);
            if let Err(status) = Box::pin(patching).await
                && !status.is_not_found()
            {
                tracing::warn!(%claim, error = status.message, "cannot mark a claim as restored");
            }
        }
    }

    /// The result for a claim that was restored with its set, after their node was declared off.
    /// `None` for other claims. Restoring it again would undo what was written since.
    pub async fn restored_with_set(self, claim: &ClaimName) -> Option<RestoredVolume> {
        let volume = self.coordinator.find(claim).await.ok()?;
        let stored = self.coordinator.stored_volumes().await;
        let is_evidence = |copy: &&VolumeCopy| {
            ClaimName::of(copy) == *claim
                && !copy.set.is_empty()
                && is_out_of_service(&self.coordinator.view.read(), &copy.source)
        };
        stored.values().flat_map(|stored| &stored.copies).find(is_evidence)?;
        stored.contains_key(&volume.node).then(|| RestoredVolume {
            node: volume.node,
            already: true,
            ..RestoredVolume::default()
        })
    }

    /// Brings the copies with the name of this one to `target`. Returns the id of the operation.
    async fn fetch(
        self,
        volumes: &[ClaimedVolume],
        (source, copy): (&str, &VolumeCopy),
        target: &str,
        report: &ReportStep,
    ) -> Result<String, RpcError> {
        let operation = new_operation();
        for ClaimedVolume { claim, .. } in volumes {
            let transfer = TreeTransfer {
                coordinator: self.coordinator,
                claim,
                tree: StoredTree::Copy(claim.clone(), copy.name.clone()),
                source,
                target,
                incoming: IncomingTree::Volume,
                operation: &operation,
                rate: None,
                report,
            };
            // The first pass checks the free space, and the second one that nothing is missing.
            transfer.run(SourceUser::Running).await?;
            transfer.run(SourceUser::Stopped).await?;
        }
        Ok(operation)
    }

    /// What the administrator still has to do after a restore on `target`.
    fn warning(self, volumes: &[ClaimedVolume], target: &str) -> Option<String> {
        let ClaimedVolume { claim, node, .. } = &volumes[0];
        let is_tainted = node != target && Cutover::new(self.coordinator).has_off_taint(node);
        let cache = self.coordinator.view.read();
        let mut left = sets::other_claims(&cache, claim);
        left.retain(|name| volumes.iter().all(|volume| volume.claim.name != *name));
        let left: Vec<String> = left.into_iter().collect();
        let warnings = [
            why_pods_avoid(&cache, target, &claim.namespace, &claim.name)
                .map(|why| format!("the pods cannot start on node {target} yet: {why}")),
            (!left.is_empty()).then(|| {
                format!("the pods also use {}, which this command did not restore, so the volumes \
                    may be out of sync", left.join(", "))
            }),
            is_tainted.then(|| {
                format!(
                    "no pods run on node {node} until you remove its taint: kubectl taint node {node} {TAINT_OUT_OF_SERVICE}-"
                )
            }),
        ];
        joined(warnings)
    }
}

pub(crate) fn joined(warnings: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    warnings.into_iter().flatten().reduce(|all, warning| format!("{all}; {warning}"))
}

fn of_set(error: &RpcError, claim: &ClaimName) -> RpcError {
    let message = &error.message;
    RpcError::conflict(format!(
        "{message}; that volume was copied together with {claim}. To restore just {claim}, add \
         --only"
    ))
}
