//! Lets a deleted pod finish its open requests before its grace period begins.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::OpenRequests;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::PodId;
use pontoon_network::{InboundConnection, Netns, inbound_connections};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::endpoints;

/// How often the pod's connections are read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Drain {
    pub id: PodId,
    pub pod: Arc<Pod>,
    pub netns: PathBuf,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    pub timeout: Duration,
}

impl Drain {
    /// Returns when the pod has no open request, or must not wait any longer.
    pub(super) async fn run(self) {
        let PodId { namespace, name, uid } = &self.id;
        let key = (namespace.clone(), name.clone());
        // After a forced deletion, a successor may be running already.
        let is_withdrawn = |newest: &Arc<Assignments>| {
            let assigned = newest.pods.get(&key).and_then(|pod| pod.metadata.uid.as_ref());
            newest.complete && assigned != Some(uid)
        };

        let mut assignments = self.assignments.clone();
        tokio::select! {
            _ = assignments.wait_for(is_withdrawn) => {}
            drained = timeout(self.timeout, self.wait_for_requests()) => if drained.is_err() {
                warn!(namespace, name, "stopping a pod whose drain timeout has passed");
            }
        }
    }

    async fn wait_for_requests(&self) {
        let began = Instant::now();
        endpoints::wait_for_removal(self.id.uid.clone(), self.assignments.clone()).await;

        let mut assignments = self.assignments.clone();
        let mut endpoints = endpoints::PodEndpoints::new(&self.id.uid);
        loop {
            let newest = assignments.borrow_and_update().clone();
            // Without a Service, nothing tells the proxies to close their connections.
            if !endpoints.is_listed(&newest) {
                return;
            }

            let requests = OpenRequests::of(&self.pod, &newest);
            let is_open = |connection: &_| requests.includes(connection, began.elapsed());
            loop {
                if !self.connections().await.iter().any(is_open) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
                if assignments.has_changed().unwrap_or(false) {
                    break;
                }
            }
        }
    }

    /// The connections to the pod's servers; none if they cannot be read.
    async fn connections(&self) -> Vec<InboundConnection> {
        let (netns, PodId { namespace, name, .. }) = (self.netns.clone(), self.id.clone());
        let read = move || {
            Netns::open(&netns).and_then(|netns| inbound_connections(&netns)).unwrap_or_else(
                |error| {
                    warn!(namespace, name, %error, "cannot wait for the open requests of a pod");
                    Vec::new()
                },
            )
        };
        pontoon_blocking::spawn(read).await.unwrap_or_default()
    }
}
