//! Connects the [kubelet's files](crate::kubelet_files) to the agent's pod workers.

use std::sync::Arc;

use pontoon_agent_state::Assignments;
use tokio::sync::watch;

use super::Agent;
use crate::kubelet_files::{KubeletFiles, NodePod};
use crate::pod::worker::PodHandle;

fn node_pod(handle: &PodHandle) -> NodePod {
    let pod = handle.updates.borrow().pod.clone();
    let sandbox = handle.snapshot().and_then(|snapshot| snapshot.sandbox);
    NodePod { pod, sandbox: sandbox.map(|sandbox| sandbox.pid()) }
}

impl Agent {
    pub(super) fn kubelet_files(
        &self,
        assignments: watch::Receiver<Arc<Assignments>>,
    ) -> Arc<KubeletFiles> {
        // The agent owns the workers that call this.
        let inner = Arc::downgrade(&self.inner);
        let workers = move || -> Vec<NodePod> {
            let Some(inner) = inner.upgrade() else { return Vec::new() };
            let agent = Self { inner };
            let workers = agent.lock();
            workers.values().map(node_pod).collect()
        };
        Arc::new(KubeletFiles::new(self.config().clone(), assignments, Box::new(workers)))
    }
}
