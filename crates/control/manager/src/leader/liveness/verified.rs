//! Which nodes have shown their certificates to this leader, and which are asked next.

use std::collections::{BTreeMap, HashSet};

use super::node_state::NodeState;

/// A lost node that gossip sees alive again may still be starting. If it does not show its
/// certificate in this number of checks, gossip is believed: its API may be blocked by a firewall.
const UNANSWERED_MAX: u32 = 10;
/// Most certificates that one check verifies. A new leader has to verify those of all nodes, and
/// thousands of TLS handshakes at once would all time out.
pub(super) const VERIFICATIONS_MAX: usize = 128;
/// Most nodes that one check probes although they are lost already.
pub(super) const LOST_PROBES_MAX: usize = 64;

/// The nodes whose certificates were checked after the last change of the trusted CAs. Gossip uses
/// another key, so a node that was locked out still seems to be alive for a while.
#[derive(Default)]
pub(super) struct VerifiedNodes {
    /// The [`pontoon_cluster::dialer::NodeDialer::trust_generation`] of the checks.
    trust_generation: u64,
    pub(super) names: HashSet<String>,
    /// How often each of the other nodes has not answered.
    unanswered: BTreeMap<String, u32>,
    /// How often each of them was asked.
    attempts: BTreeMap<String, u32>,
    /// The lost node that was probed last.
    last_lost: String,
}

impl VerifiedNodes {
    /// Forgets all nodes if the trusted CAs have changed.
    pub(super) fn follow_trust(&mut self, trust_generation: u64) {
        if self.trust_generation != trust_generation {
            *self = Self { trust_generation, ..Self::default() };
        }
    }

    /// Forgets all but these nodes.
    pub(super) fn forget_removed(&mut self, nodes: &[NodeState]) {
        let existing: HashSet<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        self.names.retain(|name| existing.contains(name.as_str()));
        self.unanswered.retain(|name, _| existing.contains(name.as_str()));
        self.attempts.retain(|name, _| existing.contains(name.as_str()));
    }

    pub(super) fn add(&mut self, node: String) {
        self.forget(&node);
        self.names.insert(node);
    }

    pub(super) fn forget(&mut self, node: &str) {
        self.unanswered.remove(node);
        self.attempts.remove(node);
        self.names.remove(node);
    }

    /// Chooses the nodes to verify in one check: those that were asked least often, and of these
    /// first the ones that count as lost until then.
    pub(super) fn take_turns<'n>(&mut self, mut nodes: Vec<&'n NodeState>) -> Vec<&'n NodeState> {
        nodes.sort_by_cached_key(|node| (self.attempts.get(&node.name).copied(), !node.was_lost()));
        nodes.truncate(VERIFICATIONS_MAX);
        for node in &nodes {
            let attempts = self.attempts.entry(node.name.clone()).or_default();
            *attempts = attempts.saturating_add(1);
        }
        nodes
    }

    /// Chooses the lost nodes to probe in one check: those whose names come next.
    pub(super) fn take_turns_of_lost<'n>(
        &mut self,
        mut nodes: Vec<&'n NodeState>,
    ) -> Vec<&'n NodeState> {
        if nodes.len() > LOST_PROBES_MAX {
            nodes.sort_by_key(|&node| (node.name <= self.last_lost, &node.name));
            nodes.truncate(LOST_PROBES_MAX);
            self.last_lost.clone_from(&nodes[LOST_PROBES_MAX - 1].name);
        }
        nodes
    }

    /// Counts a check without an answer. Returns whether there were enough of them.
    pub(super) fn give_up(&mut self, node: &str) -> bool {
        let count = self.unanswered.entry(node.to_owned()).or_default();
        *count = count.saturating_add(1);
        *count > UNANSWERED_MAX
    }
}
