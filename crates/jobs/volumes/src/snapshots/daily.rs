//! Keeps a daily snapshot on another manager of each volume that has no schedule, and no backups
//! on another disk.
//! The leader takes them one at a time, and records in each PersistentVolume when the last one was
//! taken, or why there is none.

mod rules;
mod volumes;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_backup_types::{BackupSettings, JobRecord};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_controllers::volumes::why_pods_avoid;
use pontoon_data_wire::migration::Measurement;
use pontoon_data_wire::{ClaimName, CopyPurpose};
use pontoon_model::names::ANNOTATION_DAILY_SNAPSHOT_STATUS;
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_store::Read;
use pontoon_supervisor::PeriodicJob;
use serde_json::json;

use super::{CopyOptions, Snapshots};
use crate::backup_access::read_settings;
use crate::coordinator::{ClaimedVolume, VolumeCoordinator};
use crate::locks::VolumeLocks;
use rules::{Obstacle, Survey};
use volumes::DailyVolume;
pub(super) use volumes::without_second_copy;

/// The first protocol in which every manager stores [`pontoon_data_wire::VolumeCopy::is_automatic`].
const AUTOMATIC_PROTOCOL: u32 = 11;
/// A new leader also waits this long before its first pass.
const PASS_INTERVAL: Duration = Duration::from_mins(10);
/// The most bytes a second. A manager's disk also has the store, which must stay responsive.
const RATE: u64 = 20 << 20;

/// Never returns.
pub(super) async fn run(coordinator: &VolumeCoordinator) {
    let mut job = PeriodicJob::register("daily-snapshots");
    loop {
        job.mark_idle();
        let is_requested = tokio::time::timeout(PASS_INTERVAL, job.requested()).await.is_ok();
        if coordinator.objects.store().protocol() < AUTOMATIC_PROTOCOL {
            continue;
        }

        let pass =
            Pass { coordinator, is_requested, tried: BTreeSet::new(), failed: BTreeSet::new() };
        if let Err(error) = Box::pin(pass.run()).await {
            tracing::warn!(error = error.message, "cannot take the daily snapshots of volumes");
        }
    }
}

/// Takes all snapshots that are due.
struct Pass<'a> {
    coordinator: &'a VolumeCoordinator,
    /// A request through the debug API waives the grace period of new volumes.
    is_requested: bool,
    /// The first claim of each set that has had its turn.
    tried: BTreeSet<ClaimName>,
    /// The claims whose failures this pass has recorded. The view may not show them yet.
    failed: BTreeSet<ClaimName>,
}

