//! The files that log shippers and backup tools expect from a kubelet: `/var/log/pods`,
//! `/var/log/containers` and `/var/lib/kubelet/pods`. They exist only while a pod of the node, a
//! *reader*, mounts them.

mod logs;
mod volumes;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_agent_state::Assignments;
use pontoon_container::{ContainerSpec, MountKind, MountPropagation};
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::kubelet_volumes::{self, ShownPod};
use pontoon_mounts::{HOST_LOGS, KubeletLogs, LoggedPod};
use tokio::sync::{Notify, watch};
use tracing::warn;

use crate::config::AgentConfig;

/// The least time between two updates, so that one update covers a burst of changes.
const PAUSE: Duration = Duration::from_millis(100);
/// How often the files are repaired without any change, while they have a reader.
const INTERVAL: Duration = Duration::from_secs(10);

/// A pod of the node.
pub(crate) struct NodePod {
    pub pod: Arc<Pod>,
    /// The pid of its sandbox.
    pub sandbox: Option<u32>,
}

/// Lists the pods that have a worker.
pub(crate) type ListWorkers = Box<dyn Fn() -> Vec<NodePod> + Send + Sync>;

/// The pods of the node by their uids.
type NodePods = BTreeMap<String, NodePod>;

/// Keeps the kubelet's files of a node.
pub(crate) struct KubeletFiles {
    config: AgentConfig,
    logs: KubeletLogs,
    assignments: watch::Receiver<Arc<Assignments>>,
    workers: ListWorkers,
    changed: Notify,
    updating: Mutex<()>,
}

impl KubeletFiles {
    pub(crate) fn new(
        config: AgentConfig,
        assignments: watch::Receiver<Arc<Assignments>>,
        workers: ListWorkers,
    ) -> Self {
        let logs = KubeletLogs::new(&config.data_dir);
        let (changed, updating) = (Notify::new(), Mutex::new(()));
        Self { config, logs, assignments, workers, changed, updating }
    }

    /// Asks for an update, because a pod may have a new sandbox or a new log.
    pub(crate) fn pod_changed(&self) {
        self.changed.notify_one();
    }

    /// Creates the directories that the pod's `hostPath` volumes may name. Blocking.
    pub(crate) fn create_directories(&self, pod: &Pod) -> io::Result<()> {
        if self.reads_logs(pod) { self.logs.create() } else { Ok(()) }
    }

    /// Gives the files to a reader's container that is about to be created in the sandbox with this
    /// pid. They are complete when this returns, because Velero checks them as it starts.
    pub(crate) async fn provide(
        self: Arc<Self>,
        pod: &Arc<Pod>,
        sandbox: u32,
        container: &mut ContainerSpec,
    ) -> io::Result<()> {
        let (reads_logs, reads_volumes) = (self.reads_logs(pod), self.reads_volumes(pod));
        if !reads_logs && !reads_volumes {
            return Ok(());
        }

        let mut result = Ok(());
        if reads_logs {
            result = logs::add_mounts(&self.logs, container);
        }
        // Whatever the pod asks for: without propagation, later pods would look empty.
        for mount in &container.mounts {
            if let MountKind::Bind { source } = &mount.kind
                && ((reads_logs && self.logs.contains(source))
                    || (reads_volumes && volumes::has_volumes(&self.config.kubelet_dir, source)))
            {
                let entry = container.propagation.entry(mount.target.clone());
                entry.or_insert(MountPropagation::HostToContainer);
            }
        }

        let starting = NodePod { pod: pod.clone(), sandbox: Some(sandbox) };
        let updated = pontoon_blocking::spawn(move || self.update(Some(starting))).await?;
        result.and(updated.map(drop))
    }

