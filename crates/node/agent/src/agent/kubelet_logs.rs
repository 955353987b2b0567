//! Keeps `/var/log/pods` and `/var/log/containers` up to date while a pod of the node mounts them.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::{PodId, docker_settings};
use pontoon_mounts::{HOST_LOGS, KubeletLogs, LoggedPod, PodDirs};
use tokio::sync::watch;
use tracing::warn;

use super::Agent;
use crate::config::AgentConfig;
use crate::kubelet_logs::reads_logs;

/// How often new and rotated logs are looked for, while a pod reads them.
const INTERVAL: Duration = Duration::from_millis(500);

/// The logs of Docker's containers have another format, and a place of their own.
fn logged_pod(config: &AgentConfig, pod: &Pod) -> Option<LoggedPod> {
    let PodId { namespace, name, uid } = PodId::of(pod)?;
    let logs = PodDirs::new(&config.data_dir, &config.run_dir, &uid).logs();
    docker_settings(pod).is_none().then_some(LoggedPod { namespace, name, uid, logs })
}

impl Agent {
    /// The pods that have a worker, and the assigned ones that have none.
    pub(super) fn known_pods(&self, assignments: &Assignments) -> Vec<Arc<Pod>> {
        let workers = self.lock();
        let mut pods: Vec<Arc<Pod>> =
            workers.values().map(|handle| handle.updates.borrow().pod.clone()).collect();
        for pod in assignments.pods.values() {
            if pod.metadata.uid.as_ref().is_some_and(|uid| !workers.contains_key(uid)) {
                pods.push(Arc::clone(pod));
            }
        }
        pods
    }

    /// Keeps the log directories up to date. Without a reader, it empties them once and then only
    /// waits for assignments. Never returns.
    pub(super) async fn show_logs(self, mut assignments: watch::Receiver<Arc<Assignments>>) {
        let logs = KubeletLogs::new(&self.config().data_dir);
        // An earlier daemon may have had a reader.
        let (mut was_read, mut has_failed) = (true, false);
        loop {
            let newest = assignments.borrow_and_update().clone();
            let pods = self.known_pods(&newest);
            drop(newest);
            let is_read = pods.iter().any(|pod| reads_logs(&logs, pod));
            let mut shown: Vec<LoggedPod> = Vec::new();
            if is_read {
                shown.extend(pods.iter().filter_map(|pod| logged_pod(self.config(), pod)));
            }
            drop(pods);

            if is_read || was_read {
                let logs = logs.clone();
                let show = move || {
                    if is_read {
                        logs.create()?;
                    }
                    logs.show(&shown)
                };
                let failure = tokio::task::spawn_blocking(show).await.ok().and_then(Result::err);
                if let Some(error) = failure.as_ref().filter(|_| !has_failed) {
                    warn!(%error, "cannot update the logs of pods in {HOST_LOGS}");
                }
                has_failed = failure.is_some();
            }
            was_read = is_read;

            if is_read || assignments.changed().await.is_err() {
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }
}
