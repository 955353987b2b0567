//! Adds to each bad path what the host's firewall and routes have to do with it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pontoon_agent_state::Assignments;
use pontoon_model::paths::{FirewallFinding, PathFault, PathReport};

use crate::network::NodeNetwork;

/// The report of an earlier daemon stands until this daemon could have found the same faults.
const FIRST_DELAY: Duration = Duration::from_secs(11);
const INTERVAL: Duration = Duration::from_secs(1);
/// For how long the evidence for a path holds. A large firewall takes a while to evaluate.
const EVIDENCE_LIFETIME: Duration = Duration::from_secs(15);
/// After this time, the other paths wait for the next pass, so that the probes go on.
const EVIDENCE_BUDGET: Duration = Duration::from_millis(200);

pub(super) struct Reporter {
    due_at: Instant,
    /// By the names of the peers.
    evidence: BTreeMap<String, Evidence>,
}

struct Evidence {
    found_at: Instant,
    firewall: FirewallFinding,
    routing: Option<String>,
}

impl Reporter {
    pub(super) fn new() -> Self {
        Self { due_at: Instant::now() + FIRST_DELAY, evidence: BTreeMap::new() }
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.due_at
    }

    /// The whole report; `None` without bad paths.
    pub(super) async fn explain(
        &mut self,
        network: &NodeNetwork,
        assignments: &Assignments,
        mut report: PathReport,
    ) -> Option<PathReport> {
        let mut former = std::mem::take(&mut self.evidence);
        let deadline = Instant::now() + EVIDENCE_BUDGET;
        for (node, path) in &mut report.paths {
            let mut evidence = former.remove(node);
            let is_fresh = |known: &Evidence| known.found_at.elapsed() < EVIDENCE_LIFETIME;
            if !evidence.as_ref().is_some_and(is_fresh) && Instant::now() < deadline {
                evidence = Some(Evidence {
                    firewall: match path.fault {
                        PathFault::TunnelCut => {
                            network.firewall_at_tunnel_port(assignments, node).await
                        }
                        _ => network.firewall_for(assignments, node).await,
                    },
                    routing: network.routing_fault(assignments, node).await,
                    found_at: Instant::now(),
                });
            }

            let Some(evidence) = evidence else { continue };
            (path.firewall, path.routing) = (evidence.firewall.clone(), evidence.routing.clone());
            self.evidence.insert(node.clone(), evidence);
        }

        self.due_at = Instant::now() + INTERVAL;
        Some(report).filter(|report| !report.paths.is_empty())
    }
}
