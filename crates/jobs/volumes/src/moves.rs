//! Moves a volume's data. The application only stops for the last changes.

pub(crate) mod command;

use std::slice::from_ref;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::requests::{IncomingTree, StoredTree};

use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::{Cutover, FormerData, NewData};
use crate::transfer::TreeTransfer;

/// A volume that gets another place with the same data.
pub(crate) struct Move<'a> {
    pub coordinator: &'a VolumeCoordinator,
    pub volume: &'a ClaimedVolume,
    pub target: &'a str,
    pub incoming: IncomingTree,
    pub rate: Option<u64>,
    pub former: FormerData,
}

impl<'a> Move<'a> {
    /// A move into a local directory on `target`, which keeps the old directory.
    pub(crate) fn new(
        coordinator: &'a VolumeCoordinator,
        volume: &'a ClaimedVolume,
        target: &'a str,
    ) -> Self {
        let incoming = IncomingTree::Volume;
        Self { coordinator, volume, target, incoming, rate: None, former: FormerData::Kept }
    }

    /// Returns for how many seconds the application was stopped.
    pub(crate) async fn run(self, report: &ReportStep) -> Result<u64, RpcError> {
        let Self { coordinator, volume, target, incoming, rate, former } = self;
        let operation = new_operation();
        let transfer = TreeTransfer {
            coordinator,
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

        let data = NewData::Moving(&transfer);
        let cutover = Cutover::new(coordinator);
        Ok(cutover.switch(from_ref(volume), target, &data, former, report).await?.stopped_seconds)
    }
}
