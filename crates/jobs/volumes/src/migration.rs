//! Copies volumes on their own nodes before a migration changes their data, and says beforehand
//! where the pause or the room does not allow that.

mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::data::restores::SnapshotCheck;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::tags;
use pontoon_image::headroom::Urgency;
use pontoon_model::stack::STACK_SECRETS_PROTOCOL;
use pontoon_mounts::disk_usage::DiskUsage;
use pontoon_units::format_size;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

pub use self::retention::{
    DisplacedSnapshot, DisplacementReason, MIGRATION_SNAPSHOTS_MAX, SnapshotRanking,
};
use crate::coordinator::{ClaimedVolume, CopyOptions, ReportStep, VolumeCoordinator};
use crate::copy_rules::{CopyPurpose, VolumeCopy};
use crate::local::LocalVolumes;
use crate::operations::NODES_ASKED;
use crate::requests::{ClaimName, StoredTree, StoredVolumes, VolumeData};
use crate::sets;

/// A file that has changed within this time is expected to change during the copy, too. All of it
/// is then read during the pause, at about this speed.
const RECENT: SignedDuration = SignedDuration::from_secs(60);
const BYTES_PER_SECOND: u64 = 250 << 20;
/// How often a node checks whether its older copies have to go.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// The types of XFS and Btrfs, where a file is cloned in an instant.
const CLONING_FILE_SYSTEMS: [i128; 2] = [0x5846_5342, 0x9123_683e];

/// The response to `POST measure`, which names volumes of a node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Measurement {
    pub bytes: u64,
    /// What would be copied during the pause.
    busy_bytes: u64,
    /// The size of their copies from earlier migrations. Only 0.5.0 managers read this.
    earlier_bytes: u64,
    /// The bytes that copies may use, including what the node would free for them.
    pub free_bytes: u64,
    /// What deleted volumes would add to that for a restore.
    deleted_bytes: u64,
}

impl Measurement {
    /// Returns which `earlier` snapshots have to go, or why there can be no new snapshot.
    fn judge(
        &self,
        pause_seconds: u64,
        earlier: &[VolumeCopy],
        ranking: &SnapshotRanking,
    ) -> Result<Vec<DisplacedSnapshot>, String> {
        let seconds = self.busy_bytes.div_ceil(BYTES_PER_SECOND);
        if pause_seconds > 0 && seconds > pause_seconds {
            return Err(format!(
                "needs a pause of about {seconds} s, but the pause limit is {pause_seconds} s"
            ));
        }

        // The volumes of a set share each snapshot's name, which begins with its time.
        let mut sizes: BTreeMap<&str, u64> = BTreeMap::new();
        for copy in earlier {
            let size = sizes.entry(&copy.name).or_default();
            *size = size.saturating_add(copy.totals.bytes);
        }
        let sizes = Vec::from_iter(sizes);
        if let Some(displaced) = retention::displace(sizes, ranking, self.bytes, self.free_bytes) {
            return Ok(displaced);
        }
        let needed = format_size(self.bytes.saturating_mul(2));
        let free = format_size(self.free_bytes);
        Err(format!(
            "needs {needed} of disk space to take and restore a snapshot, but its node only has \
             room for {free}"
        ))
    }
}

impl LocalVolumes {
    /// Blocking.
    pub(crate) fn measure(&self, volumes: &[VolumeData]) -> io::Result<Measurement> {
        let reclaimable = Handle::current().block_on(self.agent.reclaimable_bytes());
        let free_bytes = self.directories.free_bytes_after(reclaimable)?;
        let deleted_bytes = self.directories.deleted_bytes();
        let mut measured = Measurement { free_bytes, deleted_bytes, ..Measurement::default() };
        for data in volumes {
            let path = self.directories.path(&StoredTree::Volume(data.clone()))?;
            let file_system = i128::from(rustix::fs::statfs(&path)?.f_type);
            let usage = DiskUsage::with_changes(&path, Timestamp::now() - RECENT);

            measured.bytes += usage.bytes;
            if !CLONING_FILE_SYSTEMS.contains(&file_system) {
                measured.busy_bytes += usage.changed_bytes;
            }
        }

        let copies = self.directories.list_copies().into_iter();
        let earlier = copies.filter(|copy| volumes.iter().any(|data| is_earlier(copy, data)));
        measured.earlier_bytes = earlier.map(|copy| copy.totals.bytes).sum();
        Ok(measured)
    }

    /// While the disk has no room for snapshots, deletes the oldest pre-migration snapshots. Each
    /// claim keeps its newest. That comes before deleted volumes are erased. Never returns.
    pub async fn trim_migration_copies(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TRIM_INTERVAL).await;
            if let Err(error) = self.block(Self::trim).await {
                tracing::warn!(error = error.message, "cannot remove a copy of a volume");
            }
        }
    }

    fn trim(&self) -> io::Result<()> {
        if pontoon_deletions::are_held() || self.directories.free_bytes()? > 0 {
            return Ok(());
        }
        let (mut copies, mut seen) = (self.directories.list_copies(), BTreeSet::new());
        copies.retain(|copy| copy.purpose == CopyPurpose::Migration);
        copies.sort_by_key(|copy| std::cmp::Reverse(copy.created));
        copies.retain(|copy| !seen.insert(ClaimName::of(copy)));
        // Caches go first, and old builds if that saves the snapshots.
        if copies.is_empty() || self.directories.space_goal(0, Urgency::Write)?.request() {
            return Ok(());
        }

        for copy in copies.into_iter().rev() {
            if self.directories.free_bytes()? > 0 {
                break;
            }
            let claim = ClaimName::of(&copy);
            if !self.is_restoring(&claim) {
                tracing::warn!(%claim, copy = copy.name, "removing a copy to make room on the disk");
                self.directories.forget(&claim, &copy.name)?;
                // Delete its files now, so that the next check sees the space.
                self.directories.clean_up(|_| true);
            }
        }
        Ok(())
    }
}

