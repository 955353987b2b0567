//! The one way in which a volume gets other data: its PersistentVolume gets the path of a complete
//! directory, and the old directory becomes a snapshot.

use std::slice::from_ref;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::deleted::DeletedRequest;
use pontoon_data_wire::requests::{IncomingTree, PlaceRequest};
use pontoon_data_wire::{ClaimName, CopyPurpose, VolumeCopy};
use pontoon_model::names::ANNOTATION_RESTORED_AT;
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_mounts::deleted::TakenData;
use pontoon_tree::SourceUser;
use serde_json::json;
use tokio::time::Instant;

use super::Cutover;
use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::hold::VolumeLocation;
use crate::snapshots::{CopyOptions, Snapshots};
use crate::transfer::TreeTransfer;

/// The pods are stopped, so the pause only notices one that starts nevertheless.
const PAUSE: Duration = Duration::from_secs(20);

/// Data that waits on a node to become that of a volume.
pub(crate) enum NewData<'a> {
    /// The complete incoming trees of the operation with this ID.
    Filled(String),
    /// The files of the deleted volume with this ID, which only need a rename.
    Deleted(String),
    /// A copy of the volume's own data, which still lacks the last writes.
    Moving(&'a TreeTransfer<'a>),
}

impl NewData<'_> {
    /// Moves the data into a new directory of a PersistentVolume, and returns its path.
    pub(crate) async fn place(
        &self,
        coordinator: &VolumeCoordinator,
        claim: &ClaimName,
        volume: &str,
        node: &str,
    ) -> Result<String, RpcError> {
        let volume = volume.to_owned();
        let (operation, replicated) = match self {
            Self::Filled(operation) => (operation.clone(), false),
            Self::Moving(transfer) => {
                (transfer.operation.to_owned(), transfer.incoming == IncomingTree::Replicated)
            }
            Self::Deleted(id) => {
                let taken =
                    TakenData { volume, directory: new_operation(), since: Timestamp::now() };
                let request = DeletedRequest::Take(id.clone(), taken);
                return coordinator.call(node, "deleted", &request).await;
            }
        };
        let request = PlaceRequest { claim: claim.clone(), operation, volume, replicated };
        coordinator.call(node, "place", &request).await
    }
}

/// What becomes of the data that a volume had.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FormerData {
    Kept,
    /// Only for a directory that Pontoon has just created itself, such as that of a new claim.
    Erased,
}

/// The result of a switch.
#[derive(Default)]
pub(crate) struct Switched {
    /// The snapshots with the former data. A node that is off makes them when it is back.
    pub formers: Vec<VolumeCopy>,
    pub warning: Option<String>,
    pub stopped_seconds: u64,
}

impl<'c> Cutover<'c> {
    /// Stops the pods of these volumes, gives all of them their new data on `node` or none of them,
    /// and lets the pods start again.
    pub(crate) fn switch<'a>(
        self,
        volumes: &'a [ClaimedVolume],
        node: &'a str,
        data: &'a NewData<'a>,
        former: FormerData,
        report: &'a ReportStep,
    ) -> BoxFuture<'a, Result<Switched, RpcError>>
    where
        'c: 'a,
    {
        Box::pin(async move {
            let stopped = Instant::now();
            let holds = self.stop_application(volumes, report).await?;
            let mut switched = Switched::default();
            let is_restored = former == FormerData::Kept && !matches!(data, NewData::Moving(_));
            if is_restored {
                switched = self.copy_replicated(volumes, report).await;
                report(format!("replacing the data on node {node}"));
            }
            let placed = self.place(volumes, node, data, is_restored).await;
            self.end_holds(&holds, placed).await?;
            switched.stopped_seconds = stopped.elapsed().as_secs();

            let snapshots = Snapshots::new(self.coordinator);
            for copy in snapshots.retire_now(volumes, matches!(data, NewData::Moving(_))).await {
                if former == FormerData::Kept {
                    switched.formers.push(copy);
                } else if let Err(error) =
                    snapshots.remove_copy(&ClaimName::of(&copy), &copy.source, &copy.name).await
                {
                    tracing::warn!(error = error.message, "an unused directory stays for 7 days");
                }
            }
            Ok(switched)
        })
    }

    /// Puts the new data of held volumes in place. It becomes theirs when the holds end with these
    /// locations.
    pub(crate) async fn place(
        self,
        volumes: &[ClaimedVolume],
        node: &str,
        data: &NewData<'_>,
        is_restored: bool,
    ) -> Result<Vec<VolumeLocation>, RpcError> {
        let mut locations = Vec::new();
        for volume in volumes {
            if let NewData::Moving(transfer) = data {
                self.copy_last_writes(volume, transfer).await?;
            }
            let path =
                data.place(self.coordinator, &volume.claim, &volume.data.volume, node).await?;
            locations.push(VolumeLocation { node: node.to_owned(), path, is_restored });
        }
        if is_restored {
            self.mark_restored(volumes).await;
        }
        Ok(locations)
    }

    async fn copy_last_writes(
        self,
        volume: &ClaimedVolume,
        transfer: &TreeTransfer<'_>,
    ) -> Result<(), RpcError> {
        if self.coordinator.find(&volume.claim).await? != *volume {
            return Err(RpcError::conflict(
                "the volume has failed over to another node while this command was running; try \
                 again",
            ));
        }

        transfer.run(SourceUser::Stopped).await?;
        // If a pod has started in spite of the hold, its writes are still missing.
        while self.evict_pods(volume).await? {
            transfer.run(SourceUser::Stopped).await?;
        }
        Ok(())
    }

    /// The data of a replicated volume can't be renamed out of its disk image, so it is copied. A
    /// failure doesn't stop a restore, because the images are kept too.
    async fn copy_replicated(self, volumes: &[ClaimedVolume], report: &ReportStep) -> Switched {
        let options = CopyOptions {
            purpose: CopyPurpose::Former,
            pause: PAUSE,
            rate: None,
            is_automatic: false,
        };
        let snapshots = Snapshots::new(self.coordinator);
        let mut switched = Switched::default();
        for volume in volumes.iter().filter(|volume| volume.data.is_replicated()) {
            let copied = match self.coordinator.is_unusable(volume, true) {
                true => Err(RpcError::conflict("no current copy is available")),
                false => snapshots.copy(from_ref(volume), &volume.node, options, report).await,
            };
            match copied {
                Ok(copy) => switched.formers.push(copy),
                Err(RpcError { message, .. }) => {
                    let name = self.coordinator.shown(&volume.claim);
                    switched.warning = Some(format!(
                        "could not take a snapshot of {name} before the restore: {message}. The \
                         previous data now exists only in the disk images in `.retired`"
                    ));
                }
            }
        }
        switched
    }

    /// Tells stacks that these volumes may now have older database passwords. The data matters
    /// more, so a failure doesn't end the restore.
    async fn mark_restored(self, volumes: &[ClaimedVolume]) {
        let annotations = json!({ANNOTATION_RESTORED_AT: Timestamp::now()});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let objects = &self.coordinator.objects;
        let options = WriteOptions::default();
        for ClaimedVolume { claim, .. } in volumes {
            let namespace = Some(claim.namespace.as_str());
            let claims = PERSISTENT_VOLUME_CLAIMS;
            let patching =
                objects.patch(claims, namespace, &claim.name, &patch, WrittenPart::None, &options);
            if let Err(status) = Box::pin(patching).await
                && !status.is_not_found()
            {
                tracing::warn!(%claim, error = status.message, "cannot mark a claim as restored");
            }
        }
    }
}
