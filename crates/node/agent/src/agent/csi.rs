//! Connects the node's CSI volumes with the assignments, the reports and the pods' workers.

mod cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::spec;
use pontoon_agent_state::{Assignments, ProblemKind, same_objects};
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::{Csi, CsiCluster};
use pontoon_plugins::KUBELET_DIR;
use pontoon_plugins::registry::{self, PluginHandler};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Agent;
use cluster::NodeCluster;

/// How long the running drivers get to register with a new daemon, before it reports those that
/// have. Otherwise the others would vanish from the cluster for a moment.
const REGISTRATION_TIME: Duration = Duration::from_secs(2);
/// The shortest `nodeAllocatableUpdatePeriodSeconds`.
const LIMIT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a shutdown waits for the drivers, beyond the pods' grace period.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the removal of a node waits for them, and how often both look.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
const LEAVE_INTERVAL: Duration = Duration::from_millis(50);

type AssignmentWatch = watch::Receiver<Arc<Assignments>>;

impl Agent {
    pub(crate) fn csi(&self) -> &Csi {
        self.inner.volumes.csi()
    }

    fn csi_cluster(&self, assignments: AssignmentWatch) -> Arc<dyn CsiCluster> {
        Arc::new(NodeCluster { agent: self.clone(), assignments })
    }

    /// Finds the volumes of an earlier daemon. Without that knowledge, no driver may be called.
    pub(super) async fn load_csi_volumes(&self, assignments: &AssignmentWatch) -> bool {
        if !self.inner.config.in_cluster {
            return false;
        }

        let loaded = self.csi().load(&*self.csi_cluster(assignments.clone())).await;
        match &loaded {
            Ok(()) => self.inner.report_queue.csi().mark_recovered(),
            Err(error) => {
                let path = self.inner.config.kubelet_dir.root().display();
                let problem = format!(
                    "CSI volumes do not work: cannot read {path}: {error}; mend that, and restart \
                     the daemon"
                );
                self.set_problem(ProblemKind::KubeletDir, Some(problem));
            }
        }
        loaded.is_ok()
    }

    /// Serves the CSI volumes until `shutdown`.
    pub(super) async fn serve_csi(self, assignments: AssignmentWatch, shutdown: CancellationToken) {
        tokio::select! {
            // The drivers are deregistered at the shutdown, which the managers must not hear.
            biased;
            () = shutdown.cancelled() => {}
            () = self.csi().run(self.csi_cluster(assignments.clone())) => {}
            () = self.follow_assignments(assignments.clone()) => {}
            () = self.report_drivers() => {}
            () = self.refresh_limits(assignments) => {}
        }
    }

