//! What has changed in gossip, so that a change costs the leader no check of all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_gossip::{GossipMember, GossipStatus, find_member};

/// The members as of the last check.
#[derive(Default)]
pub(super) struct GossipNews {
    members: Arc<Vec<GossipMember>>,
}

impl GossipNews {
    /// Returns the members that are new, or have another status.
    pub(super) fn update(&mut self, members: &Arc<Vec<GossipMember>>) -> BTreeSet<String> {
        let former = std::mem::replace(&mut self.members, Arc::clone(members));
        // Both lists are sorted by name.
        let (mut former, mut changed) = (former.iter().peekable(), BTreeSet::new());
        for member in members.iter() {
            while former.next_if(|old| old.name < member.name).is_some() {}
            let old = former.next_if(|old| old.name == member.name);
            if old.is_none_or(|old| old.status != member.status) {
                changed.insert(member.name.clone());
            }
        }
        changed
    }

    pub(super) fn status(&self, name: &str) -> Option<GossipStatus> {
        find_member(&self.members, name).map(|member| member.status)
    }
}
