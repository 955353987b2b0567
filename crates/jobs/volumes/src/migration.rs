//! Copies volumes on their own nodes before a migration changes their data, and says beforehand
//! where the pause or the room does not allow that.

mod retention;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_admin_types::data::restores::SnapshotCheck;
use pontoon_backup_types::ArchiveRecord;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::migration::{Measurement, is_earlier};
use pontoon_data_wire::requests::{StoredVolumes, VolumeData};
use pontoon_data_wire::{ClaimName, CopyPurpose, VolumeCopy};
use pontoon_model::names::ANNOTATION_PRE_DEPLOY_COPY;
use pontoon_units::format_size;

pub use self::retention::{
    DisplacedSnapshot, DisplacementReason, MIGRATION_SNAPSHOTS_MAX, SnapshotRanking,
};
use crate::coordinator::nodes::NODES_ASKED;
use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator};
use crate::cutover::Cutover;
use crate::sets;
use crate::snapshots::{CopyOptions, Snapshots};

/// About how fast changed files are read during the pause.
pub(crate) const BYTES_PER_SECOND: u64 = 250 << 20;
/// A busy database's archive is always a round or two behind. Its slot keeps the rest of the WAL.
const ARCHIVE_LAG_MAX: SignedDuration = SignedDuration::from_secs(60);

/// Returns which `earlier` snapshots have to go, or why there can be no new snapshot.
fn judge(
    measured: &Measurement,
    pause_seconds: u64,
    earlier: &[VolumeCopy],
    ranking: &SnapshotRanking,
) -> Result<Vec<DisplacedSnapshot>, String> {
    let seconds = measured.busy_bytes.div_ceil(BYTES_PER_SECOND);
    if pause_seconds > 0 && seconds > pause_seconds {
        return Err(format!(
            "needs a pause of about {seconds} s, but the pause limit is {pause_seconds} s; to raise \
             it, set the volume label {ANNOTATION_PRE_DEPLOY_COPY} to a value such as pause=1m"
        ));
    }

    // The volumes of a set share each snapshot's name, which begins with its time.
    let mut sizes: BTreeMap<&str, u64> = BTreeMap::new();
    for copy in earlier {
        let size = sizes.entry(&copy.name).or_default();
        *size = size.saturating_add(copy.totals.bytes);
    }
    let sizes = Vec::from_iter(sizes);
    if let Some(displaced) =
        retention::displace(sizes, ranking, measured.bytes, measured.free_bytes)
    {
        return Ok(displaced);
    }
    let needed = format_size(measured.bytes.saturating_mul(2));
    let free = format_size(measured.free_bytes);
    Err(format!(
        "needs {needed} of disk space to take and restore a snapshot, but its node only has \
             room for {free}"
    ))
}

/// Volumes that are copied in one pause, because pods use them together.
#[derive(Clone, Debug)]
pub struct MigrationSet {
    volumes: Vec<ClaimedVolume>,
    pub node: String,
    /// Zero: the application is not paused.
    pub pause_seconds: u64,
    /// `None` if the node has not measured them in time.
    pub bytes: Option<u64>,
    /// The earlier snapshots that make way for this one.
    pub displaced: Vec<DisplacedSnapshot>,
    /// All earlier pre-migration snapshots of the volumes.
    earlier: Vec<VolumeCopy>,
}

impl MigrationSet {
    pub fn claims(&self) -> impl Iterator<Item = &ClaimName> {
        self.volumes.iter().map(|volume| &volume.claim)
    }
}

/// What can be copied before a migration.
#[derive(Clone, Debug, Default)]
pub struct MigrationForecast {
    pub sets: Vec<MigrationSet>,
    /// The other claims, each with the reason.
    pub skipped: Vec<(ClaimName, String)>,
    /// A node whose claims are skipped because it is down.
    pub down_node: Option<String>,
}

