//! `pontoon volume snapshot` and `pontoon volume rm --snapshot`. No schedule counts or replaces a
//! manual snapshot, so it stays until the user deletes it or its volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_admin_types::data::volumes::{Preview, RemovedSnapshots, VolumeSnapshot};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::requests::StoredVolumes;
use pontoon_data_wire::{ClaimName, CopyPurpose, VolumeCopy};
use pontoon_model::docker_volumes::first_claim_name;
use pontoon_model::names::ANNOTATION_COPIES;
use pontoon_operations::{OperationRun, ReportStep, StoredOperation, perform};
use serde::{Deserialize, Serialize};

use super::rules::CopySchedule;
use super::{CopyOptions, Snapshots, describe_copy};
use crate::coordinator::{ClaimedVolume, VolumeCoordinator};
use crate::locks::{LockOwner, VolumeLocks};
use crate::lost_nodes::LostNodes;
use crate::sets;

/// The first protocol in which every node can describe a manual snapshot.
const MANUAL_PROTOCOL: u32 = 11;
/// The most manual snapshots of one volume.
const MANUAL_SNAPSHOTS_MAX: usize = 20;
/// The pause limit, unless the user or a schedule allows more. It's a schedule's default too.
const PAUSE: SignedDuration = SignedDuration::from_secs(10);

/// Takes a snapshot of a volume, and of the other volumes of its pods.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManualSnapshot {
    claim: ClaimName,
    /// The node that stores the snapshot. By default, it's the volume's own.
    node: Option<String>,
    pause_seconds: Option<u64>,
    requested: Timestamp,
}

impl ManualSnapshot {
    /// Submits the snapshot and waits for it.
    ///
    /// # Errors
    /// If no snapshot was taken, or the result is unknown.
    pub async fn perform(
        volumes: &VolumeCoordinator,
        claim: ClaimName,
        node: Option<String>,
        pause: Option<Duration>,
        report: Arc<ReportStep>,
    ) -> Result<VolumeSnapshot, RpcError> {
        let store = volumes.objects.store();
        if store.protocol() < MANUAL_PROTOCOL {
            return Err(RpcError::conflict(
                "snapshots on demand aren't available until all nodes are upgraded and the \
                 rollback window has ended; until then, use `pontoon volume export`",
            ));
        }
        volumes.find(&claim).await?;

        let pause_seconds = pause.map(|pause| pause.as_secs());
        let snapshot = Self { claim, node, pause_seconds, requested: Timestamp::now() };
        perform(store, volumes, snapshot, report).await
    }

    async fn take(
        &self,
        coordinator: &VolumeCoordinator,
        run: &OperationRun,
    ) -> Result<VolumeSnapshot, RpcError> {
        let volumes = self.lock_set(coordinator, run).await?;
        let own = &volumes[0];
        let shown = coordinator.shown(&self.claim);
        LostNodes::new(coordinator).check_alive(&own.node, &shown)?;

        let node = self.node.as_ref().unwrap_or(&own.node);
        let stored = coordinator.stored_volumes().await;
        let Some(on_node) = stored.get(node) else {
            return Err(RpcError::conflict(format!(
                "node {node} doesn't exist or is not responding; see `pontoon node ls`"
            )));
        };
        let is_finished = |copy: &&VolumeCopy| {
            is_manual_of(copy, own)
                && copy.created >= self.requested
                && sets::is_whole(copy, &on_node.copies)
        };
        if let Some(copy) = on_node.copies.iter().find(is_finished).filter(|_| run.is_resumed) {
            return Ok(describe_copy(copy.clone(), node.clone()));
        }
        for volume in &volumes {
            check_limit(&stored, volume, &coordinator.shown(&volume.claim))?;
        }

        tracing::info!(claim = %self.claim, node, "taking a manual snapshot");
        let pause =
            self.pause_seconds.map_or_else(|| pause_of(coordinator, &volumes), Duration::from_secs);
        let options =
            CopyOptions { purpose: CopyPurpose::Manual, pause, rate: None, is_automatic: false };
        let copy = Snapshots::new(coordinator).copy(&volumes, node, options, &*run.report).await?;

        let warning = (!copy.consistent)
            .then(|| "your app wasn't paused, so the snapshot may be inconsistent".to_owned());
        Ok(VolumeSnapshot { warning, ..describe_copy(copy, node.clone()) })
    }

