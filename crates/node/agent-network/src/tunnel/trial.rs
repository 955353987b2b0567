//! A node's part in a trial of the tunnel. The trial is only in memory, and ends by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_agent_state::Assignments;
use pontoon_model::tunnel::TunnelLink;
use pontoon_model::tunnel::trial::{TrialLink, TrialReport, TrialRequest};
use pontoon_tunnel::{Contact, TunnelState};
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
    /// The time of the first request; `None` after the last, which checks the firewall.
    began: Mutex<Option<Instant>>,
    /// `None` until the node's networking runs.
    assignments: Mutex<Option<watch::Receiver<Arc<Assignments>>>>,
}

impl TunnelTrial {
    pub(crate) fn new(network: Arc<NodeNetwork>, state: watch::Receiver<TunnelState>) -> Self {
        Self {
            network,
            state,
            peers: watch::Sender::default(),
            began: Mutex::default(),
            assignments: Mutex::default(),
        }
    }

    /// Begins, prolongs or ends the trial, and returns what the tunnel has found so far.
    pub async fn handle(&self, request: TrialRequest) -> TrialReport {
        self.peers.send_replace(request.peers.clone());
        let began = *self.began.lock().get_or_insert_with(Instant::now);
        if request.checks_firewall || request.peers.is_empty() {
            *self.began.lock() = None;
        }

        let TunnelState { status, contacts, problem, .. } = self.state.borrow().clone();
        let mut report = TrialReport { problem, links: BTreeMap::new() };
        let assignments = self.assignments.lock().as_ref().map(|newest| newest.borrow().clone());
        let Some((status, assignments)) = status.zip(assignments) else {
            return report;
        };

        for node in request.peers {
            let Some(link) = status.links.get(&node) else { continue };
            let contact = contacts.get(&node).copied().unwrap_or_default();
            let mut link = TrialLink {
                endpoint: assignments.tunnel.get(&node).and_then(|peer| peer.endpoint),
                ..found_since(began, link, contact)
            };

            if request.checks_firewall {
                let network = &self.network;
                link.overlay_firewall = network.firewall_inside_tunnel(&assignments, &node).await;
                if !link.is_answered {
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
        *self.began.lock() = None;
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

/// The tunnel may already run for an encrypted network. What it heard before proves nothing.
fn found_since(began: Instant, link: &TunnelLink, contact: Contact) -> TrialLink {
    let is_answered = link.round_trip_ms.is_some() && contact.answered >= Some(began);
    let is_heard = link.hears_peer == Some(true) && contact.heard >= Some(began);
    TrialLink { is_answered, hears_peer: is_answered || is_heard, ..TrialLink::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_arrives_during_the_trial_counts() {
        let now = Instant::now();
        let [before, began, after] = [0, 1, 2].map(|seconds| now + Duration::from_secs(seconds));
        let link = TunnelLink {
            round_trip_ms: Some(1.0),
            hears_peer: Some(true),
            ..TunnelLink::default()
        };

        for (answered, heard, expected) in [
            (before, before, (false, false)),
            (before, after, (false, true)),
            (after, before, (true, true)),
        ] {
            let contact = Contact { answered: Some(answered), heard: Some(heard) };
            let found = found_since(began, &link, contact);
            assert_eq!((found.is_answered, found.hears_peer), expected);
        }
    }
}
