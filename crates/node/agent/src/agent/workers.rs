//! Starts and stops the pod workers as the assignments change.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{PodId, is_docker_container, uses_host_network};
use pontoon_agent_state::{Assignments, same_objects};
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::PodDirs;
use tokio_util::sync::CancellationToken;

use super::Agent;
use crate::local;
use crate::pod::record::PodRecord;
use crate::pod::update::PodUpdate;
use crate::pod::worker::{PodHandle, PodWorker, RecoveredPod, has_no_network};
use crate::shared::WorkerContext;

impl Agent {
    /// Starts and stops pods by the newest assignments, and sends each pod worker what has changed
    /// since `applied`.
    pub(super) fn sync_pods(
        &self,
        newest: &Assignments,
        applied: &Assignments,
        shared: &Arc<WorkerContext>,
        shutdown: &CancellationToken,
    ) {
        let mut pods = self.lock();
        // A local pod that was removed just now is forgotten first. It would start again.
        let is_listed = |handle: &PodHandle| {
            let PodUpdate { pod, stop, .. } = &*handle.updates.borrow();
            stop.is_some()
                && is_docker_container(pod)
                && newest.pods.contains_key(&local::key_of(pod))
        };
        pods.retain(|_, handle| !handle.is_finished() || is_listed(handle));
        // Until a manager has sent the assignments, only the local pods are known.
        let is_known = |pod: &Pod| newest.complete || is_docker_container(pod);
        let has_same_files = same_objects(&newest.config_maps, &applied.config_maps)
            && same_objects(&newest.secrets, &applied.secrets)
            && same_objects(&newest.claims, &applied.claims);
        let assigned: HashSet<&str> =
            newest.pods.values().filter_map(|pod| pod.metadata.uid.as_deref()).collect();
        // First, so that new pods wait for these.
        for (_, handle) in pods.iter().filter(|(uid, _)| !assigned.contains(uid.as_str())) {
            let pod = handle.updates.borrow().pod.clone();
            if is_known(&pod) {
                handle.update(PodUpdate::unassigned(&pod));
            }
        }
        for (key, pod) in newest.pods.iter().filter(|(_, pod)| is_known(pod)) {
            let Some(uid) = pod.metadata.uid.as_deref() else { continue };
            let is_unchanged =
                has_same_files && applied.pods.get(key).is_some_and(|old| Arc::ptr_eq(old, pod));
            match pods.get(uid) {
                Some(_) if is_unchanged => {}
                Some(handle) => handle.update(PodUpdate::assigned(pod, newest)),
                None => {
                    let must_wait = pods.values().any(|older| older.must_end_before(pod, newest));
                    let Some(id) = PodId::of(pod).filter(|_| !must_wait) else { continue };
                    let update = PodUpdate::assigned(pod, newest);
                    if let Some(handle) = self.start_pod(id, update, shared, shutdown) {
                        pods.insert(uid.to_owned(), handle);
                    }
                }
            }
        }
    }

    /// Ends the pods of an earlier daemon that are neither assigned nor running. Returns the uids
    /// of those that have left a directory, but no record.
    pub(super) fn end_stale_pods(
        &self,
        newest: &Assignments,
        shared: &Arc<WorkerContext>,
        shutdown: &CancellationToken,
    ) -> BTreeSet<String> {
        let assigned: HashSet<String> =
            newest.pods.values().filter_map(|pod| PodId::of(pod)).map(|id| id.uid).collect();
        let mut pods = self.lock();
        let is_stale = |uid: &str| !assigned.contains(uid) && !pods.contains_key(uid);
        let data_dir = &self.inner.config.data_dir;
        let records: Vec<_> =
            PodRecord::read_all(data_dir).into_iter().filter(|(id, _)| is_stale(&id.uid)).collect();
        let mut abandoned = PodDirs::uids(data_dir, &self.inner.config.run_dir);
        abandoned.retain(|uid| is_stale(uid));

        for (id, record) in records {
            let (uid, update) = (id.uid.clone(), PodUpdate::unassigned(&record.pod));
            let recovered = Some(RecoveredPod { state: record.state, sandbox: None });
            let handle = PodWorker::spawn(id, update, recovered, shared.clone(), shutdown.clone());
            abandoned.remove(&uid);
            pods.insert(uid, handle);
        }
        abandoned
    }

    /// Starts a pod's worker, except for a pod in a terminal phase: such a pod must not run again
    /// only because this node has no record of it.
    fn start_pod(
        &self,
        id: PodId,
        update: PodUpdate,
        shared: &Arc<WorkerContext>,
        shutdown: &CancellationToken,
    ) -> Option<PodHandle> {
        if self.inner.shutdowns.load(Ordering::Acquire) > 0 {
            return None;
        }
        let directory = self.inner.config.data_dir.join("pods").join(&id.uid);
        let record = PodRecord::read(&directory);
        let must_stop = update.stop.is_some();
        if record.is_none() && update.pod.is_finished() && !must_stop {
            return None;
        }
        // A pod waits until the node's network is up. The node's status says why the network is
        // down.
        let needs_network = !uses_host_network(&update.pod) && !has_no_network(&update.pod);
        let can_run = *self.inner.networking.up().borrow() || !needs_network;
        if !can_run && !must_stop {
            return None;
        }
        let recovered = record.map(|record| RecoveredPod { state: record.state, sandbox: None });
        Some(PodWorker::spawn(id, update, recovered, shared.clone(), shutdown.clone()))
    }
}