/// Plans and takes pre-migration snapshots.
#[derive(Clone, Copy)]
pub struct MigrationSnapshots<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> MigrationSnapshots<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    #[must_use]
    pub fn is_up(self, node: &str) -> bool {
        self.coordinator.live_nodes().iter().any(|live| live == node)
    }

    /// The database in this volume, if its WAL archive is current. Such an archive can bring back
    /// the data from before a migration, as a snapshot would.
    #[must_use]
    pub fn archived_database(volume: &PersistentVolume, now: Timestamp) -> Option<String> {
        let record = ArchiveRecord::of(volume)?;
        let is_growing = record.position.is_some() && record.no_window_since.is_none();
        let keeps_up = record.failure.is_none()
            && record.behind_since.is_none_or(|since| now.duration_since(since) <= ARCHIVE_LAG_MAX);
        (is_growing && keeps_up && !record.is_off && !record.is_standby).then_some(record.service)
    }

    /// Decides which of these claims get a copy. Each has the seconds for which its application may
    /// be paused. The `ranking` says which earlier snapshots make way first.
    pub async fn forecast_migration(
        self,
        pauses: &BTreeMap<ClaimName, u64>,
        ranking: &SnapshotRanking,
        timeout: Duration,
    ) -> Result<MigrationForecast, RpcError> {
        let (mut forecast, mut volumes) = (MigrationForecast::default(), BTreeMap::new());
        for claim in pauses.keys() {
            let volume = self.coordinator.find(claim).await?;
            if !self.is_up(&volume.node) {
                forecast.down_node = Some(volume.node.clone());
            }
            match Snapshots::new(self.coordinator).why_no_copy(&volume.node) {
                Some(why) => forecast.skipped.push((claim.clone(), why)),
                None => drop(volumes.insert((claim.clone(), volume.node.clone()), volume)),
            }
        }
        let sets = sets::group(volumes, |ClaimedVolume { claim, node, .. }| {
            let others = sets::other_claims(&self.coordinator.view.read(), claim).into_iter();
            others.map(|name| (ClaimName { name, ..claim.clone() }, node.clone())).collect()
        });

        let mut measured = Vec::new();
        for sets in sets.chunks(NODES_ASKED) {
            measured.extend(join_all(sets.iter().map(|set| self.measure(set, timeout))).await);
        }
        // A large volume of uploads must not take the room of a small database.
        let mut measured = Vec::from_iter(measured.into_iter().zip(sets));
        measured.sort_by_key(|((measurement, _), _)| measurement.map(|known| known.bytes));

        let mut promised: BTreeMap<String, u64> = BTreeMap::new();
        for ((measurement, earlier), volumes) in measured {
            let (node, bytes) = (volumes[0].node.clone(), measurement.map(|known| known.bytes));
            let pause_seconds =
                volumes.iter().map(|volume| pauses[&volume.claim]).max().unwrap_or(0);
            let promised = promised.entry(node.clone()).or_default();
            // Without a measurement, only the limit on the number of snapshots applies.
            let known = measurement
                .unwrap_or(Measurement { free_bytes: u64::MAX, ..Measurement::default() });
            let free_bytes = known.free_bytes.saturating_sub(*promised);
            let expendable = if pontoon_deletions::are_held() { &[] } else { earlier.as_slice() };
            let verdict =
                judge(&Measurement { free_bytes, ..known }, pause_seconds, expendable, ranking);

            match verdict {
                Ok(displaced) => {
                    *promised = promised.saturating_add(bytes.unwrap_or(0).saturating_mul(2));
                    let set =
                        MigrationSet { volumes, node, pause_seconds, bytes, displaced, earlier };
                    forecast.sets.push(set);
                }
                Err(why) => {
                    let claims = volumes.into_iter().map(|volume| (volume.claim, why.clone()));
                    forecast.skipped.extend(claims);
                }
            }
        }
        Ok(forecast)
    }

    /// Measures a set and lists its pre-migration snapshots, as far as its node responds in time.
    async fn measure(
        self,
        set: &[ClaimedVolume],
        timeout: Duration,
    ) -> (Option<Measurement>, Vec<VolumeCopy>) {
        let node = &set[0].node;
        let data = Vec::from_iter(set.iter().map(|volume| volume.data.clone()));
        let (measured, stored) = tokio::join!(
            tokio::time::timeout(timeout, self.coordinator.call(node, "measure", &data)),
            tokio::time::timeout(timeout, self.coordinator.call(node, "list", &())),
        );

        let stored: Option<StoredVolumes> = stored.ok().and_then(Result::ok);
        let mut earlier = stored.map(|stored| stored.copies).unwrap_or_default();
        earlier.retain(|copy| data.iter().any(|data| is_earlier(copy, data)));
        (measured.ok().and_then(Result::ok), earlier)
    }

    /// Takes a snapshot of a set, and deletes the snapshots that it displaces.
    pub async fn copy_for_migration(
        self,
        set: &MigrationSet,
        report: &ReportStep,
    ) -> Result<VolumeCopy, RpcError> {
        let (before, after) = set.displaced.split_at(set.displaced.len().saturating_sub(1));
        self.remove_displaced(set, before).await;

        let pause = Duration::from_secs(set.pause_seconds);
        let options =
            CopyOptions { purpose: CopyPurpose::Migration, pause, rate: None, is_automatic: false };
        let new =
            Snapshots::new(self.coordinator).copy(&set.volumes, &set.node, options, report).await?;

        self.remove_displaced(set, after).await;
        Ok(new)
    }

    async fn remove_displaced(self, set: &MigrationSet, displaced: &[DisplacedSnapshot]) {
        for copy in &set.earlier {
            let Some(snapshot) = displaced.iter().find(|it| it.name == copy.name) else { continue };
            let claim = ClaimName::of(copy);
            let reason = snapshot.reason;
            tracing::info!(%claim, snapshot = copy.name, %reason, "deleting a snapshot early");
            if let Err(error) =
                Snapshots::new(self.coordinator).remove_copy(&claim, &set.node, &copy.name).await
            {
                tracing::warn!(error = error.message, "an earlier snapshot stays until it expires");
            }
        }
    }

    /// Returns the size of a copy with its set, and the room on its node. Fails if a restore of it
    /// could not begin.
    pub async fn check_copy(
        self,
        claim: &ClaimName,
        name: &str,
    ) -> Result<SnapshotCheck, RpcError> {
        Cutover::new(self.coordinator)
            .check_application(&self.coordinator.find(claim).await?)
            .await?;
        let (node, copy) =
            Snapshots::new(self.coordinator).choose_copy(claim, Some(name), false).await?;

        let StoredVolumes { copies, .. } = self.coordinator.call(&node, "list", &()).await?;
        let set = copies.iter().filter(|other| other.name == name);
        let bytes = set.map(|copy| copy.totals.bytes).fold(0, u64::saturating_add);
        let disk: Measurement =
            self.coordinator.call(&node, "measure", &Vec::<VolumeData>::new()).await?;
        let room = disk.free_bytes.saturating_add(disk.deleted_bytes);
        Ok(SnapshotCheck { node, copied: copy.created, bytes, room_bytes: room })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_needs_its_pause_and_room_for_its_restore() {
        let judge = |gibibytes: [u64; 3], pause| {
            let [bytes, busy_bytes, free_bytes] = gibibytes.map(|count| count << 30);
            let measured = Measurement { bytes, busy_bytes, free_bytes, ..Measurement::default() };
            judge(&measured, pause, &[], &SnapshotRanking::default())
        };

        assert_eq!(judge([10, 2, 21], 10), Ok(Vec::new()));
        assert!(judge([10, 5, 21], 10).unwrap_err().contains("pause of about 21 s"));
        assert_eq!(judge([10, 5, 21], 0), Ok(Vec::new()));
        assert!(judge([10, 0, 19], 10).unwrap_err().contains("has room for"));
    }
}
