//! Removes the backups that are no longer kept, and checks the others.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_restic::{Checked, Subset};
use pontoon_store::Read;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::backup_layout::TaggedSnapshot;
use serde::Serialize;

use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;
use super::requests::{JobError, client};
use super::retention::{Owner, expired};

/// A regular check reads one of so many parts of the data, and another one each week.
const CHECK_PARTS: u32 = 12;
const WEEK_SECONDS: i64 = 7 * 86_400;

/// The result of a prune.
#[derive(Serialize)]
pub(super) struct Pruned {
    /// The number of snapshots that were removed.
    pub forgotten: usize,
    /// By how many bytes the repository shrank, and to how many.
    pub freed: u64,
    pub size: u64,
}

impl BackupCoordinator {
    pub(super) async fn prune_now(&self, occasion: &Occasion) -> Result<Pruned, JobError> {
        let repository = read_repository(&self.volumes.objects).await?;
        let client = client(&repository, occasion.is_awaited, &occasion.report);

        // The snapshots first: a claim that is created in between must not count as deleted.
        let snapshots = TaggedSnapshot::among(client.snapshots().await?);
        let forgotten = expired(&snapshots, &self.owner().await?, pontoon_clock::expiry_time());
        if !forgotten.is_empty() {
            client.forget(&forgotten).await?;
        }

        // Also without forgotten snapshots, because interrupted backups leave data behind.
        let pruned = client.prune().await?;
        Ok(Pruned { forgotten: forgotten.len(), freed: pruned.freed, size: pruned.size })
    }

    /// Read from the store and not from the view, which may lag.
    async fn owner(&self) -> Result<Owner, JobError> {
        let (objects, options) = (&self.volumes.objects, ListOptions::default());
        let settings = self.settings().await?;
        let nodes = self.volumes.records.nodes(Read::Linearizable).await?;
        let claims = objects.list_as::<PersistentVolumeClaim>(None, &options).await;
        let claims = claims.map_err(RpcError::from)?;

        Ok(Owner {
            host: self.cluster.clone(),
            writer: self.writer().await?,
            keep: settings.keep,
            every: SignedDuration::from_secs(settings.every_seconds),
            claims: claims.into_iter().filter_map(|claim| claim.metadata.uid).collect(),
            nodes: nodes.into_iter().map(|node| node.name).collect(),
        })
    }

    pub(super) async fn check_now(
        &self,
        reads_all: bool,
        occasion: &Occasion,
    ) -> Result<Checked, JobError> {
        let week = u32::try_from(Timestamp::now().as_second() / WEEK_SECONDS).unwrap_or(0);
        let data = if reads_all { Subset::ALL } else { Subset { part: week, of: CHECK_PARTS } };

        let repository = read_repository(&self.volumes.objects).await?;
        Ok(client(&repository, occasion.is_awaited, &occasion.report).check(Some(data)).await?)
    }
}
