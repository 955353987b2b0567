//! Pauses the pods that use a volume for a moment, so that a copy of it is consistent.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use pontoon_mounts::users;

use super::Agent;
use crate::pod::worker::PodHandle;

/// The ids of running containers, by their pods' uids.
type RunningContainers = BTreeMap<String, Vec<String>>;

/// The paused pods that use a directory. There may be none. They continue when this is dropped.
pub struct PausedPods {
    agent: Agent,
    directories: Vec<PathBuf>,
    /// The sandboxes' ids are the pods' uids.
    containers: RunningContainers,
}

impl Agent {
    /// Whether a container uses the directory of a volume. Its pod may have been deleted with
    /// force, so that managers do not know it any more.
    ///
    /// # Errors
    /// When the agent is starting, and has not adopted its pods yet, or when their volumes cannot
    /// be read.
    pub fn uses(&self, directory: &Path) -> io::Result<bool> {
        Ok(!self.containers_with(&[directory.to_owned()])?.is_empty())
    }

    /// Stops all processes of the pods that use the directories of volumes.
    ///
    /// # Errors
    /// When one of them does not stop. None stays paused then.
    pub async fn pause_users(&self, directories: Vec<PathBuf>) -> io::Result<PausedPods> {
        let containers = self.containers_with(&directories)?;
        // Dropped on an error, so that all pods continue.
        let paused = PausedPods { agent: self.clone(), directories, containers };
        let pause = tokio::task::spawn_blocking(move || -> io::Result<PausedPods> {
            for sandbox in paused.containers.keys() {
                paused.agent.inner.runtime.pause(sandbox).map_err(io::Error::other)?;
            }
            Ok(paused)
        });
        pause.await.map_err(io::Error::other)?
    }

    /// The running containers of the pods that use one of the directories.
    fn containers_with(&self, directories: &[PathBuf]) -> io::Result<RunningContainers> {
        let starting = || io::Error::other("its agent is starting; try again");
        if !self.has_adopted() {
            return Err(starting());
        }
        let mut running = RunningContainers::new();
        let users = directories.iter().map(|directory| users(&self.config().run_dir, directory));
        for uid in users.collect::<io::Result<Vec<_>>>()?.into_iter().flatten() {
            // A pod without a worker has no containers.
            let Some(snapshot) = self.lock().get(&uid).map(PodHandle::snapshot) else { continue };
            let containers = snapshot.ok_or_else(starting)?.containers.into_values();
            let ids: Vec<String> = containers.filter_map(|c| c.running_id).collect();
            if !ids.is_empty() {
                running.insert(uid, ids);
            }
        }
        Ok(running)
    }
}

impl PausedPods {
    /// Whether there was nothing to pause.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.containers.is_empty()
    }

    /// Whether the pods are still paused, and no other container uses the directory.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let mut sandboxes = self.containers.keys();
        sandboxes.all(|sandbox| self.agent.inner.runtime.is_paused(sandbox))
            && self.agent.containers_with(&self.directories).is_ok_and(|now| now == self.containers)
    }
}

impl Drop for PausedPods {
    fn drop(&mut self) {
        for sandbox in self.containers.keys() {
            self.agent.inner.runtime.resume(sandbox);
        }
    }
}
