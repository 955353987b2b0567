//! What the leader has found out about the nodes. None of this is stored.

use std::sync::Arc;

use pontoon_model::resource;

use super::{Cache, CacheChange};
use crate::key::Key;

/// What the leader knows about a node, from gossip, its own checks and the node's reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The daemon responds and the agent reports.
    Alive,
    /// The daemon responds, but the agent has not reported for too long.
    AgentSilent,
    /// The machine responds, but the daemon does not. Containers survive that.
    DaemonDown,
    /// The machine does not respond, or has no valid certificate of the node.
    Lost,
}

impl Cache {
    /// Sets a node's liveness, and returns a change if it differs and the node exists.
    pub fn set_liveness(&mut self, node: &str, liveness: Liveness) -> Option<CacheChange> {
        let previous = self.liveness.insert(node.to_owned(), liveness);
        let key = Key::new(resource::NODES, None, node);
        let entry = self.entry(&key)?;
        let has_changed = previous != Some(liveness);
        let (old, new) = (Some(Arc::clone(entry)), Some(Arc::clone(entry)));
        has_changed.then_some(CacheChange { key, old, new, liveness_changed: true })
    }

    /// Begins a term of this manager as the leader. Forgets the liveness of the nodes from an
    /// earlier term: it may be outdated, and nodes would lose their pods because of it.
    pub fn begin_term(&mut self, term: u64) {
        self.term = term;
        self.liveness.clear();
        self.expired.clear();
    }

    /// Records whether a node's lease on its pods has certainly ended. Returns a change of the
    /// node's liveness if that is new and the node exists.
    pub fn set_expired(&mut self, node: &str, is_expired: bool) -> Option<CacheChange> {
        let has_changed = if is_expired {
            self.expired.insert(node.to_owned())
        } else {
            self.expired.remove(node)
        };
        let key = Key::new(resource::NODES, None, node);
        let entry = self.entry(&key).filter(|_| has_changed)?;
        let (old, new) = (Some(Arc::clone(entry)), Some(Arc::clone(entry)));
        Some(CacheChange { key, old, new, liveness_changed: true })
    }

    /// Whether a node's lease on its pods has certainly ended.
    pub fn is_expired(&self, node: &str) -> bool {
        self.expired.contains(node)
    }

    pub fn liveness(&self, node: &str) -> Option<Liveness> {
        self.liveness.get(node).copied()
    }

    /// Whether the node is known to be lost.
    pub fn is_lost(&self, node: &str) -> bool {
        self.liveness(node) == Some(Liveness::Lost)
    }

    /// A new node does not inherit the failure of a removed node with its name. Until then, the
    /// failure still applies to the pods that the removed node has left.
    pub(super) fn forget_failure(&mut self, node: &str) {
        self.expired.remove(node);
        if self.liveness(node) != Some(Liveness::Alive) {
            self.liveness.remove(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use serde_json::json;

    use super::*;

    fn put_node(cache: &mut Cache, uid: &str, revision: u64) {
        let body = json!({"metadata": {"name": "n", "uid": uid}});
        let node = Object::from_value(resource::NODES, body, revision).unwrap();
        cache.apply(resource::NODES, None, "n", Some(node)).unwrap();
    }

    #[test]
    fn a_new_node_with_the_name_of_a_lost_node_is_not_lost() {
        for sees_deletion in [true, false] {
            let mut cache = Cache::default();
            put_node(&mut cache, "old", 1);
            cache.set_liveness("n", Liveness::Lost);
            cache.set_expired("n", true);

            put_node(&mut cache, "old", 2);
            if sees_deletion {
                cache.apply(resource::NODES, None, "n", None).unwrap();
            }
            assert!(cache.is_lost("n") && cache.is_expired("n"));

            put_node(&mut cache, "new", 4);
            assert_eq!((cache.liveness("n"), cache.is_expired("n")), (None, false));
        }
    }
}
