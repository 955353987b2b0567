//! Pauses the pods that use a volume for a moment, so that a copy of it is consistent.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::{Mutex, MutexGuard};
use pontoon_container::PauseTimer;
use pontoon_metrics::maps::Counted;
use pontoon_model::binds::is_bind_name;
use pontoon_model::volumes::claim_names;
use pontoon_mounts::users;

use super::Agent;
use crate::pod::worker::PodHandle;

/// The ids of running containers, by their pods' uids.
type RunningContainers = BTreeMap<String, Vec<String>>;

/// Volumes, by which the pods that use them are found.
#[derive(Clone, Debug, Default)]
pub struct UsedVolumes {
    /// Directories on this node's disk.
    pub directories: Vec<PathBuf>,
    /// Claims of any kind of storage, each with its namespace.
    pub claims: Vec<(String, String)>,
}

impl UsedVolumes {
    fn has_claim_of(&self, pod: &Pod) -> bool {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let is_wanted = |claim: String| self.claims.contains(&(namespace.to_owned(), claim));
        claim_names(pod).any(is_wanted)
    }
}

/// A token for each paused sandbox, which lives until the sandbox is resumed. A copy and a backup
/// can pause one pod at the same time. The first to finish ends the pause of both, and the other
/// must notice that even if a third has paused the pod again.
#[derive(Default)]
pub(super) struct Pauses {
    tokens: Counted<BTreeMap<String, Arc<()>>>,
    /// Those of all [`PausedPods`].
    limits: Mutex<Vec<Weak<Limit>>>,
}

/// When a timer may resume some sandboxes. It tells nobody, so the time has to.
struct Limit {
    sandboxes: Vec<String>,
    began: Instant,
    duration: Duration,
}

impl Pauses {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<()>>> {
        self.tokens.lock()
    }

    /// The limit counts for as long as the result lives.
    fn add_limit(&self, sandboxes: Vec<String>, duration: Duration) -> Arc<Limit> {
        let limit = Arc::new(Limit { sandboxes, began: Instant::now(), duration });
        let mut limits = self.limits.lock();
        limits.retain(|limit| limit.strong_count() > 0);
        limits.push(Arc::downgrade(&limit));
        limit
    }

    /// Whether the timer of this pause, or of another, may have resumed one of its sandboxes.
    fn has_expired(&self, own: &Limit) -> bool {
        self.limits.lock().iter().filter_map(Weak::upgrade).any(|limit| {
            limit.began.elapsed() >= limit.duration
                && limit.sandboxes.iter().any(|sandbox| own.sandboxes.contains(sandbox))
        })
    }
}

/// The paused pods that use a directory. There may be none. They continue when this is dropped.
pub struct PausedPods {
    agent: Agent,
    volumes: UsedVolumes,
    /// The sandboxes' ids are the pods' uids.
    containers: RunningContainers,
    /// See [`Pauses`].
    tokens: Vec<Weak<()>>,
    limit: Arc<Limit>,
    timer: Option<PauseTimer>,
}

impl Agent {
    /// Whether a container uses the directory of a volume. Its pod may have been deleted with
    /// force, so that managers do not know it any more.
    ///
    /// # Errors
    /// When the agent is starting, and has not adopted its pods yet, or when their volumes cannot
    /// be read.
    pub fn uses(&self, directory: &Path) -> io::Result<bool> {
        let volumes = UsedVolumes { directories: vec![directory.to_owned()], claims: Vec::new() };
        Ok(!self.containers_with(&volumes)?.is_empty())
    }

    /// The pods that use one of these volumes and have a running container.
    ///
    /// # Errors
    /// As for [`Self::uses`].
    pub fn running_users(&self, volumes: &UsedVolumes) -> io::Result<Vec<Arc<Pod>>> {
        let uids = self.containers_with(volumes)?.into_keys();
        Ok(uids.filter_map(|uid| Some(self.lock().get(&uid)?.snapshot()?.pod)).collect())
    }

