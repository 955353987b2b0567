//! Ends a command that writes more than its build may. Not every file system has quotas, so this
//! watches the free space, and measures the command's files only when enough of that has gone.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pontoon_image::headroom;
use pontoon_mounts::disk_usage::of_all;

use crate::disk::DiskAllowance;
use crate::error::{BuildError, BuildResult, blocking};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct DiskWatcher {
    disk: Arc<DiskAllowance>,
    /// The mounted directories to which the command can write.
    mounted: Vec<PathBuf>,
    /// The most free space since the last measurement.
    free: u64,
    /// How much of that may go before the next one.
    slack: u64,
}

impl DiskWatcher {
    pub(super) fn new(disk: Arc<DiskAllowance>, mounted: Vec<PathBuf>) -> BuildResult<Self> {
        Ok(Self { free: free_bytes(&disk)?, slack: disk.left(), disk, mounted })
    }

    /// Returns only if the command must end. `changes` is the upper directory of its container. All
    /// of a mounted cache counts once the command has written much.
    pub(super) async fn until_exceeded(mut self, changes: PathBuf) -> BuildError {
        self.mounted.push(changes);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.check().await {
                return error;
            }
        }
    }

    async fn check(&mut self) -> BuildResult<()> {
        headroom::check(self.disk.directory(), 0)?;
        let free = free_bytes(&self.disk)?;
        self.free = self.free.max(free);
        if self.free - free <= self.slack {
            return Ok(());
        }

        let directories = self.mounted.clone();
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
