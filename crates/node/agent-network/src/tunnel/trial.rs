//! A node's part in a trial of the tunnel. The trial is only in memory, and ends by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_agent_state::Assignments;
use pontoon_model::tunnel::trial::{TrialLink, TrialReport, TrialRequest};
use pontoon_tunnel::TunnelState;
use tokio::sync::watch;

use crate::network::NodeNetwork;

/// How long a trial lasts after the manager's last request.
const LEASE: Duration = Duration::from_secs(45);

/// Builds the tunnel beside the plain overlay when a manager asks for that.
pub struct TunnelTrial {
    network: Arc<NodeNetwork>,
    state: watch::Receiver<TunnelState>,
    /// The nodes to probe; none outside of a trial.
    peers: watch::Sender<BTreeSet<String>>,
    /// `None` until the node's networking runs.
    assignments: Mutex<Option<watch::Receiver<Arc<Assignments>>>>,
}

impl TunnelTrial {
    pub(crate) fn new(network: Arc<NodeNetwork>, state: watch::Receiver<TunnelState>) -> Self {
        Self { network, state, peers: watch::Sender::default(), assignments: Mutex::default() }
    }

    /// Begins, prolongs or ends the trial, and returns what the tunnel has found so far.
    pub async fn handle(&self, request: TrialRequest) -> TrialReport {
        self.peers.send_replace(request.peers.clone());
        let TunnelState { status, problem, .. } = self.state.borrow().clone();
        let mut report = TrialReport { problem, links: BTreeMap::new() };
        let assignments = self.assignments.lock().as_ref().map(|newest| newest.borrow().clone());
        let Some((status, assignments)) = status.zip(assignments) else {
            return report;
        };

        for node in request.peers {
            let Some(link) = status.links.get(&node) else { continue };
            let is_answered = link.round_trip_ms.is_some();
            let mut link = TrialLink {
                endpoint: assignments.tunnel.get(&node).and_then(|peer| peer.endpoint),
                is_answered,
                hears_peer: is_answered || link.hears_peer == Some(true),
                ..TrialLink::default()
            };

            if request.checks_firewall {
                let network = &self.network;
                link.overlay_firewall = network.firewall_inside_tunnel(&assignments, &node).await;
                if !is_answered {
                    link.port_firewall = network.firewall_at_tunnel_port(&assignments, &node).await;
                }
            }
            report.links.insert(node, link);
        }
        report
    }

    pub(super) fn peers(&self) -> watch::Receiver<BTreeSet<String>> {
        self.peers.subscribe()
    }

    pub(super) fn end(&self) {
        self.peers.send_if_modified(|peers| !std::mem::take(peers).is_empty());
    }

    /// Ends each trial that its manager has abandoned. Never returns.
    pub(super) async fn run(&self, assignments: watch::Receiver<Arc<Assignments>>) {
        *self.assignments.lock() = Some(assignments);
        let mut requests = self.peers();
        while requests.wait_for(|peers| !peers.is_empty()).await.is_ok() {
            if tokio::time::timeout(LEASE, requests.changed()).await.is_err() {
                self.end();
            }
        }
    }
}