    /// Stops all processes of the pods that use the directories of volumes. They continue after
    /// `limit` at the latest, whatever becomes of the daemon.
    ///
    /// # Errors
    /// When one of them does not stop. None stays paused then.
    pub async fn pause_users(
        &self,
        directories: Vec<PathBuf>,
        limit: Duration,
    ) -> io::Result<PausedPods> {
        self.pause_users_of(UsedVolumes { directories, claims: Vec::new() }, limit).await
    }

    /// Like [`Self::pause_users`], for any volumes.
    ///
    /// # Errors
    /// When a pod does not stop. None stays paused then.
    pub async fn pause_users_of(
        &self,
        volumes: UsedVolumes,
        limit: Duration,
    ) -> io::Result<PausedPods> {
        let containers = self.containers_with(&volumes)?;
        let token = |sandbox: &String| {
            Arc::downgrade(self.inner.pauses.lock().entry(sandbox.clone()).or_default())
        };
        let tokens = containers.keys().map(token).collect();
        let limit = self.inner.pauses.add_limit(containers.keys().cloned().collect(), limit);

        // Dropped on an error, so that all pods continue.
        let paused =
            PausedPods { agent: self.clone(), volumes, containers, tokens, limit, timer: None };
        let pause = pontoon_blocking::spawn(|| paused.begin().map_err(io::Error::other));
        pause.await.map_err(io::Error::other)?
    }

    /// The running containers of the pods that use one of the volumes.
    fn containers_with(&self, volumes: &UsedVolumes) -> io::Result<RunningContainers> {
        let starting = || io::Error::other("its agent is starting; try again");
        if !self.has_adopted() {
            return Err(starting());
        }
        let mut running = RunningContainers::new();
        let mut uids = Vec::new();
        for directory in &volumes.directories {
            uids.extend(users(&self.config().run_dir, directory)?);
        }
        if !volumes.claims.is_empty() {
            let pods = self.pods().into_iter().filter(|pod| volumes.has_claim_of(pod));
            uids.extend(pods.filter_map(|pod| pod.metadata.uid));
        }

        if volumes.claims.iter().any(|(namespace, name)| is_bind_name(namespace, name)) {
            let pods = self.pods_with_bind(&|source, mount| {
                !mount.is_read_only
                    && volumes.directories.iter().any(|saved| source.starts_with(saved))
            });
            uids.extend(pods.into_iter().filter_map(|pod| pod.metadata.uid));
        }
        for uid in uids {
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
    /// Blocking.
    fn begin(mut self) -> pontoon_container::Result<Self> {
        let runtime = &self.agent.inner.runtime;
        let sandboxes = Vec::from_iter(self.containers.keys().map(String::as_str));
        if !sandboxes.is_empty() {
            self.timer = Some(runtime.start_pause_timer(&sandboxes, self.limit.duration)?);
        }
        sandboxes.into_iter().try_for_each(|sandbox| runtime.pause(sandbox))?;
        Ok(self)
    }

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
            && !self.agent.inner.pauses.has_expired(&self.limit)
            && self.tokens.iter().all(|token| token.strong_count() > 0)
            && self.agent.containers_with(&self.volumes).is_ok_and(|now| now == self.containers)
    }
}

impl Drop for PausedPods {
    fn drop(&mut self) {
        // Held until the pods run and the timer is gone, so that neither ends a new pause.
        let mut pauses = self.agent.inner.pauses.lock();
        for sandbox in self.containers.keys() {
            pauses.remove(sandbox);
            self.agent.inner.runtime.resume(sandbox);
        }
        self.timer = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_ends_all_pauses_of_its_sandboxes() {
        let pauses = Pauses::default();
        let add = |sandbox: &str, duration| pauses.add_limit(vec![sandbox.to_owned()], duration);
        let (backup, unrelated) = (add("db", Duration::MAX), add("web", Duration::MAX));
        assert!(!pauses.has_expired(&backup));

        let copy = add("db", Duration::ZERO);
        assert!(pauses.has_expired(&copy) && pauses.has_expired(&backup));
        assert!(!pauses.has_expired(&unrelated));

        drop(copy);
        assert!(!pauses.has_expired(&add("db", Duration::MAX)));
    }
}
