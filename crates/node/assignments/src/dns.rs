//! Sends nodes the DNS records of a dialect's domain. There's a record for each endpoint, so the
//! full list is the largest part of a new stream. A node that reconnects sends the digest of its
//! records, and gets only the changes if this manager had the same records recently.

use std::collections::VecDeque;
use std::sync::Arc;

use http::HeaderName;
use parking_lot::Mutex;
use pontoon_discovery::dns::{DnsRecords, LatestDnsRecords};

use crate::AssignmentEvent;
use crate::compressed::{ChangeEncoder, ListCompressor};

/// The request header with the node's last [`AssignmentEvent::DnsDigest`].
pub const HEADER: HeaderName = HeaderName::from_static("pontoon-dns-digest");
/// In a large cluster, that's enough for about 20 seconds of constant changes.
const VERSIONS_KEPT: usize = 16;

/// What all streams of a manager share.
#[derive(Default)]
pub(crate) struct SharedDns {
    chunks: ListCompressor,
    /// The records that were listed last, and their compressed events.
    list: Mutex<(LatestDnsRecords, Vec<AssignmentEvent>)>,
    changes: ChangeEncoder,
    /// The versions that were sent last, newest first.
    recent: Mutex<VecDeque<Arc<dyn DnsRecords>>>,
}

impl SharedDns {
    fn compressed_list(&self, records: &Arc<dyn DnsRecords>) -> Vec<AssignmentEvent> {
        let (listed, events) = &mut *self.list.lock();
        if !listed.replace(Arc::clone(records)).is_some_and(|last| Arc::ptr_eq(&last, records)) {
            *events = self.chunks.compress(plain_events(&**records, None));
        }
        events.clone()
    }

    fn remember(&self, records: &Arc<dyn DnsRecords>) {
        let digest = records.digest();
        let mut recent = self.recent.lock();
        if !recent.iter().any(|known| known.digest() == digest) {
            recent.truncate(VERSIONS_KEPT - 1);
            recent.push_front(Arc::clone(records));
        }
    }

    fn find(&self, digest: u64) -> LatestDnsRecords {
        self.recent.lock().iter().find(|known| known.digest() == digest).cloned()
    }
}

/// The records that one node has.
#[derive(Default)]
pub(crate) struct DnsFeed {
    /// Whether the node can read compressed events.
    pub decompresses: bool,
    /// The digest of the records that it had when it connected.
    pub first_digest: Option<u64>,
    /// `None` before the first records were sent.
    pub sent: LatestDnsRecords,
}

impl DnsFeed {
    /// The events that bring the node to these records.
    pub(crate) fn events(
        &mut self,
        shared: &SharedDns,
        records: &Arc<dyn DnsRecords>,
    ) -> Vec<AssignmentEvent> {
        shared.remember(records);
        let earlier = self.sent.replace(Arc::clone(records));
        let earlier = earlier.or_else(|| shared.find(self.first_digest?));

        let mut events = match earlier.as_deref() {
            earlier if !self.decompresses => plain_events(&**records, earlier),
            None => shared.compressed_list(records),
            earlier => shared.changes.encode(plain_events(&**records, earlier)),
        };
        if !events.is_empty() {
            events.push(AssignmentEvent::DnsDigest(records.digest()));
        }
        events
    }
}

fn plain_events(
    records: &dyn DnsRecords,
    earlier: Option<&dyn DnsRecords>,
) -> Vec<AssignmentEvent> {
    records.since(earlier).into_iter().map(AssignmentEvent::DnsChange).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_agent_state::Assignments;
    use serde_json::value::{RawValue, to_raw_value};

    use super::*;
    use crate::follow::{AssignmentReceiver, NodeUpdate};

    /// Records whose only change says which versions it's between.
    struct Version(u64);

    impl DnsRecords for Version {
        fn since(&self, earlier: Option<&dyn DnsRecords>) -> Vec<Arc<RawValue>> {
            let from = earlier.map(DnsRecords::digest);
            let change = to_raw_value(&(from, self.0)).unwrap().into();
            Vec::from_iter((from != Some(self.0)).then_some(change))
        }

        fn digest(&self) -> u64 {
            self.0
        }

        fn to_json(&self) -> Box<RawValue> {
            to_raw_value(&self.0).unwrap()
        }
    }

    /// The first events of a new stream to this node.
    fn connect(
        node: &AssignmentReceiver,
        manager: &SharedDns,
        version: u64,
    ) -> Vec<AssignmentEvent> {
        let mut feed = DnsFeed { decompresses: true, first_digest: node.dns_digest(), sent: None };
        feed.events(manager, &(Arc::new(Version(version)) as _))
    }

    /// The changes that the node gets from a new stream.
    fn reconnect(node: &mut AssignmentReceiver, manager: &SharedDns, version: u64) -> String {
        let events = connect(node, manager, version);
        let changes = events.into_iter().filter_map(|event| match node.apply(event)? {
            NodeUpdate::DnsChange(change) => Some(change.get().to_owned()),
            _ => None,
        });
        changes.collect()
    }

    fn new_node() -> AssignmentReceiver {
        AssignmentReceiver::new("n", Assignments::default())
    }

    #[test]
    fn a_node_keeps_its_records_if_the_manager_had_the_same_ones() {
        let (mut node, [first, second]) = (new_node(), <[SharedDns; 2]>::default());

        assert_eq!(reconnect(&mut node, &first, 1), "[null,1]");
        assert_eq!(reconnect(&mut node, &second, 1), "");
        assert_eq!(reconnect(&mut node, &second, 2), "[1,2]");
        assert_eq!(reconnect(&mut node, &first, 3), "[null,3]");

        for version in (4..).take(VERSIONS_KEPT) {
            connect(&new_node(), &first, version);
        }
        assert_eq!(reconnect(&mut node, &first, 100), "[null,100]");
    }

    #[test]
    fn a_stream_that_breaks_during_the_changes_needs_a_full_list() {
        let (mut node, manager) = (new_node(), SharedDns::default());
        reconnect(&mut node, &manager, 1);

        let first_event = connect(&node, &manager, 2).remove(0);
        node.apply(first_event);

        assert_eq!(reconnect(&mut node, &manager, 2), "[null,2]");
    }
}
