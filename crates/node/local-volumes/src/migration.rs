//! Measures volumes for their pre-migration snapshots, and deletes old snapshots from a full disk.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pontoon_data_wire::migration::{Measurement, is_earlier};
use pontoon_data_wire::requests::{ClaimName, StoredTree, VolumeData};
use pontoon_data_wire::volume_copy::CopyPurpose;
use pontoon_image::headroom::Urgency;
use pontoon_mounts::disk_usage::DiskUsage;
use tokio::runtime::Handle;

use crate::local::LocalVolumes;

/// A file that has changed within this time is expected to change during the copy, too. All of it
/// is then read during the pause.
const RECENT: SignedDuration = SignedDuration::from_secs(60);
/// How often a node checks whether its older copies have to go.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// The types of XFS and Btrfs, where a file is cloned in an instant.
const CLONING_FILE_SYSTEMS: [i128; 2] = [0x5846_5342, 0x9123_683e];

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
