//! `pontoon volume move`. It runs a [`DataReplacement`], but is stored in a form that leaders of
//! the previous release can run too.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_admin_types::data::volumes::VolumePlacement;
use pontoon_cluster::records::no_such_node;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_operations::{OperationRun, ReportStep, StoredOperation, perform};
use pontoon_store::Read;
use serde::{Deserialize, Serialize};

use crate::coordinator::VolumeCoordinator;
use crate::locks::LockOwner;
use crate::replace::{DataReplacement, DataSource};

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

    fn replacement(&self) -> DataReplacement {
        let source = DataSource::Present { rate: self.rate };
        let node = Some(self.to.clone());
        DataReplacement { node, ..DataReplacement::new(self.claim.clone(), source) }
    }
}

impl StoredOperation for VolumeMove {
    const KIND: &'static str = "volume-move";
    type Host = VolumeCoordinator;
    type Output = VolumePlacement;

    fn title(&self, volumes: &VolumeCoordinator) -> String {
        self.replacement().title(volumes)
    }

    fn run<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<VolumePlacement, RpcError>> {
        Box::pin(async move {
            let replacement = self.replacement();
            let owner = LockOwner::operation::<Self>(&run.id);
            let RestoredVolume { node, stopped_seconds, .. } =
                replacement.run_for(volumes, owner, run).await?;
            let from = Some(self.from.clone());
            Ok(VolumePlacement { node, from, mirror: None, stopped_seconds })
        })
    }
}
