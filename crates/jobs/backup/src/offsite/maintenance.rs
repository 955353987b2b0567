//! Removes the backups that are no longer kept.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_admin_types::data::backups::Pruned;
use pontoon_apiserver::ListOptions;
use pontoon_backup_types::FailureKind;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::{JobError, client};
use pontoon_data_wire::backup_layout::TaggedSnapshot;
use pontoon_data_wire::wal_archive::ArchiveSnapshot;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_restic::{Client, Reason};
use pontoon_store::Read;
use pontoon_volumes::backup_access::{TIMES_KEY, read_repository};

use super::coordinator::BackupCoordinator;
use super::damage::KnownDamage;
use super::inventory::{Inventory, UnusedPacks};
use super::jobs::Occasion;
use super::retention::archives::{ArchiveRetention, own_archives};
use super::retention::{Owner, expired, missing, own_snapshots};
use super::vanished::{Listing, describe_missing};

/// The ConfigMap with [`Owner::missing`]. Without it, the days count anew.
const MISSING_NAME: &str = "pontoon-backup-deleted";

/// Since when something holds for each of some keys.
type Times = BTreeMap<String, Timestamp>;

impl BackupCoordinator {
    pub(super) async fn prune_now(&self, occasion: &Occasion) -> Result<Pruned, JobError> {
        let repository = read_repository(&self.volumes.objects).await?;
        let client = client(&repository, occasion.is_awaited, &occasion.report);

        let inventory = self.inventory(&repository).await?;
        inventory.remove_former().await?;
        let damage = self.known_damage().await?;
        let forgotten = self.forget_expired(&client, &inventory, &damage).await?;

        // Also without forgotten snapshots, because interrupted backups leave data behind.
        let target = repository.target.to_string();
        let mut total = Pruned { forgotten, freed: 0, size: 0, target };
        let mut failure = None;
        let mut existing = Vec::new();
        for repository in client.repositories().await? {
            existing.extend(repository.nested_name().map(str::to_owned));
            let repository = repository.accept_damage(damage.ids());
            match prune_repository(repository, &inventory, occasion).await? {
                Ok(pruned) => {
                    total.freed += pruned.freed;
                    total.size += pruned.size;
                }
                Err(error) if error.is_outage() => return Err(error.into()),
                Err(error) => failure = failure.or(Some(error)),
            }
        }

        let required = Vec::from_iter(inventory.snapshots().await?);
        client.require_snapshots(required).remove_empty_nested().await?;
        self.clean_caches(&existing).await;
        failure.map_or(Ok(total), |error| Err(error.into()))
    }

    /// The snapshots that a prune would remove now. Changes nothing.
    pub(super) async fn list_expired(&self, occasion: &Occasion) -> Result<Vec<String>, JobError> {
        let repository = read_repository(&self.volumes.objects).await?;
        let client = client(&repository, occasion.is_awaited, &occasion.report);
        let inventory = self.inventory(&repository).await?;
        let damage = self.known_damage().await?;

        let Listing { snapshots, archives, mut vanished, .. } =
            Listing::take(&client, &inventory).await?;
        let confirmed = self.confirmed_losses().await?;
        vanished.retain(|id| !confirmed.contains(id));
        check_complete(&vanished)?;

        let mut owner = self.owner().await?;
        let now = pontoon_clock::expiry_time();
        owner.missing = missing(&snapshots, &owner, now);
        let archives = own_archives(&archives, &snapshots, &owner, now);
        Ok(expired_ids(&snapshots, &archives, &owner, &damage, now))
    }

