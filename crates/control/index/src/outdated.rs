//! The rows that have to be computed again.

use std::collections::BTreeSet;

use pontoon_cache::Key;

use crate::row::List;

/// The rows of an object in a list.
pub(crate) type Task = (List, Key);

/// The lists are done in this order, so that few rows are computed twice.
const ORDER: [List; 9] = [
    List::Pods,
    List::Apps,
    List::Services,
    List::Hosts,
    List::Nodes,
    List::Volumes,
    List::Networks,
    List::Configs,
    List::Stacks,
];

/// The objects whose rows are outdated, by list.
#[derive(Debug, Default)]
pub(crate) struct Outdated([BTreeSet<Key>; ORDER.len()]);

impl Outdated {
    pub(crate) fn mark(&mut self, list: List, keys: impl IntoIterator<Item = Key>) {
        if let Some(set) = self.0.get_mut(list as usize) {
            set.extend(keys);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Task> {
        ORDER.into_iter().find_map(|list| Some((list, self.0[list as usize].pop_first()?)))
    }
}
