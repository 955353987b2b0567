//! Removes the backups that are no longer kept, and checks the others.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_restic::{Checked, Subset};
use pontoon_store::Read;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::backup_layout::TaggedSnapshot;
use serde::Serialize;

use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;
use super::requests::{JobError, client};
use super::retention::{MissingSince, Owner, expired, missing};

/// A regular check reads one of so many parts of the data, and another one each week.
const CHECK_PARTS: u32 = 12;
const WEEK_SECONDS: i64 = 7 * 86_400;
/// The ConfigMap with [`MissingSince`], and its entry. Without them, the days count anew.
const MISSING_NAME: &str = "pontoon-backup-deleted";
const MISSING_KEY: &str = "since.json";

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
        let (mut owner, now) = (self.owner().await?, pontoon_clock::expiry_time());
        let found = missing(&snapshots, &owner, now);
        if found != owner.missing {
            self.write_missing(&found).await?;
            owner.missing = found;
        }

        let forgotten = expired(&snapshots, &owner, now);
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
            missing: self.read_missing().await?,
        })
    }

    async fn read_missing(&self) -> Result<MissingSince, RpcError> {
        let objects = &self.volumes.objects;
        let data = match objects.get_as::<ConfigMap>(Some(NAMESPACE_SYSTEM), MISSING_NAME).await {
            Err(status) if status.is_not_found() => None,
            found => found?.data,
        };
        let text = data.and_then(|mut data| data.remove(MISSING_KEY)).unwrap_or_default();
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    async fn write_missing(&self, missing: &MissingSince) -> Result<(), RpcError> {
        let metadata = ObjectMeta {
            namespace: Some(NAMESPACE_SYSTEM.to_owned()),
            name: Some(MISSING_NAME.to_owned()),
            ..ObjectMeta::default()
        };
        let text = serde_json::to_string(missing).expect("plain data becomes JSON");
        let data = Some([(MISSING_KEY.to_owned(), text)].into());
        let config_map = ConfigMap { metadata, data, ..ConfigMap::default() };

        let objects = &self.volumes.objects;
        match objects.update_as(&config_map).await {
            Err(status) if status.is_not_found() => objects.create_as(&config_map).await?,
            updated => updated?,
        };
        Ok(())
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
