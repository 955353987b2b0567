//! Removes the snapshots and clones of backups that were interrupted, and the disks of clones
//! whose class would retain them.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_apiserver::{DeleteOptions, Objects, Patch, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, Key};
use pontoon_model::names::LABEL_BACKUP_CLONE;
use pontoon_model::resource::{LEASES, PERSISTENT_VOLUMES};
use pontoon_supervisor::PeriodicJob;
use pontoon_volumes::VolumeCoordinator;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::objects::PREFIX;

/// A Lease that has not changed between two sweeps has lost its job.
const INTERVAL: Duration = Duration::from_mins(1);

/// Runs while this manager leads, also when backups are off. Never returns.
pub async fn run(volumes: &VolumeCoordinator) {
    let mut before = BTreeMap::new();
    let mut next_comparison = Instant::now();
    let mut job = PeriodicJob::register("backup-clones");
    loop {
        // A pass that was requested early must not mistake a live Lease for an abandoned one.
        if Instant::now() >= next_comparison {
            let leases = leases(&volumes.view.read());
            for (key, version) in &leases {
                if before.get(key) == Some(version) {
                    delete(&volumes.objects, key, *version).await;
                }
            }
            before = leases;
            next_comparison = Instant::now() + INTERVAL;
        }

        let retained = retained_clones(&volumes.view.read());
        for key in retained {
            let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}});
            merge(volumes, &key, patch).await;
        }
        job.sleep(INTERVAL).await;
    }
}

/// Patches an object, for callers that can do without.
pub(super) async fn merge(volumes: &VolumeCoordinator, key: &Key, patch: Value) {
    let (patch, options) = (Patch::Merge(patch), WriteOptions::default());
    let (objects, namespace) = (&volumes.objects, key.namespace.as_deref());
    let patching =
        objects.patch(key.resource, namespace, &key.name, &patch, WrittenPart::None, &options);
    match patching.await {
        Ok(written) => volumes.view.apply_written(written),
        Err(status) => {
            tracing::warn!(%key, error = status.message, "cannot update an object of a backup");
        }
    }
}

async fn delete(objects: &Objects, key: &Key, version: u64) {
    let options = DeleteOptions { resource_version: Some(version), ..DeleteOptions::default() };
    if let Err(status) = objects.delete(LEASES, key.namespace.as_deref(), &key.name, &options).await
    {
        tracing::warn!(%key, error = status.message, "cannot remove the snapshots of a backup");
    }
}

/// The Leases of backups, with their versions.
fn leases(cache: &Cache) -> BTreeMap<Key, u64> {
    let all = cache.entries(LEASES, None);
    let own = all.filter(|(_, lease)| lease.meta().labels.contains_key(LABEL_BACKUP_CLONE));
    own.map(|(key, lease)| (key.clone(), lease.meta().resource_version)).collect()
}

fn retained_clones(cache: &Cache) -> Vec<Key> {
    let clones = cache.list::<PersistentVolume>(None).filter(|volume| is_retained_clone(volume));
    let names = clones.filter_map(|volume| volume.metadata.name.as_deref());
    names.map(|name| Key::new(PERSISTENT_VOLUMES, None, name)).collect()
}

/// The volume must have been made for the claim, which a provisioner shows by its name. Anybody can
/// give a claim the prefix, and bind it to a volume that exists.
fn is_retained_clone(volume: &PersistentVolume) -> bool {
    let (Some(name), Some(spec)) = (&volume.metadata.name, &volume.spec) else { return false };
    let Some(claim) = &spec.claim_ref else { return false };

    spec.csi.is_some()
        && spec.persistent_volume_reclaim_policy.as_deref() == Some("Retain")
        && claim.name.as_ref().is_some_and(|claim| claim.starts_with(PREFIX))
        && claim.uid.as_ref().is_some_and(|uid| name.ends_with(&format!("-{uid}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_was_made_for_a_clone_loses_its_protection() {
        let clone = format!("{PREFIX}abcde-0");
        for (name, claim, expected) in
            [("pvc-123", &*clone, true), ("archive", &*clone, false), ("pvc-123", "db", false)]
        {
            let spec = json!({
                "csi": {"driver": "disks", "volumeHandle": "1"},
                "persistentVolumeReclaimPolicy": "Retain",
                "claimRef": {"name": claim, "uid": "123"},
            });
            let volume = json!({"metadata": {"name": name}, "spec": spec});
            assert_eq!(is_retained_clone(&serde_json::from_value(volume).unwrap()), expected);
        }
    }
}
