//! `pontoon volume move`, as an operation that the leader runs.

use std::slice::from_ref;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_admin_types::data::volumes::VolumePlacement;
use pontoon_cluster::records::no_such_node;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::requests::IncomingTree;
use pontoon_operations::{OperationRun, ReportStep, StoredOperation, perform};
use pontoon_store::Read;
use serde::{Deserialize, Serialize};

use super::Moves;
use crate::coordinator::VolumeCoordinator;
use crate::cutover::Cutover;
use crate::hold::operations::recover;
use crate::placement::Placement;
use crate::replication::ReplicatedVolumes;
use crate::snapshots::Snapshots;

/// Moves a volume to another node.
#[derive(Debug, Serialize, Deserialize)]
pub struct VolumeMove {
    claim: ClaimName,
    from: String,
    to: String,
    /// The rate limit while the application runs, in bytes per second.
    rate: Option<u64>,
}

impl VolumeMove {
    /// Submits a move and waits for it.
    ///
    /// # Errors
    /// If the volume stays where it is, or the result is unknown.
    pub async fn perform(
        volumes: &VolumeCoordinator,
        claim: ClaimName,
        to: String,
        rate: Option<u64>,
        report: Arc<ReportStep>,
    ) -> Result<VolumePlacement, RpcError> {
        let from = volumes.find(&claim).await?.node;
        if from == to {
            return Err(RpcError::conflict(format!("the volume of {claim} is on {to} already")));
        }
        volumes.records.node(&to, Read::Local).await?.ok_or_else(|| no_such_node(&to))?;
        perform(volumes.objects.store(), volumes, Self { claim, from, to, rate }, report).await
    }

    fn result(&self, stopped_seconds: Option<u64>) -> VolumePlacement {
        let from = Some(self.from.clone());
        VolumePlacement { node: self.to.clone(), from, mirror: None, stopped_seconds }
    }
}

impl StoredOperation for VolumeMove {
    const KIND: &'static str = "volume-move";
    type Host = VolumeCoordinator;
    type Output = VolumePlacement;

    fn title(&self, volumes: &VolumeCoordinator) -> String {
        format!("move {}/{} to node {}", self.claim.namespace, volumes.shown(&self.claim), self.to)
    }

    fn run<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<VolumePlacement, RpcError>> {
        Box::pin(async move {
            let volumes = VolumeCoordinator { operation: Some(run.id.clone()), ..volumes.clone() };
            let is_done = run.is_resumed && !recover(&volumes.objects, &run.id).await?.is_empty();
            let volume = volumes.find(&self.claim).await?;
            if is_done || volume.node == self.to {
                return Ok(self.result(None));
            }

            Placement::new(&volumes).check_target(&volume, &self.to)?;
            Cutover::new(&volumes).check_application(&volume).await?;
            let report = &*run.report;
            if volume.data.is_replicated() {
                return ReplicatedVolumes::new(&volumes).hand_over(&volume, &self.to, report).await;
            }
            let seconds = Moves::new(&volumes)
                .move_data(&volume, &self.to, IncomingTree::Volume, self.rate, report)
                .await?;
            Snapshots::new(&volumes).retire_now(from_ref(&volume)).await;
            Ok(self.result(Some(seconds)))
        })
    }
}
