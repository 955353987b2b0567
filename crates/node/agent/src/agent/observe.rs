//! The node's pods and their changes, for the APIs that this node serves itself.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Report;
use tokio::sync::broadcast;

use super::Agent;
use crate::pod::worker::{PodHandle, PodSnapshot};

impl Agent {
    /// The pods on this node with their newest status, which may be that of the last daemon.
    #[must_use]
    pub fn pods(&self) -> Vec<Pod> {
        let with_status = |snapshot: PodSnapshot| Pod {
            status: Some(snapshot.status),
            ..(*snapshot.pod).clone()
        };
        let pod = |handle: &PodHandle| match handle.recovering() {
            Some(recorded) => Some(Arc::unwrap_or_clone(recorded)),
            None => handle.snapshot().map(with_status),
        };
        self.lock().values().filter_map(pod).collect()
    }

    /// The pod with this uid as it was assigned. Its status may be outdated.
    #[must_use]
    pub fn pod(&self, uid: &str) -> Option<Arc<Pod>> {
        Some(self.lock().get(uid)?.snapshot()?.pod)
    }

    /// Subscribes to the reports to the managers. Receives each as soon as it is queued.
    #[must_use]
    pub fn watch_reports(&self) -> broadcast::Receiver<Report> {
        self.inner.report_queue.subscribe()
    }
}
