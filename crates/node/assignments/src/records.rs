//! The cluster's records on a node's stream: managers, nodes, the node's role and the gossip keys.

use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_cluster::gossip_keys::GossipKeys;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::known_nodes::{KnownNode, ManagerAddress};
use pontoon_cluster::records::{CaBundle, NodeRecord};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::AssignmentEvent;
use crate::node_list::NodeList;
use crate::pacing::not_before;

/// Why a stream ends: the node has disconnected, lags or was removed, or this manager stops.
pub(crate) struct Ended;

/// The newest records that a manager has.
pub(crate) struct RecordReceivers {
    pub nodes: watch::Receiver<Arc<Vec<NodeRecord>>>,
    pub gossip_keys: watch::Receiver<Option<Arc<GossipKeys>>>,
    pub ca_bundle: watch::Receiver<Option<CaBundle>>,
}

/// The part of one stream.
pub(crate) struct RecordFeed {
    node: KnownNode,
    newest: RecordReceivers,
    /// Whether this manager has seen the node's record. If it never has, the node may be new rather
    /// than removed.
    has_seen_record: bool,
    sent: SentRecords,
}

#[derive(Default)]
struct SentRecords {
    /// With the revision of the certificate authorities.
    managers: Option<(Vec<ManagerAddress>, Option<u64>)>,
    /// The generation of the [`NodeList`].
    nodes: Option<usize>,
    gossip_keys: Option<Arc<GossipKeys>>,
}

impl RecordFeed {
    pub(crate) fn new(node: &NodeRecord, newest: RecordReceivers) -> Self {
        Self {
            node: KnownNode { name: node.name.clone(), node_id: node.node_id },
            newest,
            has_seen_record: false,
            sent: SentRecords::default(),
        }
    }

    /// Begins a full list.
    pub(crate) fn restart(&mut self) {
        self.sent = SentRecords::default();
    }

    /// Waits until there may be new events. Changes of nodes wait for `next_batch`. A removal does
    /// not, because it also changes the gossip keys. Cancel safe.
    pub(crate) async fn changed(&mut self, next_batch: Instant) -> Result<(), Ended> {
        tokio::select! {
            biased;
            changed = self.newest.gossip_keys.changed() => changed.map_err(|_| Ended),
            changed = self.newest.ca_bundle.changed() => changed.map_err(|_| Ended),
            changed = not_before(next_batch, self.newest.nodes.changed()) => {
                changed.map_err(|_| Ended)?;
                self.check_membership()
            }
        }
    }

    /// Ends the stream if the node was removed.
    pub(crate) fn check_membership(&mut self) -> Result<(), Ended> {
        let records = self.newest.nodes.borrow().clone();
        self.own_role(&records).map(drop)
    }

    /// The events that bring the node up to date.
    pub(crate) fn events(
        &mut self,
        list: &Mutex<NodeList>,
        decompresses: bool,
    ) -> Result<Vec<AssignmentEvent>, Ended> {
        // Read the keys before the records, so that the records are at least as new: a removed node
        // must not get a new key. Read the records under the lock, so that the list only advances.
        let keys = self.newest.gossip_keys.borrow_and_update().clone();
        let mut list = list.lock();
        let records = self.newest.nodes.borrow_and_update().clone();
        let ca_bundle = self.newest.ca_bundle.borrow_and_update().clone();
        let role = self.own_role(&records)?;
        list.update(&records);

        let mut events = Vec::new();
        let ca_revision = ca_bundle.as_ref().map(|bundle| bundle.revision);
        let managers = Some((list.managers().to_vec(), ca_revision));
        if self.sent.managers != managers {
            self.sent.managers = managers;
            events
                .push(AssignmentEvent::Managers { managers: list.managers().to_vec(), ca_bundle });
        }
        events.extend(list.events(&mut self.sent.nodes, decompresses));

        // Without a role, this function is called again when the nodes' records change.
        let Some(role) = role else { return Ok(events) };
        events.push(AssignmentEvent::Role { role });
        if self.sent.gossip_keys != keys {
            self.sent.gossip_keys.clone_from(&keys);
            events
                .extend(keys.map(|keys| AssignmentEvent::Gossip { keys: keys.decryption_keys() }));
        }
        Ok(events)
    }

    /// The node's role in these records, which are sorted by name. `None` if this manager lags
    /// behind. Ends the stream if the node was removed.
    fn own_role(&mut self, records: &[NodeRecord]) -> Result<Option<NodeRole>, Ended> {
        let position = records.binary_search_by(|record| record.name.cmp(&self.node.name));
        let record = position.ok().map(|position| &records[position]);
        let record = record.filter(|record| record.node_id == self.node.node_id);

        let is_removed = record.is_none() && self.has_seen_record;
        self.has_seen_record |= record.is_some();
        if is_removed { Err(Ended) } else { Ok(record.map(|record| record.role)) }
    }
}
