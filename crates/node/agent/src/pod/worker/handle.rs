//! What the rest of the agent has of a pod worker: its handle, and snapshots of its pod.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use pontoon_agent_state::pod_spec::PodId;
use pontoon_agent_state::{Assignments, StartFailure};
use pontoon_model::volumes::{Sharing, claim_names};
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use super::{PodEvent, member};
use crate::pod::update::PodUpdate;
use crate::probe::health::ContainerHealth;
use crate::runtime::SandboxHandle;

/// A snapshot of a pod for the rest of the agent.
#[derive(Clone)]
pub(crate) struct PodSnapshot {
    pub pod: Arc<Pod>,
    pub status: PodStatus,
    pub sandbox: Option<Arc<dyn SandboxHandle>>,
    /// The image layers of its containers.
    pub layers: Vec<PathBuf>,
    /// The containers by name.
    pub containers: BTreeMap<String, ContainerSnapshot>,
}

/// A container in the snapshot of a pod.
#[derive(Clone, Default)]
pub(crate) struct ContainerSnapshot {
    pub restarts: u32,
    /// The container's id in the sandbox, if the container is running.
    pub running_id: Option<String>,
    /// The state of Docker's health check in the last run, if the container has one.
    pub health: Option<Arc<ContainerHealth>>,
    pub start_failure: Option<StartFailure>,
    /// The working directory and the volumes in its image's config.
    pub image_directory: String,
    pub image_volumes: Vec<String>,
    pub is_postgres: bool,
}

/// The agent's handle of a pod worker. Dropping it aborts the worker, and its containers keep
/// running.
pub(crate) struct PodHandle {
    pub id: PodId,
    pub updates: watch::Sender<PodUpdate>,
    pub pod_events: mpsc::UnboundedSender<PodEvent>,
    /// The pod in its record, if its sandbox has outlived the last daemon.
    pub recorded: Option<Arc<Pod>>,
    pub(super) snapshot: Arc<Mutex<Option<PodSnapshot>>>,
    pub(super) task: AbortOnDropHandle<()>,
}

impl PodHandle {
    /// The newest snapshot; `None` until the worker has published one.
    pub(crate) fn snapshot(&self) -> Option<PodSnapshot> {
        self.snapshot.lock().clone()
    }

    /// The recorded pod, until the worker has a snapshot. A silent shim delays that.
    pub(crate) fn recovering(&self) -> Option<Arc<Pod>> {
        let snapshot = self.snapshot.lock();
        self.recorded.clone().filter(|_| snapshot.is_none() && !self.is_finished())
    }

    /// Whether this pod is being stopped, and `newer` must wait for its end: both have the same
    /// name, or use a claim that only one node or pod may use, or run PostgreSQL on one volume.
    pub(crate) fn must_end_before(&self, newer: &Pod, assignments: &Assignments) -> bool {
        let update = self.updates.borrow();
        let namespace = &self.id.namespace;
        // A node that was cut off gets both changes at once, and this worker may not know yet.
        let is_deleted = || {
            let assigned = assignments.pods.get(&(namespace.clone(), self.id.name.clone()));
            assigned.is_some_and(|pod| pod.metadata.deletion_timestamp.is_some())
        };
        let runs_postgres = |snapshot: &PodSnapshot| {
            snapshot.containers.values().any(|it| it.is_postgres && it.running_id.is_some())
        };
        let is_postgres = self.snapshot.lock().as_ref().is_some_and(runs_postgres);
        if is_postgres
            && (update.stop.is_some() || is_deleted())
            && member::takes_over_volume(&update.pod, newer)
        {
            return true;
        }
        if update.stop.is_none() || newer.metadata.namespace.as_ref() != Some(namespace) {
            return false;
        }
        let is_exclusive = |claim: &String| {
            let claim = assignments.claims.get(&(namespace.clone(), claim.clone()));
            let spec = claim.and_then(|claim| claim.spec.as_ref());
            Sharing::of(spec.and_then(|spec| spec.access_modes.as_ref())) != Sharing::Cluster
        };
        let claims: Vec<String> = claim_names(newer).filter(is_exclusive).collect();
        newer.metadata.name.as_ref() == Some(&self.id.name)
            || claim_names(&update.pod).any(|claim| claims.contains(&claim))
    }

    /// Whether the worker has ended.
    pub(crate) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Sends the worker an update, if it has any change.
    pub(crate) fn update(&self, update: PodUpdate) {
        self.updates.send_if_modified(|current| {
            let is_changed = current.is_changed_by(&update);
            if is_changed {
                *current = update;
            }
            is_changed
        });
    }
}
