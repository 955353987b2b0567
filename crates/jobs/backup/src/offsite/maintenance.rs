//! Removes the backups that are no longer kept.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::backups::FailureKind;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_store::Read;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::backup_layout::TaggedSnapshot;
use serde::Serialize;

use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;
use super::requests::{JobError, client};
use super::retention::{Owner, expired, missing};

/// The ConfigMap with [`Owner::missing`]. Without it, the days count anew.
const MISSING_NAME: &str = "pontoon-backup-deleted";
/// The entry of a ConfigMap that has [`Times`].
const TIMES_KEY: &str = "since.json";

/// Since when something holds for each of some keys.
type Times = BTreeMap<String, Timestamp>;

/// The result of a prune.
#[derive(Serialize)]
pub(super) struct Pruned {
    /// The number of snapshots that were removed.
    pub forgotten: usize,
    /// By how many bytes the repository shrank, and to how many.
    pub freed: u64,
    pub size: u64,
    pub target: String,
}

impl BackupCoordinator {
    pub(super) async fn prune_now(&self, occasion: &Occasion) -> Result<Pruned, JobError> {
        let repository = read_repository(&self.volumes.objects).await?;
        let client = client(&repository, occasion.is_awaited, &occasion.report);

        // The snapshots first: a claim that is created in between must not count as deleted.
        let (damage, listed_at) = (self.known_damage().await?, Timestamp::now());
        let snapshots = TaggedSnapshot::among(client.snapshots().await?);
        if self.vanished(&snapshots, listed_at).await?.iter().any(|lost| !damage.has(&lost.id)) {
            let message = "snapshots have vanished from the target; run `pontoon backup check`";
            return Err(JobError::new(FailureKind::Damaged, message));
        }

        let (mut owner, now) = (self.owner().await?, pontoon_clock::expiry_time());
        let found = missing(&snapshots, &owner, now);
        if found != owner.missing {
            self.write_times(MISSING_NAME, &found).await?;
            owner.missing = found;
        }

        let forgotten = damage.spare_intact(&snapshots, |all| expired(all, &owner, now));
        self.note_witnesses(&snapshots, &forgotten).await?;
        if !forgotten.is_empty() {
            client.forget(&forgotten).await?;
        }

        // Also without forgotten snapshots, because interrupted backups leave data behind.
        let target = repository.target.to_string();
        let mut total = Pruned { forgotten: forgotten.len(), freed: 0, size: 0, target };
        let mut failure = None;
        for repository in client.repositories().await? {
            match repository.accept_damage(damage.ids()).prune().await {
                Ok(pruned) => {
                    total.freed += pruned.freed;
                    total.size += pruned.size;
                }
                Err(error) if error.is_outage() => return Err(error.into()),
                Err(error) => failure = failure.or(Some(error)),
            }
        }

        client.remove_empty_nested().await?;
        failure.map_or(Ok(total), |error| Err(error.into()))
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
            missing: self.read_times(MISSING_NAME).await?,
        })
    }

    pub(super) async fn read_times(&self, name: &str) -> Result<Times, RpcError> {
        let objects = &self.volumes.objects;
        let data = match objects.get_as::<ConfigMap>(Some(NAMESPACE_SYSTEM), name).await {
            Err(status) if status.is_not_found() => None,
            found => found?.data,
        };
        let text = data.and_then(|mut data| data.remove(TIMES_KEY)).unwrap_or_default();
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    pub(super) async fn write_times(&self, name: &str, times: &Times) -> Result<(), RpcError> {
        let metadata = ObjectMeta {
            namespace: Some(NAMESPACE_SYSTEM.to_owned()),
            name: Some(name.to_owned()),
            ..ObjectMeta::default()
        };
        let text = serde_json::to_string(times).expect("plain data becomes JSON");
        let data = Some([(TIMES_KEY.to_owned(), text)].into());
        let config_map = ConfigMap { metadata, data, ..ConfigMap::default() };

        let objects = &self.volumes.objects;
        match objects.update_as(&config_map).await {
            Err(status) if status.is_not_found() => objects.create_as(&config_map).await?,
            updated => updated?,
        };
        Ok(())
    }
}