    /// Locks and finds the volume, followed by all volumes on its node that pods link to it.
    async fn lock_set(
        &self,
        coordinator: &VolumeCoordinator,
        run: &OperationRun,
    ) -> Result<Vec<ClaimedVolume>, RpcError> {
        let node = coordinator.find(&self.claim).await?.node;
        let mut claims = vec![self.claim.clone()];
        let mut visited = 0;
        while let Some(claim) = claims.get(visited).cloned() {
            let others = sets::nodes_of_other_claims(&coordinator.view.read(), &claim);
            for (name, _) in others.into_iter().filter(|(_, other)| *other == node) {
                let other = ClaimName { name, ..claim.clone() };
                if !claims.contains(&other) {
                    claims.push(other);
                }
            }
            visited += 1;
        }

        let owner = LockOwner::operation::<Self>(&run.id);
        let locked = coordinator.lockable(&claims).await?;
        let title = self.title(coordinator);
        VolumeLocks::new(&coordinator.objects).acquire(&owner, &title, &locked).await?;

        let mut volumes = Vec::new();
        for claim in &claims {
            volumes.push(coordinator.find(claim).await?);
        }
        if volumes.iter().any(|volume| volume.node != node) {
            return Err(RpcError::conflict("a volume has just moved to another node; try again"));
        }
        Ok(volumes)
    }
}

impl StoredOperation for ManualSnapshot {
    const KIND: &'static str = "volume-snapshot";
    type Host = VolumeCoordinator;
    type Output = VolumeSnapshot;

    fn title(&self, volumes: &VolumeCoordinator) -> String {
        format!("snapshot {}/{}", self.claim.namespace, volumes.shown(&self.claim))
    }

    fn run<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<VolumeSnapshot, RpcError>> {
        Box::pin(self.take(volumes, run))
    }
}

fn is_manual_of(copy: &VolumeCopy, volume: &ClaimedVolume) -> bool {
    copy.purpose == CopyPurpose::Manual && copy.volume.as_ref() == Some(&volume.data.volume)
}

/// At the limit, the user decides which snapshot goes.
fn check_limit(
    stored: &BTreeMap<String, StoredVolumes>,
    volume: &ClaimedVolume,
    shown: &str,
) -> Result<(), RpcError> {
    let copies = stored.values().flat_map(|stored| &stored.copies);
    let manual = copies.filter(|copy| is_manual_of(copy, volume));
    // Their names begin with the time.
    let names = BTreeSet::from_iter(manual.map(|copy| &copy.name));
    match names.first().filter(|_| names.len() >= MANUAL_SNAPSHOTS_MAX) {
        None => Ok(()),
        Some(oldest) => Err(RpcError::conflict(format!(
            "{shown} has reached the limit of {MANUAL_SNAPSHOTS_MAX} manual snapshots; to delete \
             the oldest, run `pontoon volume rm {} --snapshot {oldest}`",
            volume.claim
        ))),
    }
}

/// A volume whose schedule needs a long pause needs that for a manual snapshot too.
fn pause_of(coordinator: &VolumeCoordinator, volumes: &[ClaimedVolume]) -> Duration {
    let cache = coordinator.view.read();
    let scheduled = volumes.iter().filter_map(|ClaimedVolume { claim, .. }| {
        let claim = cache.get::<PersistentVolumeClaim>(Some(&claim.namespace), &claim.name)?;
        let text = claim.metadata.annotations.as_ref()?.get(ANNOTATION_COPIES)?;
        Some(text.parse::<CopySchedule>().ok()?.pause)
    });
    scheduled.fold(PAUSE, SignedDuration::max).unsigned_abs()
}

impl Snapshots<'_> {
    /// What [`Self::remove_snapshot`] would do.
    ///
    /// # Errors
    /// If that would fail before its first change.
    pub async fn preview_removal(self, claim: &ClaimName, name: &str) -> Result<Preview, RpcError> {
        let parts = self.removable_parts(claim, name).await?;
        let shown = parts.iter().map(|(_, copy)| self.coordinator.shown(&ClaimName::of(copy)));
        let volumes = Vec::from_iter(shown.collect::<BTreeSet<_>>()).join(", ");
        let action = format!("permanently deletes the snapshot {name} of {volumes}");
        Ok(Preview { action, permanent: true, warning: None })
    }

    /// Deletes a snapshot with all volumes in it, because a part of a set can't be restored safely.
    ///
    /// # Errors
    /// If no node that responds has the snapshot, or an operation may be reading it.
    pub async fn remove_snapshot(
        self,
        claim: &ClaimName,
        name: &str,
    ) -> Result<RemovedSnapshots, RpcError> {
        let mut removed = Vec::new();
        for (node, copy) in self.removable_parts(claim, name).await? {
            let claim = ClaimName::of(&copy);
            tracing::info!(%claim, snapshot = name, node, "deleting a snapshot on request");
            self.remove_copy(&claim, &node, name).await?;
            removed.push(describe_copy(copy, node));
        }
        Ok(RemovedSnapshots { removed })
    }

    async fn removable_parts(
        self,
        claim: &ClaimName,
        name: &str,
    ) -> Result<Vec<(String, VolumeCopy)>, RpcError> {
        let parts = parts_of(self.all_copies().await, claim, name);
        if parts.is_empty() {
            return Err(RpcError::not_found(format!(
                "snapshot {name:?} of {} not found on any reachable node; see `pontoon volume ls \
                 --snapshots`",
                self.coordinator.shown(claim)
            )));
        }

        let claims = Vec::from_iter(parts.iter().map(|(_, copy)| ClaimName::of(copy)));
        for locked in self.coordinator.lockable(&claims).await? {
            VolumeLocks::new(&self.coordinator.objects).check_free(&locked).await?;
        }
        Ok(parts)
    }
}

