//! Moves a volume's data. The application only stops for the last changes.

pub(crate) mod operation;

use std::slice::from_ref;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::requests::{IncomingTree, PlaceRequest, StoredTree};
use pontoon_tree::SourceUser;
use tokio::time::Instant;

use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::Cutover;
use crate::hold::VolumeLocation;
use crate::transfer::TreeTransfer;

/// Moves a volume's data to another node or directory.
#[derive(Clone, Copy)]
pub(crate) struct Moves<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Moves<'a> {
    #[must_use]
    pub(crate) fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Gives a volume a new place with the same data. Returns for how many seconds its application
    /// was stopped.
    pub(crate) async fn move_data(
        self,
        volume: &ClaimedVolume,
        target: &str,
        incoming: IncomingTree,
        rate: Option<u64>,
        report: &ReportStep,
    ) -> Result<u64, RpcError> {
        let operation = new_operation();
        let transfer = TreeTransfer {
            coordinator: self.coordinator,
            claim: &volume.claim,
            tree: StoredTree::Volume(volume.data.clone()),
            source: &volume.node,
            target,
            incoming,
            operation: &operation,
            rate,
            report,
        };
        transfer.run_live().await?;

        let stopped = Instant::now();
        let holds =
            Cutover::new(self.coordinator).stop_application(from_ref(volume), report).await?;
        let placed = self.move_quiesced(volume, &transfer).await;
        Cutover::new(self.coordinator)
            .end_holds(&holds, placed.map(|location| vec![location]))
            .await?;
        Ok(stopped.elapsed().as_secs())
    }

    /// Copies the last changes of a volume whose application is stopped, and makes the copied tree
    /// the volume's data.
    async fn move_quiesced(
        self,
        volume: &ClaimedVolume,
        transfer: &TreeTransfer<'_>,
    ) -> Result<VolumeLocation, RpcError> {
        if self.coordinator.find(&volume.claim).await? != *volume {
            return Err(RpcError::conflict(
                "the volume has failed over to another node while this command was running; try \
                 again",
            ));
        }

        transfer.run(SourceUser::Stopped).await?;
        // The scheduler may have placed a pod before it knew of the hold. The pod's writes are
        // still missing.
        while Cutover::new(self.coordinator).evict_pods(volume).await? {
            transfer.run(SourceUser::Stopped).await?;
        }
        let (claim, volume) = (volume.claim.clone(), volume.data.volume.clone());
        let replicated = transfer.incoming == IncomingTree::Replicated;
        let request =
            PlaceRequest { claim, operation: transfer.operation.to_owned(), volume, replicated };
        let path = self.coordinator.call(transfer.target, "place", &request).await?;
        Ok(VolumeLocation { node: transfer.target.to_owned(), path })
    }
}