    /// Keeps the files up to date. Without a reader, it removes them once and then only waits for
    /// assignments. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut assignments = self.assignments.clone();
        // An earlier daemon may have had a reader.
        let (mut has_files, mut has_failed) = (true, false);
        loop {
            let newest = assignments.borrow_and_update().clone();
            let is_reader = |pod: &Pod| self.reads_logs(pod) || self.reads_volumes(pod);
            let is_wanted = newest.pods.values().any(|pod| !pod.is_finished() && is_reader(pod));
            drop(newest);

            if has_files || is_wanted {
                let files = self.clone();
                let updated = pontoon_blocking::spawn(move || files.update(None)).await;
                let updated = updated.unwrap_or_else(|error| Err(error.into()));
                if let Some(error) = updated.as_ref().err().filter(|_| !has_failed) {
                    warn!(%error, "cannot show the logs or volumes of pods at the kubelet's paths");
                }
                has_failed = updated.is_err();
                has_files = updated.unwrap_or(true);
                tokio::time::sleep(PAUSE).await;
            }

            tokio::select! {
                Ok(()) = assignments.changed() => {}
                () = self.changed.notified(), if has_files => {}
                () = tokio::time::sleep(INTERVAL), if has_files => {}
                else => std::future::pending::<()>().await,
            }
        }
    }

    /// Returns whether any files may remain. `starting` is newer than what its worker has
    /// published. Blocking.
    fn update(&self, starting: Option<NodePod>) -> io::Result<bool> {
        let _guard = self.updating.lock();
        let assignments = self.assignments.borrow().clone();
        let assigned =
            assignments.pods.values().map(|pod| NodePod { pod: Arc::clone(pod), sandbox: None });
        let mut pods = NodePods::new();
        for found in assigned.chain((self.workers)()).chain(starting) {
            pods.insert(found.pod.metadata.uid.clone().unwrap_or_default(), found);
        }

        let log_readers = readers(&pods, |pod| self.reads_logs(pod));
        let volume_readers = readers(&pods, |pod| self.reads_volumes(pod));
        let logs = self.update_logs(&pods, log_readers.as_deref(), assignments.complete);
        let volumes = self.update_volumes(&pods, volume_readers.as_deref(), &assignments);
        let remain = log_readers.is_some() || volume_readers.is_some() || !assignments.complete;
        logs.and(volumes).map(|()| remain)
    }

    /// Until the assignments are complete, some pods are unknown, so nothing is removed.
    fn update_logs(
        &self,
        pods: &NodePods,
        readers: Option<&[u32]>,
        is_complete: bool,
    ) -> io::Result<()> {
        let Some(readers) = readers else {
            return if is_complete { self.logs.release(Path::new(HOST_LOGS)) } else { Ok(()) };
        };
        let logged: Vec<LoggedPod> =
            pods.values().filter_map(|it| logs::logged_pod(&self.config, &it.pod)).collect();
        let shown = self.logs.show(&logged, readers);
        if is_complete { shown.and(self.logs.retain(&logged)) } else { shown }
    }

    fn update_volumes(
        &self,
        pods: &NodePods,
        readers: Option<&[u32]>,
        assignments: &Assignments,
    ) -> io::Result<()> {
        let root = self.config.kubelet_dir.root();
        let (mut shown, mut result) = (Vec::<ShownPod>::new(), Ok(()));
        if let Some(readers) = readers {
            for NodePod { pod, sandbox } in pods.values() {
                shown.extend(volumes::shown_pod(&self.config, pod, *sandbox, assignments));
            }
            result = kubelet_volumes::show(root, &shown, readers);
        }
        if assignments.complete {
            result = result.and(kubelet_volumes::retain(root, &shown));
        }
        result
    }

    fn reads_logs(&self, pod: &Pod) -> bool {
        logs::reads_logs(&self.logs, pod)
    }

    fn reads_volumes(&self, pod: &Pod) -> bool {
        volumes::reads_volumes(&self.config.kubelet_dir, pod)
    }
}

/// The pids of the readers' sandboxes; `None` if no reader runs or is about to.
fn readers(pods: &NodePods, reads: impl Fn(&Pod) -> bool) -> Option<Vec<u32>> {
    let is_active = |found: &&NodePod| found.sandbox.is_some() || !found.pod.is_finished();
    let readers: Vec<&NodePod> =
        pods.values().filter(is_active).filter(|found| reads(&found.pod)).collect();
    (!readers.is_empty()).then(|| readers.iter().filter_map(|found| found.sandbox).collect())
}