impl Pass<'_> {
    /// Asks the nodes again after each snapshot, since that can take hours and changes their disks.
    async fn run(mut self) -> Result<(), RpcError> {
        loop {
            let settings = read_settings(&self.coordinator.objects).await?;
            let mut sets = self.sets(settings.as_ref()).await;
            if !sets.iter().flatten().any(|volume| volume.is_mature) {
                return Ok(());
            }

            let survey = self.survey().await?;
            self.remove_unneeded(&survey).await;
            // Until their first backup, the volumes only keep the snapshots that they have.
            sets.retain(|set| !set[0].awaits_backup);
            for volume in sets.iter().flatten().filter(|volume| volume.is_mature) {
                self.record(volume, survey.record_of(volume)).await;
            }

            let is_untried = |set: &&Vec<DailyVolume>| !self.tried.contains(&set[0].claim);
            let Some(set) = sets.iter().filter(is_untried).find(|set| survey.is_due(set)) else {
                return Ok(());
            };
            self.tried.insert(set[0].claim.clone());
            if let Err(obstacle) = self.take(set, &survey).await {
                tracing::info!(claim = %set[0].claim, %obstacle, "cannot take a daily snapshot");
                for volume in set.iter().filter(|volume| volume.is_mature) {
                    let record = obstacle.added_to(survey.record_of(volume), Timestamp::now());
                    self.write(&volume.name, Some(&record)).await;
                    self.failed.insert(volume.claim.clone());
                }
            }
        }
    }

    /// The volumes without a second copy, in sets. Removes the records of all others.
    async fn sets(&self, backups: Option<&BackupSettings>) -> Vec<Vec<DailyVolume>> {
        let (mut sets, mut outdated) = {
            let cache = self.coordinator.view.read();
            (volumes::sets(&cache, backups, Timestamp::now()), volumes::recorded(&cache))
        };
        for volume in sets.iter_mut().flatten() {
            volume.is_mature |= self.is_requested;
            if !volume.awaits_backup {
                outdated.remove(&volume.name);
            }
        }
        for name in outdated {
            self.write(&name, None).await;
        }
        sets
    }

    async fn survey(&self) -> Result<Survey, RpcError> {
        let nodes = self.coordinator.records.nodes(Read::Local).await?.into_iter();
        let managers = nodes.filter(|node| node.role == NodeRole::Manager);
        Ok(Survey {
            managers: managers.map(|node| node.name).collect(),
            stored: self.coordinator.stored_volumes().await,
            now: Timestamp::now(),
        })
    }

    async fn remove_unneeded(&self, survey: &Survey) {
        if !pontoon_deletions::are_allowed() {
            return;
        }
        let places = volumes::places(&self.coordinator.view.read());
        for (node, copy) in survey.unneeded(&places) {
            let claim = ClaimName::of(copy);
            let removed = Snapshots::new(self.coordinator).remove_copy(&claim, node, &copy.name);
            if let Err(error) = removed.await {
                tracing::warn!(%claim, error = error.message, "cannot remove a daily snapshot");
            }
        }
    }

    /// Takes the snapshot of a set, unless a command is working on its volumes.
    async fn take(&self, set: &[DailyVolume], survey: &Survey) -> Result<(), Obstacle> {
        let volumes = Vec::from_iter(set.iter().filter_map(DailyVolume::copied).cloned());
        if self.is_locked(&volumes).await.map_err(Obstacle::Failed)? {
            return Ok(());
        }

        let data = Vec::from_iter(volumes.iter().map(|volume| &volume.data));
        let measured = self.coordinator.call(&volumes[0].node, "measure", &data).await;
        let measured: Measurement = measured.map_err(Obstacle::Failed)?;
        let pause = rules::pause(set, &measured)?;
        let target = {
            let cache = self.coordinator.view.read();
            let ClaimName { namespace, name } = &volumes[0].claim;
            let can_run_pods = |node: &str| why_pods_avoid(&cache, node, namespace, name).is_none();
            survey.target(&volumes, measured.bytes, can_run_pods)?
        };

        tracing::info!(claim = %volumes[0].claim, node = target, "taking a daily snapshot");
        let purpose = CopyPurpose::Schedule;
        let options = CopyOptions { purpose, pause, rate: Some(RATE), is_automatic: true };
        let report = |step: String| tracing::debug!(step, "copying a volume");
        match Snapshots::new(self.coordinator).copy(&volumes, &target, options, &report).await {
            Ok(_) => Ok(()),
            Err(error) if error.reason == Some(RpcReason::PauseTooShort) => Err(Obstacle::TooBusy),
            Err(error) => Err(Obstacle::Failed(error)),
        }
    }

    async fn is_locked(&self, volumes: &[ClaimedVolume]) -> Result<bool, RpcError> {
        let claims = Vec::from_iter(volumes.iter().map(|volume| volume.claim.clone()));
        let lockable = self.coordinator.lockable(&claims).await?;
        let locks = VolumeLocks::new(&self.coordinator.objects).held().await?;
        Ok(locks.iter().any(|lock| lockable.iter().any(|volume| lock.covers(volume))))
    }

    async fn record(&self, volume: &DailyVolume, record: JobRecord) {
        if record != volume.record && !self.failed.contains(&volume.claim) {
            self.write(&volume.name, Some(&record)).await;
        }
    }

    async fn write(&self, volume: &str, record: Option<&JobRecord>) {
        let text = record.map(|record| json!(record).to_string());
        let annotations = json!({ ANNOTATION_DAILY_SNAPSHOT_STATUS: text });
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let options = WriteOptions::default();
        let objects = &self.coordinator.objects;
        let written =
            objects.patch(PERSISTENT_VOLUMES, None, volume, &patch, WrittenPart::None, &options);
        if let Err(status) = written.await {
            tracing::warn!(volume, error = status.message, "cannot record a daily snapshot");
        }
    }
}
