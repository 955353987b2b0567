//! The list of the cluster's nodes on the streams of a manager. A change of the nodes' records is
//! compared and encoded once; a stream keeps only the number of the last change that it has sent.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::slice;
use std::sync::Arc;

use pontoon_cluster::known_nodes::{KnownNode, ManagerAddress};
use pontoon_cluster::records::{NodeRecord, manager_addresses, tunnel_peers};

use crate::compressed::shared_lines;
use crate::encode::encoded;
use crate::{AssignmentEvent, NodeListChange};

/// A stream that has missed more changes gets the whole list.
const CHANGES_KEPT: usize = 512;

#[derive(Default)]
pub(crate) struct NodeList {
    /// Sorted by name.
    records: Arc<Vec<NodeRecord>>,
    managers: Vec<ManagerAddress>,
    /// The number of changes so far, and the last of them.
    generation: usize,
    changes: VecDeque<AssignmentEvent>,
    /// `None` until a stream needs the whole list.
    whole: Option<AssignmentEvent>,
    /// The same for nodes that decompress. Every node that reconnects gets it.
    compressed: Option<Vec<Arc<str>>>,
}

impl NodeList {
    pub(crate) fn update(&mut self, records: &Arc<Vec<NodeRecord>>) {
        if Arc::ptr_eq(&self.records, records) {
            return;
        }
        let old = std::mem::replace(&mut self.records, Arc::clone(records));
        self.managers = manager_addresses(records);

        let change = difference(&old, records);
        if change == NodeListChange::default() {
            return;
        }
        self.generation += 1;
        self.whole = None;
        self.compressed = None;

        // A node ignores the tunnel of an empty list, so no change can build on that list.
        if old.is_empty() || records.is_empty() {
            return self.changes.clear();
        }
        if self.changes.len() == CHANGES_KEPT {
            self.changes.pop_front();
        }
        self.changes.push_back(encoded(&AssignmentEvent::NodesChanged(change)));
    }

    pub(crate) fn managers(&self) -> &[ManagerAddress] {
        &self.managers
    }

    /// The events for a node that has the generation `sent`, which this advances.
    pub(crate) fn events(
        &mut self,
        sent: &mut Option<usize>,
        decompresses: bool,
    ) -> Vec<AssignmentEvent> {
        let missed = sent.replace(self.generation).map(|sent| self.generation - sent);
        if let Some(missed) = missed.filter(|missed| *missed <= self.changes.len()) {
            return self.changes.range(self.changes.len() - missed..).cloned().collect();
        }

        let whole = || {
            let nodes = self.records.iter().map(known_node).collect();
            AssignmentEvent::Nodes { nodes, tunnel: tunnel_peers(&self.records) }
        };
        if !decompresses {
            return vec![self.whole.get_or_insert_with(|| encoded(&whole())).clone()];
        }
        let lines = self.compressed.get_or_insert_with(|| shared_lines(&[whole()]));
        lines.iter().cloned().map(AssignmentEvent::Encoded).collect()
    }
}

fn known_node(record: &NodeRecord) -> KnownNode {
    KnownNode { name: record.name.clone(), node_id: record.node_id }
}

/// What nodes see of the difference between two lists that are sorted by name.
fn difference(old: &[NodeRecord], new: &[NodeRecord]) -> NodeListChange {
    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    let mut change = NodeListChange::default();
    loop {
        let order = match (old.peek(), new.peek()) {
            (Some(old), Some(new)) => old.name.cmp(&new.name),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let (before, after) = (old.next_if(|_| order.is_le()), new.next_if(|_| order.is_ge()));
        let Some(record) = after.or(before) else { return change };
        if before == after {
            continue;
        }

        if after.is_none() {
            change.gone.push(record.name.clone());
        } else if before.is_none_or(|before| before.node_id != record.node_id) {
            change.put.push(known_node(record));
        }
        let [old_peer, new_peer] = [before, after]
            .map(|record| tunnel_peers(slice::from_ref(record?)).into_values().next());
        if old_peer != new_peer {
            change.tunnel.insert(record.name.clone(), new_peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::identity::NodeRole;
    use pontoon_cluster::testing::node_record;

    use super::*;
    use crate::compressed::decompress;

    fn grow(list: &mut NodeList, count: usize) {
        let record = |number| node_record(&format!("n{number:04}"), NodeRole::Worker);
        let mut records = list.records.to_vec();
        records.extend((records.len()..count).map(record));
        list.update(&Arc::new(records));
    }

    fn only_line(events: &[AssignmentEvent]) -> Arc<str> {
        let [AssignmentEvent::Encoded(line)] = events else { panic!("one event is sent") };
        Arc::clone(line)
    }

    #[test]
    fn a_join_is_encoded_once_and_names_only_the_new_node() {
        let (mut list, mut sent) = (NodeList::default(), None);
        grow(&mut list, 100);
        list.events(&mut sent, false);
        grow(&mut list, 101);

        let [first, second, whole] =
            [sent, sent, None].map(|mut sent| only_line(&list.events(&mut sent, false)));
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!([first, whole].map(|line| line.matches("name").count()), [1, 101]);
    }

    #[test]
    fn a_stream_that_is_far_behind_gets_the_whole_list() {
        let (mut list, mut sent) = (NodeList::default(), None);
        grow(&mut list, 1);
        list.events(&mut sent, false);
        (2..=CHANGES_KEPT + 2).for_each(|count| grow(&mut list, count));

        assert!(only_line(&list.events(&mut sent, false)).starts_with(r#"{"nodes":"#));
        assert!(list.events(&mut sent, false).is_empty());
    }

    #[test]
    fn the_whole_list_is_compressed_once() {
        let mut list = NodeList::default();
        for count in [500, 501] {
            grow(&mut list, count);

            let [plain, first, second] = [false, true, true]
                .map(|decompresses| only_line(&list.events(&mut None, decompresses)));

            assert!(Arc::ptr_eq(&first, &second) && first.len() < plain.len() / 2);
            let Ok(AssignmentEvent::Compressed(compressed)) = serde_json::from_str(&first) else {
                panic!("the list is compressed")
            };
            assert_eq!(
                serde_json::to_string(&decompress(&compressed).unwrap()[0]).unwrap(),
                *plain
            );
        }
    }
}