    /// Applies the retention, and leaves exactly the retained snapshots in the inventory. Returns
    /// how many it has removed.
    async fn forget_expired(
        &self,
        root: &Client,
        inventory: &Inventory,
        damage: &KnownDamage,
    ) -> Result<usize, JobError> {
        // The snapshots first: a claim that is created in between must not count as deleted.
        let Listing { snapshots, archives, known, vanished } =
            Listing::take(root, inventory).await?;
        let confirmed = self.confirmed_losses().await?;
        let (lost, unconfirmed): (Vec<_>, Vec<_>) =
            vanished.into_iter().partition(|id| confirmed.contains(id));
        inventory.remove_snapshots(&lost).await?;
        check_complete(&unconfirmed)?;

        let mut owner = self.owner().await?;
        let now = pontoon_clock::expiry_time();
        let found = missing(&snapshots, &owner, now);
        if found != owner.missing {
            self.write_times(MISSING_NAME, &found).await?;
            owner.missing = found;
        }

        let archives = own_archives(&archives, &snapshots, &owner, now);
        let forgotten = expired_ids(&snapshots, &archives, &owner, damage, now);

        let settled = BTreeSet::from_iter(known.iter().chain(&forgotten));
        let own = own_snapshots(&snapshots, &owner, now).into_iter().map(|own| &own.snapshot.id);
        // The archiver replaces WAL snapshots all the time, which would look like a loss.
        let bases = archives.iter().filter(|saved| saved.base().is_some());
        let own = own.chain(bases.map(|saved| &saved.snapshot.id));
        let unrecorded = Vec::from_iter(own.filter(|id| !settled.contains(id)).cloned());
        inventory.add_snapshots(&unrecorded).await?;
        inventory.remove_snapshots(&forgotten).await?;
        if !forgotten.is_empty() {
            root.forget(&forgotten).await?;
        }
        Ok(forgotten.len())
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

/// Nothing is pruned while snapshots are missing whose loss no check has confirmed.
fn check_complete(unconfirmed: &[String]) -> Result<(), JobError> {
    if unconfirmed.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{}, so nothing was pruned; put the missing files back on the backup target, or run \
         `pontoon backup check`",
        describe_missing(unconfirmed)
    );
    Err(JobError::new(FailureKind::Damaged, message))
}

fn expired_ids(
    snapshots: &[TaggedSnapshot],
    archives: &[&ArchiveSnapshot],
    owner: &Owner,
    damage: &KnownDamage,
    now: Timestamp,
) -> Vec<String> {
    let mut ids = damage.spare_intact(snapshots, |all| expired(all, owner, now));
    ids.extend(
        ArchiveRetention::new(snapshots, owner, now, &|id| damage.has(id)).expired(archives),
    );
    ids
}

/// Prunes one repository. The outer error is the store's, and the inner one the repository's.
async fn prune_repository(
    mut client: Client,
    inventory: &Inventory,
    occasion: &Occasion,
) -> Result<Result<pontoon_restic::Pruned, pontoon_restic::Error>, RpcError> {
    let name = client.nested_name().unwrap_or_default().to_owned();
    let now = Timestamp::now();
    let earlier = inventory.unused_packs(&name).await?;
    let is_due = occasion.is_awaited || earlier.are_due(now);
    // Nobody watches a scheduled prune, so it removes only what an earlier one has found unused.
    if !occasion.is_awaited {
        client = client.remove_only(if is_due { earlier.marks } else { BTreeSet::new() });
    }

    let required = inventory.snapshots_in(&name).await?;
    let mut result = client.clone().require_snapshots(required.clone()).prune().await;
    if result.as_ref().is_err_and(|error| error.reason == Reason::Damaged) {
        // Another prune may have forgotten a snapshot while this one waited for its lock.
        let current = inventory.snapshots_in(&name).await?;
        if current != required {
            result = client.require_snapshots(current).prune().await;
        }
    }

    if let Some(pruned) = result.as_ref().ok().filter(|_| is_due) {
        let unused = UnusedPacks { found: now, marks: pruned.marked.clone() };
        inventory.set_unused_packs(&name, &unused).await?;
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use pontoon_restic::{Backup, Repository, Source};
    use pontoon_store::StoreConfig;

    use super::*;

    #[tokio::test]
    async fn a_scheduled_prune_needs_its_snapshots_and_deletes_on_the_second_day() {
        let directory = tempfile::tempdir().unwrap();
        let [state, target, data] = ["state", "target", "data"].map(|it| directory.path().join(it));
        [&state, &target, &data].into_iter().for_each(|path| fs::create_dir(path).unwrap());
        fs::write(data.join("table"), "rows").unwrap();
        let store = pontoon_cluster::testing::store(StoreConfig::new(&state, 1)).await;
        let inventory = Inventory::new(store, "writer", "target");
        let repository = Repository::new(target.to_str().unwrap().parse().unwrap(), "password");
        let client = Client::new(repository).in_process();
        client.init().await.unwrap();

        let backup = Backup::new("host", vec![Source::new(&data, "/data")]);
        let lost = [client.backup(&backup, None).await.unwrap().snapshot.id];
        inventory.add_snapshots(&lost).await.unwrap();
        client.forget(&lost).await.unwrap();

        let occasion =
            Occasion { round: Timestamp::now(), is_awaited: false, report: Arc::new(drop) };
        let prune = async || prune_repository(client.clone(), &inventory, &occasion).await.unwrap();
        assert_eq!(prune().await.unwrap_err().reason, Reason::Damaged);

        inventory.remove_snapshots(&lost).await.unwrap();
        for _ in 0..2 {
            assert_eq!(prune().await.unwrap().freed, 0);
        }

        let mut unused = inventory.unused_packs("").await.unwrap();
        unused.found -= SignedDuration::from_hours(24);
        inventory.set_unused_packs("", &unused).await.unwrap();
        assert!(prune().await.unwrap().freed > 0);
    }
}