/// The claim's snapshot with this name, after those of the rest of its set. In that order, the same
/// command can finish an interrupted deletion.
fn parts_of(
    mut copies: Vec<(String, VolumeCopy)>,
    claim: &ClaimName,
    name: &str,
) -> Vec<(String, VolumeCopy)> {
    copies.retain(|(_, copy)| copy.name == name && copy.namespace == claim.namespace);
    // A deleted Docker volume has no claim that would translate its name.
    let of_deleted = first_claim_name(&claim.name);
    let is_own = |copy: &VolumeCopy| copy.claim == claim.name || copy.claim == of_deleted;

    let own = copies.iter().filter(|(_, copy)| is_own(copy));
    let set = BTreeSet::from_iter(own.flat_map(|(_, copy)| copy.set.clone()));
    copies.retain(|(_, copy)| is_own(copy) || set.contains(&copy.claim));
    copies.sort_by_key(|(_, copy)| is_own(copy));
    copies
}

#[cfg(test)]
mod tests {
    use pontoon_data_wire::requests::VolumeData;
    use serde_json::json;

    use super::*;

    fn copy(name: &str, claim: &str, set: &[&str], purpose: &str) -> VolumeCopy {
        let copy = json!({
            "name": name, "namespace": "n", "claim": claim, "volume": "pv", "set": set,
            "purpose": purpose, "source": "a", "created": "2020-01-01T00:00:00Z",
            "consistent": true, "totals": pontoon_tree::CopyTotals::default(),
        });
        serde_json::from_value(copy).unwrap()
    }

    fn claim(name: &str) -> ClaimName {
        ClaimName { namespace: "n".to_owned(), name: name.to_owned() }
    }

    #[test]
    fn only_manual_snapshots_count_toward_the_limit() {
        let data = VolumeData { volume: "pv".to_owned(), directory: "d".to_owned() };
        let volume = ClaimedVolume { claim: claim("data"), data, node: "a".to_owned() };
        let check = |count: usize, purpose: &str| {
            let copies = (0..count).map(|it| copy(&format!("{it:02}"), "data", &[], purpose));
            let stored = StoredVolumes { copies: copies.collect(), ..StoredVolumes::default() };
            check_limit(&[("a".to_owned(), stored)].into(), &volume, "data")
        };

        assert!(check(MANUAL_SNAPSHOTS_MAX - 1, "manual").is_ok());
        assert!(check(MANUAL_SNAPSHOTS_MAX, "schedule").is_ok());
        let refusal = check(MANUAL_SNAPSHOTS_MAX, "manual").unwrap_err().message;
        assert!(refusal.ends_with("`pontoon volume rm n/data --snapshot 00`"), "{refusal}");
    }

    #[test]
    fn a_snapshot_is_deleted_with_its_set_and_nothing_else() {
        let copies = [
            copy("1", "data", &["wal"], "manual"),
            copy("1", "wal", &["data"], "manual"),
            copy("1", "other", &[], "manual"),
            copy("2", "data", &["wal"], "manual"),
            copy("3", &first_claim_name("shop_db"), &[], "manual"),
        ];
        let parts = |volume: &str, name: &str| {
            let copies = copies.iter().map(|copy| ("a".to_owned(), copy.clone())).collect();
            let parts = parts_of(copies, &claim(volume), name).into_iter();
            Vec::from_iter(parts.map(|(_, copy)| copy.claim))
        };

        assert_eq!(parts("data", "1"), ["wal", "data"]);
        assert_eq!(parts("shop_db", "3").len(), 1);
        assert!(parts("wal", "2").is_empty());
    }
}