    async fn follow_assignments(&self, mut assignments: AssignmentWatch) {
        let mut known = Arc::<Assignments>::default();
        loop {
            let newest = assignments.borrow_and_update().clone();
            if !self.csi().is_empty() && !is_same_for_volumes(&known, &newest) {
                self.csi().retry_waiting();
            }
            // A cluster without plugins has no use for the directory.
            if let Some(problem) = self.inner.config.kubelet_dir.problem()
                && !same_objects(&known.pods, &newest.pods)
            {
                let is_used = newest.pods.values().any(|pod| self.mounts_kubelet_dir(pod));
                self.set_problem(ProblemKind::KubeletDir, is_used.then(|| problem.to_owned()));
            }
            known = newest;
            if assignments.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn report_drivers(&self) {
        let drivers = self.csi().drivers();
        let mut changes = drivers.subscribe();
        sleep(REGISTRATION_TIME).await;
        loop {
            self.inner.report_queue.csi().set_drivers(drivers.infos());
            // This cannot fail: the agent owns the sender.
            changes.changed().await.ok();
        }
    }

    /// Asks the drivers for their limits as often as their CSIDrivers say.
    async fn refresh_limits(&self, assignments: AssignmentWatch) {
        let drivers = self.csi().drivers();
        let (mut changes, mut asked) = (drivers.subscribe(), BTreeMap::new());
        loop {
            let infos = drivers.infos();
            asked.retain(|name, _| infos.iter().any(|info| info.name == *name));
            if infos.is_empty() {
                changes.changed().await.ok();
                continue;
            }

            for info in infos {
                let key = (String::new(), info.name);
                let object = assignments.borrow().csi_drivers.get(&key).cloned();
                let period = object.and_then(|it| it.spec.node_allocatable_update_period_seconds);
                let Some(period) = period.map(i64::unsigned_abs) else { continue };
                let last = asked.entry(key.1.clone()).or_insert_with(Instant::now);
                if last.elapsed().as_secs() >= period {
                    *last = Instant::now();
                    drivers.refresh_limit(&key.1).await;
                }
            }
            sleep(LIMIT_INTERVAL).await;
        }
    }

    /// Releases the volumes of the pods that have ended or gone without a worker that would do so,
    /// as while the machine was off.
    pub(super) fn release_forgotten_volumes(&self, assignments: &Assignments) {
        let mut uids = self.csi().pods();
        if uids.is_empty() || !assignments.complete {
            return;
        }

        let mut finished = BTreeSet::new();
        for pod in assignments.pods.values() {
            let Some(uid) = &pod.metadata.uid else { continue };
            match pod.is_finished() {
                true => finished.insert(uid),
                false => uids.remove(uid),
            };
        }
        // Processes may have survived in a sandbox that could not be removed.
        let (leftovers, workers) = (self.inner.runtime.leftovers(), self.lock());
        uids.retain(|uid| {
            let has_no_sandbox = || workers.get(uid)?.snapshot().map(|it| it.sandbox.is_none());
            let has_ended = finished.contains(uid) && has_no_sandbox() == Some(true);
            !leftovers.contains_key(uid) && (has_ended || !workers.contains_key(uid))
        });
        drop(workers);

        for uid in uids {
            self.csi().release_pod(&uid);
        }
    }

    fn mounts_kubelet_dir(&self, pod: &Pod) -> bool {
        let root = self.inner.config.kubelet_dir.root();
        let sources = spec(pod).volumes.iter().flatten().filter_map(|it| it.host_path.as_ref());
        let mut paths = sources.map(|source| Path::new(&source.path));
        paths.any(|path| path.starts_with(KUBELET_DIR) || path.starts_with(root))
    }

    /// The uids of the pods that stop last at a shutdown, because volumes of others may need them:
    /// those that mount the kubelet's directory, and the critical ones.
    pub(super) fn pods_behind_volumes(&self) -> BTreeSet<String> {
        if self.csi().is_empty() {
            return BTreeSet::new();
        }

        let users = self.csi().pods();
        let is_needed = |pod: &Pod| {
            let class = spec(pod).priority_class_name.as_deref().unwrap_or_default();
            self.mounts_kubelet_dir(pod) || class.starts_with("system-")
        };
        let workers = self.lock();
        let needed = workers.iter().filter(|(_, worker)| is_needed(&worker.updates.borrow().pod));
        needed.map(|(uid, _)| uid).filter(|uid| !users.contains(*uid)).cloned().collect()
    }

    /// Waits a little for the drivers to release the volumes of the pods that have stopped. If they
    /// do not, the kernel's cache is written out: the volumes may soon be attached elsewhere.
    pub(super) async fn wait_for_released_volumes(&self) {
        let released = async {
            while self.csi().is_releasing() {
                sleep(LEAVE_INTERVAL).await;
            }
        };
        if timeout(SHUTDOWN_TIMEOUT, released).await.is_err() {
            warn!("a CSI driver has not released its volumes yet");
            // Not on a thread of the runtime, whose end would wait for a disk that hangs.
            drop(std::thread::Builder::new().name("sync".to_owned()).spawn(rustix::fs::sync));
        }
    }

    /// Removes the pods that have CSI volumes, and lets the drivers, which may be pods too, release
    /// the volumes. What stays is unmounted when all pods are gone. The agent must not be running.
    pub(super) async fn release_all_csi_volumes(&self) {
        let cluster = self.csi_cluster(watch::channel(Arc::default()).1);
        if self.csi().load(&*cluster).await.is_err() || self.csi().is_empty() {
            return;
        }

        let uids = self.csi().pods();
        for sandbox in self.inner.runtime.recover().await.unwrap_or_default() {
            if uids.contains(sandbox.id()) {
                // If that fails, it is one of the leftovers.
                drop(sandbox.remove().await);
            }
        }
        let (leftovers, silent) = (self.inner.runtime.leftovers(), self.inner.runtime.silent());
        for uid in uids.iter().filter(|uid| !leftovers.contains_key(*uid) && !silent.contains(*uid))
        {
            self.csi().release_pod(uid);
        }

        let handler: Arc<dyn PluginHandler> = self.csi().drivers().clone();
        let released = async {
            while !self.csi().is_empty() {
                sleep(LEAVE_INTERVAL).await;
            }
        };
        tokio::select! {
            () = registry::watch(self.inner.config.kubelet_dir.clone(), vec![handler]).boxed() => {}
            () = self.csi().run(cluster).boxed() => {}
            () = released => {}
            () = sleep(LEAVE_TIMEOUT) => warn!("unmounting CSI volumes without their drivers"),
        }
    }
}

/// Whether nothing has changed that a volume can wait for.
fn is_same_for_volumes(a: &Assignments, b: &Assignments) -> bool {
    a.complete == b.complete
        && a.node.as_ref().map(Arc::as_ptr) == b.node.as_ref().map(Arc::as_ptr)
        && same_objects(&a.attachments, &b.attachments)
        && same_objects(&a.csi_drivers, &b.csi_drivers)
        && same_objects(&a.claims, &b.claims)
        && same_objects(&a.volumes, &b.volumes)
        && same_objects(&a.secrets, &b.secrets)
}
