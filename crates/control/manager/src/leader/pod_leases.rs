//! The leader's side of the lease that nodes have on pods that must not run on two nodes at the
//! same time (decision 25): computes when a node that sends no heartbeats has certainly stopped
//! them, so that they can be replaced.

use std::collections::HashMap;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

use super::liveness::NodeState;
use crate::report::HEARTBEAT_SECONDS;
use crate::view::View;

/// How long a node keeps such pods after the last report that a manager has accepted.
pub const LEASE: Duration = Duration::from_secs(300);
/// Additional time, because not every heartbeat is written to the Node object, and clocks differ.
const MARGIN: Duration = Duration::from_secs(30 + 2 * HEARTBEAT_SECONDS.unsigned_abs());

/// The last heartbeat of each node, and when this manager first saw it.
#[derive(Default)]
pub(super) struct PodLeases(HashMap<String, (Option<Timestamp>, Instant)>);

impl PodLeases {
    /// Records in the watch cache which leases have ended.
    pub(super) fn update(&mut self, nodes: &[NodeState], view: &View, now: Instant) {
        for (node, has_ended) in self.check(nodes, now) {
            let was_ended = view.read().is_expired(&node);
            if was_ended == has_ended {
                continue;
            }
            if has_ended {
                tracing::warn!(node, "the node's lease on pods that may run only once has ended");
            }
            view.change(|cache| cache.set_expired(&node, has_ended));
        }
    }

    /// All nodes, and whether they had a lease that has certainly ended.
    fn check(&mut self, nodes: &[NodeState], now: Instant) -> Vec<(String, bool)> {
        let mut updated = HashMap::with_capacity(nodes.len());
        for node in nodes {
            let first_seen = match self.0.get(&node.name) {
                Some((heartbeat, first_seen)) if *heartbeat == node.heartbeat => *first_seen,
                _ => now,
            };
            updated.insert(node.name.clone(), (node.heartbeat, first_seen));
        }
        self.0 = updated;
        let is_silent = |node: &NodeState| {
            let known = self.0.get(&node.name);
            known.is_some_and(|(_, since)| now.duration_since(*since) > LEASE + MARGIN)
        };
        nodes.iter().map(|node| (node.name.clone(), node.has_lease && is_silent(node))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_some_time_after_the_last_heartbeat() {
        let start = Instant::now();
        let mut leases = PodLeases::default();
        let mut has_ended = |heartbeat: i64, seconds: u64| {
            let heartbeat = Timestamp::from_second(heartbeat).ok();
            let node = NodeState { name: "n".to_owned(), heartbeat, ..NodeState::default() };
            let nodes = [NodeState { has_lease: true, ..node }];
            leases.check(&nodes, start + Duration::from_secs(seconds))[0].1
        };
        assert!(!has_ended(7, 0));
        assert!(!has_ended(7, 450));
        assert!(has_ended(7, 451));
        assert!(!has_ended(8, 452), "the node reports again");
        let without_lease = [NodeState { name: "n".to_owned(), ..NodeState::default() }];
        leases.check(&without_lease, start);
        let later = start + Duration::from_secs(1000);
        assert_eq!(leases.check(&without_lease, later), [("n".to_owned(), false)]);
    }
}
