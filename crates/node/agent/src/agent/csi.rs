//! Connects the node's CSI volumes with the assignments, the reports and the pods' workers.

mod cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pontoon_agent_state::{Assignments, ProblemKind, same_objects};
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::{Csi, CsiCluster};
use pontoon_plugins::registry::{self, PluginHandler};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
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
/// How long a node that leaves waits for its drivers or its disks, and how often it looks.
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

    /// Writes out what the pods have left in the kernel's cache. As soon as this node has left its
    /// cluster, its volumes can be attached elsewhere.
    pub(super) async fn flush_csi_volumes(&self) {
        let volumes = self.csi().published().into_iter().filter(|(volume, ..)| !volume.is_block);
        let flush = |(_, path, _)| {
            spawn_blocking(move || {
                let directory = std::fs::File::open::<std::path::PathBuf>(path)?;
                std::io::Result::Ok(rustix::fs::syncfs(directory)?)
            })
        };
        if timeout(LEAVE_TIMEOUT, futures::future::join_all(volumes.map(flush))).await.is_err() {
            warn!("a CSI volume does not respond, and may lose its newest data");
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
