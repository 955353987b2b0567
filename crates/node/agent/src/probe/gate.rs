//! A standby's gate refuses every client, and so also the node's TCP probes. Such a server passes
//! them as long as it listens.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_network::{Netns, tcp_listeners};
use tokio::sync::watch;

/// A pod, which may join a pair of database servers at any time.
#[derive(Clone)]
pub(crate) struct GateCheck {
    pub pod: Arc<Pod>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
}

impl GateCheck {
    pub(super) async fn listens_behind_gate(&self, netns: PathBuf, port: u16) -> bool {
        if !self.is_gated(port) {
            return false;
        }
        let listeners = pontoon_blocking::spawn(move || tcp_listeners(&Netns::open(&netns)?)).await;
        matches!(listeners, Ok(Ok(all)) if all.iter().any(|listener| listener.port == port))
    }

    fn is_gated(&self, port: u16) -> bool {
        let assignments = self.assignments.borrow();
        let mut pairs = assignments.pairs.values();
        pairs.any(|pair| pair.spec.port == port && pair.seat_of_pod(&self.pod).is_some())
    }
}
