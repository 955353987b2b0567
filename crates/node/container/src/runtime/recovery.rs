//! Reconnects to the sandboxes of an earlier daemon.
//!
//! A shim has one thread, which also writes the containers' logs: it is silent while it waits
//! for the disk. Its containers keep running, and the other sandboxes do not wait for it.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::MutexGuard;
use tokio::task::JoinSet;

use super::{SandboxRuntime, outdated};
use crate::error::Result;
use crate::sandbox::{Sandbox, ShimConnection};

/// How long the recovery of all sandboxes waits for a single shim.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// A shim that does not respond for longer is hung.
const SILENCE_MAX: Duration = Duration::from_secs(300);

impl SandboxRuntime {
    /// Reconnects to running shims, and cleans up after dead ones: processes, cgroups, directories.
    /// Anything that cannot be removed is recorded as a leftover, not as an error. Call it before
    /// the first `create_sandbox`, and then [`Self::wait_for_silent`] for those in
    /// [`Self::silent`].
    pub async fn recover(&self) -> Result<Vec<Sandbox>> {
        self.lock_silent().clear();
        let mut connecting = JoinSet::new();
        for id in self.sandbox_ids()? {
            let runtime = self.clone();
            connecting.spawn(async move {
                let connected = runtime.connect(&id, SILENCE_MAX);
                let connected = tokio::time::timeout(RECOVERY_TIMEOUT, connected).await;
                (id, connected)
            });
        }
        let mut sandboxes = Vec::new();
        while let Some(joined) = connecting.join_next().await {
            // A task fails only by a panic, which is logged.
            let Ok((id, connected)) = joined else { continue };
            match connected {
                Ok(Ok(sandbox)) => {
                    if outdated::is_replaceable(&sandbox).await {
                        tracing::info!(sandbox = id, "removing a stopped sandbox with an old shim");
                        drop(sandbox.remove().await);
                        continue;
                    }
                    self.resume_if_paused(&id);
                    sandboxes.push(sandbox);
                }
                Ok(Err(error)) => {
                    tracing::info!(sandbox = id, %error, "removing a dead sandbox");
                    drop(self.clean_up(&id).await);
                }
                Err(_) => {
                    tracing::warn!(sandbox = id, "a shim does not respond yet; waiting for it");
                    self.lock_silent().insert(id);
                }
            }
        }
        Ok(sandboxes)
    }

    /// The sandboxes whose shims are running, but have not responded since [`Self::recover`].
    pub fn silent(&self) -> BTreeSet<String> {
        self.lock_silent().clone()
    }

    /// Waits for the shim of a silent sandbox. If it is hung, kills it with its containers. `None`
    /// if the sandbox is dead or was not silent.
    pub async fn wait_for_silent(&self, id: &str) -> Option<Sandbox> {
        if !self.lock_silent().contains(id) {
            return None;
        }
        let connected = self.connect(id, SILENCE_MAX).await;
        self.lock_silent().remove(id);
        match connected {
            Ok(sandbox) => {
                tracing::info!(sandbox = id, "the shim responds again");
                self.resume_if_paused(id);
                Some(sandbox)
            }
            Err(error) => {
                tracing::warn!(sandbox = id, %error, "removing a sandbox whose shim is hung or dead");
                drop(self.clean_up(id).await);
                None
            }
        }
    }

    /// Removes a silent sandbox without waiting for its shim.
    pub async fn remove_silent(&self, id: &str) -> Result<()> {
        if let Ok(shim) = ShimConnection::open(id, &self.run_dir(id)).await {
            shim.kill_shim();
        }
        self.lock_silent().remove(id);
        self.clean_up(id).await
    }

    fn lock_silent(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.inner.silent.lock()
    }
}
