//! Removes everything that the agent created on its node.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_agent_state::{ProblemKind, lease_file};
use pontoon_backoff::Schedule;
use pontoon_mounts::host_mounts::remove_tree;
use pontoon_mounts::{HOST_LOGS, KubeletLogs, PodDirs, kubelet_volumes};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::{Agent, AgentError, CHECK_INTERVAL};
use crate::docker_root::DockerRoot;
use crate::ended_tasks::{self, EndedTasks};
use crate::local::{leave_cluster, outlives_cluster};
use crate::mount_points;
use crate::pod::record::PodRecord;
use crate::shared::WorkerContext;

/// The intervals between attempts to remove dead sandboxes.
const LEFTOVERS_BACKOFF: Schedule = Schedule::new(CHECK_INTERVAL, Duration::from_secs(60));

/// What [`Agent::remove`] removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalScope {
    /// What belongs to the cluster that the node leaves. Bridge networks stay, and so do the local
    /// pods that are not in the pod network.
    Cluster,
    Everything,
}

impl Agent {
    /// Removes the node's sandboxes, network devices, nftables tables and pod directories. The data
    /// of PersistentVolumes stays. `run` must have returned.
    pub fn remove(&self, scope: RemovalScope) -> BoxFuture<'_, Result<(), AgentError>> {
        Box::pin(async move {
            let inner = &self.inner;
            // A failed step does not prevent the others, so that little remains for the next
            // attempt.
            let mut failures = Vec::new();
            let mut note_failure = |step: &str, error: Option<String>| {
                failures.extend(error.map(|error| format!("{step}: {error}")));
            };
            Box::pin(self.release_all_csi_volumes()).await;
            let spared = self.remove_sandboxes(scope, &mut note_failure).await;
            let unbound = kubelet_volumes::retain(inner.config.kubelet_dir.root(), &[]);
            note_failure("the kubelet's directory", unbound.err().map(|e| e.to_string()));
            note_failure("CSI volumes", self.csi().abandon().await.err().map(|e| e.to_string()));
            let released = inner.replicas.release_all().await;
            note_failure("replicated volumes", released.err().map(|e| e.to_string()));
            inner.networking.remove_services(&mut note_failure).await;
            // After the proxy, which is in a cgroup of the runtime.
            let released = inner.runtime.release().await;
            note_failure("the runtime's directories", released.err().map(|e| e.to_string()));
            let with_bridges = scope == RemovalScope::Everything;
            inner.networking.remove_networks(with_bridges, &mut note_failure).await;

            let (data_dir, run_dir) = (&inner.config.data_dir, &inner.config.run_dir);
            let mut abandoned = PodDirs::uids(data_dir, run_dir);
            abandoned.retain(|uid| !spared.contains(uid));
            let left = self.remove_abandoned_pods(abandoned).await;
            for directory in self.unused_directories(spared.is_empty() && left.is_empty()) {
                let error = remove_tree(&directory).err();
                let error = error.filter(|e| e.kind() != std::io::ErrorKind::NotFound);
                note_failure(&directory.display().to_string(), error.map(|e| e.to_string()));
            }
            for (uid, error) in left {
                note_failure(&format!("pod {uid}"), Some(error.to_string()));
            }

            let removed = DockerRoot::new(&inner.config.data_dir).remove_leftovers();
            note_failure("the logs of tasks", removed.err().map(|e| e.to_string()));
            let removed = KubeletLogs::new(data_dir).remove(Path::new(HOST_LOGS));
            note_failure("the kubelet's log directories", removed.err().map(|e| e.to_string()));
            let unmounted = inner.volumes.unstage_unused().await;
            note_failure("volumes in memory", unmounted.err().map(|e| e.to_string()));
            inner.config.kubelet_dir.remove();
            let lease = lease_file(&inner.config.run_dir);
            let error = std::fs::remove_file(&lease).err();
            let error = error.filter(|e| e.kind() != std::io::ErrorKind::NotFound);
            note_failure(&lease.display().to_string(), error.map(|e| e.to_string()));
            if !failures.is_empty() {
                return Err(AgentError::Remove(failures));
            }
            info!("removed everything that was created for the node");
            Ok(())
        })
    }

    /// Returns the uids of the pods that keep running.
    async fn remove_sandboxes(
        &self,
        scope: RemovalScope,
        note_failure: &mut (impl FnMut(&str, Option<String>) + Send),
    ) -> HashSet<String> {
        let (runtime, pods) = (&self.inner.runtime, self.inner.config.data_dir.join("pods"));
        let mut spared = HashSet::new();
        let mut spare = |uid: &str| {
            let is_spared = scope == RemovalScope::Cluster && release_from_cluster(&pods.join(uid));
            is_spared && spared.insert(uid.to_owned())
        };
        match runtime.recover().await {
            Ok(mut sandboxes) => {
                sandboxes.retain(|sandbox| !spare(sandbox.id()));
                for sandbox in sandboxes {
                    let step = format!("sandbox {}", sandbox.id());
                    note_failure(&step, sandbox.remove().await.err().map(|e| e.to_string()));
                }
            }
            Err(error) => note_failure("running containers", Some(error.to_string())),
        }
        for id in runtime.silent() {
            if !spare(&id) {
                // If that fails, it is one of the leftovers.
                drop(runtime.remove_silent(&id).await);
            }
        }
        for (id, error) in runtime.leftovers() {
            note_failure(&format!("sandbox {id}"), Some(error));
        }
        spared
    }

    /// Removes what the pods with these uids have left under an earlier daemon, without a record.
    pub(super) async fn clean_up_after(&self, uids: BTreeSet<String>) {
        if uids.is_empty() {
            return;
        }
        for (uid, error) in self.remove_abandoned_pods(uids).await {
            warn!(uid, %error, "cannot remove a pod directory without a record");
        }
        if let Err(error) = self.inner.volumes.unstage_unused().await {
            warn!(%error, "cannot unmount the volumes that no pod uses");
        }
    }

    /// Removes the volumes and directories of pods that have neither a sandbox nor a worker.
    /// Returns the uids of those that remain, each with its error.
    async fn remove_abandoned_pods(&self, uids: BTreeSet<String>) -> Vec<(String, std::io::Error)> {
        let (config, volumes) = (&self.inner.config, &self.inner.volumes);
        let mut failures = Vec::new();
        for uid in uids {
            info!(uid, "removing the directories of a pod");
            let dirs = PodDirs::new(&config.data_dir, &config.run_dir, &uid);
            if let Err(error) = volumes.remove_abandoned_pod(dirs).await {
                failures.push((uid, error));
            }
        }
        failures
    }

    /// The agent's directories, without those that remaining pods need.
    fn unused_directories(&self, are_all_pods_gone: bool) -> Vec<PathBuf> {
        let (data_dir, run_dir) = (&self.inner.config.data_dir, &self.inner.config.run_dir);
        let mut directories =
            [ended_tasks::DIRECTORY, pontoon_devices::DIRECTORY, crate::self_test::DIRECTORY]
                .map(|name| data_dir.join(name))
                .to_vec();
        directories.push(data_dir.join(pontoon_standby::DIRECTORY));
        directories.push(self.log_archive().path().to_owned());
        if are_all_pods_gone {
            let mount_points = data_dir.join(mount_points::DIRECTORY);
            directories.extend([data_dir.join("pods"), run_dir.join("pods"), mount_points]);
        }
        directories
    }

    /// Removes the logs of ended tasks when their time has come, until `shutdown`.
    pub(super) async fn sweep_ended_tasks(
        self,
        shared: Arc<WorkerContext>,
        shutdown: CancellationToken,
    ) {
        let is_disk_full = || self.problems_by_kind().contains_key(&ProblemKind::DiskPressure);
        let ended = EndedTasks::new(&shared.config.data_dir);
        shutdown.run_until_cancelled(ended.sweep(shared.assignments.clone(), is_disk_full)).await;
    }

    /// Retries the removal of dead sandboxes that could not be removed completely, and removes the
    /// directories of tasks that are gone, until `shutdown`.
    pub(super) async fn remove_leftovers(self, shutdown: CancellationToken) {
        let root = DockerRoot::new(&self.inner.config.data_dir);
        if let Ok(Err(error)) = pontoon_blocking::spawn(move || root.remove_leftovers()).await {
            warn!(%error, "cannot remove the logs of containers that are gone");
        }

        let runtime = &self.inner.runtime;
        let mut backoff = LEFTOVERS_BACKOFF.start_at(1);
        loop {
            let leftovers = runtime.leftovers();
            let problem = leftovers.iter().next().map(|(id, error)| {
                let others = leftovers.len() - 1;
                format!("cannot remove dead sandbox {id} and {others} others, retrying: {error}")
            });
            if leftovers.is_empty() {
                backoff.reset();
            }
            self.inner.problems.set(ProblemKind::Leftovers, problem);
            tokio::select! {
                () = tokio::time::sleep(backoff.next_exact_delay()) => {}
                () = shutdown.cancelled() => return,
            }
            runtime.remove_leftovers().await;

            let root = DockerRoot::new(&self.inner.config.data_dir);
            let removed = pontoon_blocking::spawn(move || root.remove_forgotten_tasks()).await;
            if let Ok(Err(error)) = removed {
                debug!(%error, "cannot remove the directory of a task");
            }
        }
    }
}

/// Takes the pod with this directory out of the cluster's networks, if it outlives the cluster.
/// Returns whether it does.
fn release_from_cluster(directory: &Path) -> bool {
    let record = PodRecord::read(directory).filter(|record| outlives_cluster(&record.pod));
    let Some(mut record) = record else { return false };
    leave_cluster(Arc::make_mut(&mut record.pod));
    if let Err(error) = record.write(directory, record.pod.status.clone()) {
        warn!(path = %directory.display(), %error, "cannot write a pod record");
    }
    true
}
