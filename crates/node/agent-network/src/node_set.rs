//! Values that are derived from the Nodes, at a cost that depends only on the Nodes that change.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use imbl::OrdSet;
use imbl::ordset::DiffItem;
use k8s_openapi::api::core::v1::Node;
use pontoon_agent_state::{NodeMap, old_and_new};

/// The values of all Nodes. Its states share what is the same, so they are cheap to compare.
pub(crate) struct NodeSet<T> {
    nodes: NodeMap,
    values: OrdSet<T>,
    /// For a value that occurs more than once, the number of its further occurrences.
    duplicates: BTreeMap<T, usize>,
}

impl<T> Default for NodeSet<T> {
    fn default() -> Self {
        Self { nodes: NodeMap::new(), values: OrdSet::new(), duplicates: BTreeMap::new() }
    }
}

impl<T: Ord + Clone> NodeSet<T> {
    /// The values of these Nodes. `derive` must give the same result for a Node in every call.
    pub(crate) fn update<Values: IntoIterator<Item = T>>(
        &mut self,
        nodes: &NodeMap,
        derive: impl Fn(&str, &Node) -> Values,
    ) -> OrdSet<T> {
        let before = std::mem::replace(&mut self.nodes, nodes.clone());
        for (name, old, new) in before.diff(nodes).map(old_and_new) {
            // In this order, a value that stays does not touch the set.
            for value in new.into_iter().flat_map(|node| derive(name, node)) {
                self.add(value);
            }
            for value in old.into_iter().flat_map(|node| derive(name, node)) {
                self.remove(value);
            }
        }
        self.values.clone()
    }

    fn add(&mut self, value: T) {
        if self.values.contains(&value) {
            *self.duplicates.entry(value).or_default() += 1;
        } else {
            self.values.insert(value);
        }
    }

    fn remove(&mut self, value: T) {
        match self.duplicates.entry(value) {
            Entry::Occupied(mut count) if *count.get() > 1 => *count.get_mut() -= 1,
            Entry::Occupied(count) => _ = count.remove(),
            Entry::Vacant(last) => _ = self.values.remove(last.key()),
        }
    }
}

/// Whether a Node differs in this property. A missing Node has the default.
pub(crate) fn any_node_differs<'a, T: PartialEq + Default>(
    old: &'a NodeMap,
    new: &'a NodeMap,
    property: impl Fn(&'a Node) -> T,
) -> bool {
    old.diff(new).map(old_and_new).any(|(_, old, new)| {
        let [old, new] = [old, new].map(|node| node.map_or_else(T::default, |node| property(node)));
        old != new
    })
}

/// The values that were added; `None` if any was removed.
pub(crate) fn only_additions<T: Ord + Clone>(old: &OrdSet<T>, new: &OrdSet<T>) -> Option<Vec<T>> {
    let added = old.diff(new).map(|item| match item {
        DiffItem::Add(value) => Some(value.clone()),
        DiffItem::Remove(_) => None,
    });
    added.collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use super::*;

    fn node(generation: i64) -> Arc<Node> {
        let mut node = Node::default();
        node.metadata.generation = Some(generation);
        Arc::new(node)
    }

    #[test]
    fn a_value_stays_until_its_last_node_has_lost_it() {
        let (mut nodes, mut set) = (NodeMap::new(), NodeSet::default());
        for (name, generation, expected) in [
            ("a", Some(1), &[1][..]),
            ("b", Some(1), &[1]),
            ("c", Some(1), &[1]),
            ("a", Some(2), &[1, 2]),
            ("b", None, &[1, 2]),
            ("c", None, &[2]),
        ] {
            match generation {
                Some(generation) => nodes.insert(name.to_owned(), node(generation)),
                None => nodes.remove(name),
            };
            let values = set.update(&nodes, |_, node| node.metadata.generation);
            assert_eq!(Vec::from_iter(values), expected, "{name}");
        }
    }

    #[test]
    fn a_join_reads_only_the_new_node() {
        let mut nodes: NodeMap =
            (0..1_000).map(|number| (format!("n{number}"), node(number))).collect();
        let (mut set, reads) = (NodeSet::default(), Cell::new(0));
        let derive = |_: &str, node: &Node| {
            reads.set(reads.get() + 1);
            node.metadata.generation
        };
        let before = set.update(&nodes, derive);

        nodes.insert("new".to_owned(), node(-1));
        let after = set.update(&nodes, derive);
        assert_eq!(reads.get(), 1_001);
        assert_eq!(only_additions(&before, &after), Some(vec![-1]));
        assert_eq!(only_additions(&after, &before), None);
    }
}
