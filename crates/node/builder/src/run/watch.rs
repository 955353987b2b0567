//! Ends a command that writes more than its build may. Not every file system has quotas, so this
//! watches the free space, and measures the command's files only when enough of that has gone.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_image::headroom;
use pontoon_mounts::disk_usage::of_all;

use crate::disk::DiskAllowance;
use crate::error::{BuildError, BuildResult, blocking};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Watches all commands of a build.
pub(crate) struct DiskWatcher {
    disk: Arc<DiskAllowance>,
    /// The mounted directories to which its commands could write.
    mounted: Vec<PathBuf>,
    /// The most free space since the last measurement.
    free: u64,
    /// How much of that may go before the next one.
    slack: u64,
    /// False once the node has failed to free spare space for this build.
    asks_for_spare: bool,
}

impl DiskWatcher {
    pub(crate) fn new(disk: Arc<DiskAllowance>) -> Self {
        Self { free: 0, slack: 0, asks_for_spare: true, disk, mounted: Vec::new() }
    }

    /// Prepares for a command that can write to these directories.
    pub(super) fn add_mounts(&mut self, mounted: Vec<PathBuf>) -> BuildResult<()> {
        self.free_spare_space();
        // What earlier commands have written is charged, except for that in mounts.
        if self.mounted.is_empty() {
            (self.free, self.slack) = (free_bytes(&self.disk)?, self.disk.left());
        }

        self.mounted.extend(mounted);
        self.mounted.sort();
        self.mounted.dedup();
        Ok(())
    }

    /// A command keeps writing between checks and while the node frees space. So this asks well
    /// before the command reaches the headroom.
    fn free_spare_space(&mut self) {
        let directory = self.disk.directory();
        if self.asks_for_spare
            && let Ok(disk) = rustix::fs::statvfs(directory)
        {
            let spare = headroom::bytes(disk.f_blocks.saturating_mul(disk.f_frsize)) / 2;
            self.asks_for_spare = headroom::check(directory, spare).is_ok();
        }
    }

    /// Returns only if the command must end.
    pub(super) async fn until_exceeded(&mut self, changes: &Path) -> BuildError {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.check(changes).await {
                return error;
            }
        }
    }

    /// `changes` is the upper directory of the command's container. All of a mounted cache counts
    /// once the build has written much.
    pub(super) async fn check(&mut self, changes: &Path) -> BuildResult<()> {
        self.free_spare_space();
        headroom::check(self.disk.directory(), 0)?;
        let free = free_bytes(&self.disk)?;
        self.free = self.free.max(free);
        if self.free - free <= self.slack {
            return Ok(());
        }

        let directories = [&self.mounted[..], &[changes.to_owned()]].concat();
        let written = blocking(move || Ok(of_all(&directories).bytes)).await?;
        self.disk.check(written)?;
        (self.free, self.slack) = (free, self.disk.left().saturating_sub(written));
        Ok(())
    }
}

fn free_bytes(disk: &DiskAllowance) -> BuildResult<u64> {
    let space = rustix::fs::statvfs(disk.directory()).map_err(std::io::Error::from)?;
    Ok(space.f_bfree.saturating_mul(space.f_frsize))
}
