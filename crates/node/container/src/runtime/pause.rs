//! Pauses sandboxes, so that their files do not change for a moment.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::{SandboxRuntime, hierarchies};
use crate::error::{ContainerError, Result};
use crate::pause_timer::PauseTimer;

impl SandboxRuntime {
    /// Starts a process that resumes the sandboxes after `limit`, or when the daemon dies. Call it
    /// before [`Self::pause`].
    pub fn start_pause_timer(&self, sandboxes: &[&str], limit: Duration) -> Result<PauseTimer> {
        let sandboxes = sandboxes.iter().map(|id| (self.cgroup(id), self.pause_mark(id)));
        PauseTimer::start(self.inner.spawner.command(), limit, sandboxes).map_err(|source| {
            let path = self.inner.config.exe.clone();
            ContainerError::File { action: "start the timer of a pause from", path, source }
        })
    }

    /// Stops all processes of a sandbox's containers. Blocks until they are stopped, which can take
    /// 2 s. If the daemon ends before [`Self::resume`], the next one resumes the sandbox when it
    /// recovers.
    pub fn pause(&self, sandbox: &str) -> Result<()> {
        let mark = self.pause_mark(sandbox);
        fs::write(&mark, "").map_err(|source| ContainerError::File {
            action: "write",
            path: mark,
            source,
        })?;
        let paused = hierarchies()?.pause(&self.cgroup(sandbox));
        if paused.is_err() {
            self.resume(sandbox);
        }
        paused.map_err(|source| ContainerError::File {
            action: "pause the processes of",
            path: self.cgroup(sandbox).into(),
            source,
        })
    }

    /// Lets the processes of a paused sandbox continue.
    pub fn resume(&self, sandbox: &str) {
        match hierarchies() {
            Ok(hierarchies) => hierarchies.resume(&self.cgroup(sandbox)),
            // Keep the mark, so that the next daemon tries again.
            Err(error) => return tracing::error!(sandbox, %error, "cannot resume a sandbox"),
        }
        // It is missing if the sandbox was removed meanwhile.
        fs::remove_file(self.pause_mark(sandbox)).ok();
    }

    /// Whether nothing has resumed the sandbox since it was paused.
    pub fn is_paused(&self, sandbox: &str) -> bool {
        self.pause_mark(sandbox).exists()
    }

    /// Resumes a sandbox that an earlier daemon has left paused.
    pub(super) fn resume_if_paused(&self, sandbox: &str) {
        if self.is_paused(sandbox) {
            tracing::warn!(sandbox, "resuming a sandbox that an earlier daemon has paused");
            self.resume(sandbox);
        }
    }

    /// The file that marks a sandbox as paused.
    fn pause_mark(&self, sandbox: &str) -> PathBuf {
        self.run_dir(sandbox).join("paused")
    }
}