fn is_earlier(copy: &VolumeCopy, data: &VolumeData) -> bool {
    copy.purpose == CopyPurpose::Migration && copy.volume.as_ref() == Some(&data.volume)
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
}

impl VolumeCoordinator {
    /// Decides which of these claims get a copy. Each has the seconds for which its application may
    /// be paused. The `ranking` says which earlier snapshots make way first.
    pub async fn forecast_migration(
        &self,
        pauses: &BTreeMap<ClaimName, u64>,
        ranking: &SnapshotRanking,
        patience: Duration,
    ) -> Result<MigrationForecast, RpcError> {
        let (mut forecast, mut volumes) = (MigrationForecast::default(), BTreeMap::new());
        for claim in pauses.keys() {
            let volume = self.find(claim).await?;
            match self.why_no_copy(&volume.node) {
                Some(why) => forecast.skipped.push((claim.clone(), why)),
                None => drop(volumes.insert((claim.clone(), volume.node.clone()), volume)),
            }
        }
        let sets = sets::group(volumes, |ClaimedVolume { claim, node, .. }| {
            let others = sets::other_claims(&self.view.read(), claim).into_iter();
            others.map(|name| (ClaimName { name, ..claim.clone() }, node.clone())).collect()
        });

        let mut measured = Vec::new();
        for sets in sets.chunks(NODES_ASKED) {
            measured.extend(join_all(sets.iter().map(|set| self.measure(set, patience))).await);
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
                Measurement { free_bytes, ..known }.judge(pause_seconds, expendable, ranking);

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

    /// Older versions cannot read the description of such a copy.
    pub(crate) fn why_no_copy(&self, node: &str) -> Option<String> {
        if self.objects.store().protocol() < STACK_SECRETS_PROTOCOL {
            return Some("all managers must first run this version for an hour".to_owned());
        }
        if !self.live_nodes().iter().any(|live| live == node) {
            return Some(format!("its node {node} does not respond"));
        }

        let members = self.gossip_members.borrow();
        let member = members.iter().find(|member| member.name == node)?;
        (tags::protocol(member) < STACK_SECRETS_PROTOCOL)
            .then(|| format!("its node {node} has an older version"))
    }

    /// Measures a set and lists its pre-migration snapshots, as far as its node responds in time.
    async fn measure(
        &self,
        set: &[ClaimedVolume],
        patience: Duration,
    ) -> (Option<Measurement>, Vec<VolumeCopy>) {
        let node = &set[0].node;
        let data = Vec::from_iter(set.iter().map(|volume| volume.data.clone()));
        let (measured, stored) = tokio::join!(
            tokio::time::timeout(patience, self.call(node, "measure", &data)),
            tokio::time::timeout(patience, self.call(node, "list", &())),
        );

        let stored: Option<StoredVolumes> = stored.ok().and_then(Result::ok);
        let mut earlier = stored.map(|stored| stored.copies).unwrap_or_default();
        earlier.retain(|copy| data.iter().any(|data| is_earlier(copy, data)));
        (measured.ok().and_then(Result::ok), earlier)
    }

    /// Takes a snapshot of a set, and deletes the snapshots that it displaces.
    pub async fn copy_for_migration(
        &self,
        set: &MigrationSet,
        report: &ReportStep,
    ) -> Result<VolumeCopy, RpcError> {
        let (before, after) = set.displaced.split_at(set.displaced.len().saturating_sub(1));
        self.remove_displaced(set, before).await;

        let pause = Duration::from_secs(set.pause_seconds);
        let options = CopyOptions { purpose: CopyPurpose::Migration, pause, rate: None };
        let new = self.copy(&set.volumes, &set.node, options, report).await?;

        self.remove_displaced(set, after).await;
        Ok(new)
    }

    async fn remove_displaced(&self, set: &MigrationSet, displaced: &[DisplacedSnapshot]) {
        for copy in &set.earlier {
            let Some(snapshot) = displaced.iter().find(|it| it.name == copy.name) else { continue };
            let claim = ClaimName::of(copy);
            let reason = snapshot.reason;
            tracing::info!(%claim, snapshot = copy.name, %reason, "deleting a snapshot early");
            if let Err(error) = self.remove_copy(&claim, &set.node, &copy.name).await {
                tracing::warn!(error = error.message, "an earlier snapshot stays until it expires");
            }
        }
    }

    /// Returns the size of a copy with its set, and the room on its node. Fails if a restore of it
    /// could not begin.
    pub async fn check_copy(
        &self,
        claim: &ClaimName,
        name: &str,
    ) -> Result<SnapshotCheck, RpcError> {
        self.check_application(&self.find(claim).await?).await?;
        let (node, copy) = self.choose_copy(claim, Some(name), false).await?;

        let StoredVolumes { copies, .. } = self.call(&node, "list", &()).await?;
        let set = copies.iter().filter(|other| other.name == name);
        let bytes = set.map(|copy| copy.totals.bytes).fold(0, u64::saturating_add);
        let disk: Measurement = self.call(&node, "measure", &Vec::<VolumeData>::new()).await?;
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
            measured.judge(pause, &[], &SnapshotRanking::default())
        };

        assert_eq!(judge([10, 2, 21], 10), Ok(Vec::new()));
        assert!(judge([10, 5, 21], 10).unwrap_err().contains("pause of about 21 s"));
        assert_eq!(judge([10, 5, 21], 0), Ok(Vec::new()));
        assert!(judge([10, 0, 19], 10).unwrap_err().contains("has room for"));
    }
}
