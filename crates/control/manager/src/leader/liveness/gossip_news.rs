//! What has changed in gossip, so that a change costs the leader no check of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_gossip::{GossipMember, GossipStatus, find_member};
use tokio::time::Instant;

/// From this size on, the leader probes suspects before gossip's verdict. Gossip waits longer in a
/// larger cluster, for a refutation to travel. The leader asks the node itself, and need not.
const LARGE_CLUSTER: usize = 100;
/// How long a node is suspected before that: the suspicion timeout of a small cluster.
const SUSPICION_MAX: Duration = Duration::from_secs(1);

/// The members as of the last check.
#[derive(Default)]
pub(super) struct GossipNews {
    members: Arc<Vec<GossipMember>>,
    /// When each suspect becomes overdue; `None` if it has.
    suspects: BTreeMap<String, Option<Instant>>,
}

impl GossipNews {
    /// Returns the members that are new, have another status, or have become overdue.
    pub(super) fn update(
        &mut self,
        members: &Arc<Vec<GossipMember>>,
        slowdown: u32,
        now: Instant,
    ) -> BTreeSet<String> {
        let former = std::mem::replace(&mut self.members, Arc::clone(members));
        // Both lists are sorted by name.
        let (mut former, mut changed) = (former.iter().peekable(), BTreeSet::new());
        for member in members.iter() {
            while former.next_if(|old| old.name < member.name).is_some() {}
            let old = former.next_if(|old| old.name == member.name);
            if old.is_some_and(|old| (old.status, old.since_ms) == (member.status, member.since_ms))
            {
                continue;
            }

            changed.insert(member.name.clone());
            if member.status == GossipStatus::Suspect && members.len() >= LARGE_CLUSTER {
                self.suspects.insert(member.name.clone(), Some(now + SUSPICION_MAX * slowdown));
            } else {
                self.suspects.remove(&member.name);
            }
        }

        for (name, deadline) in &mut self.suspects {
            if deadline.take_if(|deadline| *deadline <= now).is_some() {
                changed.insert(name.clone());
            }
        }
        changed
    }

    pub(super) fn status(&self, name: &str) -> Option<GossipStatus> {
        find_member(&self.members, name).map(|member| member.status)
    }

    /// Whether the member has been suspected for so long that the leader probes it.
    pub(super) fn is_overdue(&self, name: &str) -> bool {
        self.suspects.get(name) == Some(&None)
    }

    /// Waits until another suspect is overdue.
    pub(super) async fn next_deadline(&self) {
        match self.suspects.values().flatten().min() {
            Some(deadline) => tokio::time::sleep_until(*deadline).await,
            None => std::future::pending().await,
        }
    }
}
