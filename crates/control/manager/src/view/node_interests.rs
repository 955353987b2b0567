//! An index from objects to the nodes that use them, so that a changed Secret, ConfigMap, claim or
//! volume wakes only the streams of those nodes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_metrics::maps::Counted;

/// For each node, the number of its interested streams. A node that reconnects may have two.
type InterestedNodes = HashMap<Arc<str>, usize>;

#[derive(Clone, Default)]
pub(super) struct InterestIndex(Arc<Counted<HashMap<Key, InterestedNodes>>>);

/// The objects whose changes a node gets for as long as this exists.
pub struct NodeInterests {
    index: InterestIndex,
    node: Arc<str>,
    keys: BTreeSet<Key>,
}

impl InterestIndex {
    pub(super) fn register(&self, node: &str) -> NodeInterests {
        NodeInterests { index: self.clone(), node: node.into(), keys: BTreeSet::new() }
    }

    pub(super) fn nodes(&self, key: &Key) -> Vec<Arc<str>> {
        self.0.lock().get(key).into_iter().flat_map(HashMap::keys).cloned().collect()
    }

    fn remove(&self, key: &Key, node: &str) {
        let mut index = self.0.lock();
        let Some(nodes) = index.get_mut(key) else { return };
        match nodes.get_mut(node) {
            Some(streams) if *streams > 1 => *streams -= 1,
            _ => drop(nodes.remove(node)),
        }
        if nodes.is_empty() {
            index.remove(key);
        }
    }
}

impl NodeInterests {
    #[must_use]
    pub fn keys(&self) -> &BTreeSet<Key> {
        &self.keys
    }

    /// Adds an object, which need not exist.
    pub fn insert(&mut self, key: &Key) {
        if self.keys.contains(key) {
            return;
        }

        self.keys.insert(key.clone());
        let mut index = self.index.0.lock();
        *index.entry(key.clone()).or_default().entry(Arc::clone(&self.node)).or_default() += 1;
    }

    pub fn remove(&mut self, key: &Key) {
        if self.keys.remove(key) {
            self.index.remove(key, &self.node);
        }
    }
}

impl Drop for NodeInterests {
    fn drop(&mut self) {
        for key in &self.keys {
            self.index.remove(key, &self.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::SECRETS;

    use super::*;

    #[test]
    fn an_interest_ends_with_the_last_stream_of_its_node() {
        let (index, key) = (InterestIndex::default(), Key::new(SECRETS, Some("n"), "s"));
        let (mut old, mut new) = (index.register("a"), index.register("a"));
        old.insert(&key);
        old.insert(&key);
        new.insert(&key);

        drop(old);
        assert_eq!(index.nodes(&key), [Arc::from("a")]);
        new.remove(&key);
        assert!(index.0.lock().is_empty());
    }
}
