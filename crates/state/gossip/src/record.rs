//! Our own broadcasts, which the SWIM library `foca` piggybacks on its datagrams: records with
//! metadata, requests to rejoin, and network coordinates.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::coordinate::Coordinate;
use crate::identity::Id;
use crate::member::MemberMeta;
use crate::tuning::MAX_AHEAD_MS;

/// The maximum number of records. The records of further nodes are ignored.
pub(crate) const MAX_RECORDS: usize = 20_000;
/// The maximum length of a node's name, in bytes.
pub(crate) const MAX_NAME: usize = 253;

/// What a node says about itself. (The node record in the store is something else.) The newest one
/// has the highest (generation, left, version), where the generation is that of the node's
/// identity and rises with each start or rejoin. So an identity that has left cannot return, but
/// the node's next identity can.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GossipRecord {
    pub(crate) name: String,
    pub(crate) generation: u64,
    /// Rises with each record of the same identity.
    pub(crate) version: u64,
    /// Whether the node has left the cluster.
    pub(crate) left: bool,
    pub(crate) meta: Arc<MemberMeta>,
}

impl GossipRecord {
    /// Newer records have a higher rank.
    fn rank(&self) -> (u64, bool, u64) {
        (self.generation, self.left, self.version)
    }

    fn is_valid(&self) -> bool {
        (1..=MAX_NAME).contains(&self.name.len()) && self.meta.len() <= MemberMeta::MAX_BYTES
    }
}

/// A broadcast.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Broadcast {
    Record(GossipRecord),
    /// Asks a node to rejoin with a new identity, because another member has declared the one with
    /// this generation dead.
    Rejoin {
        name: String,
        generation: u64,
    },
    /// The network coordinate of the sender, which is not forwarded.
    Coordinate(Coordinate),
}

impl Broadcast {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("plain data always serialises")
    }
}

/// The records and coordinates of all nodes.
#[derive(Default)]
pub(crate) struct GossipRecords {
    /// This node's name.
    me: String,
    /// The new record that this node is about to broadcast. All other records with this node's name
    /// are from other nodes, and rejected.
    own_record: Option<GossipRecord>,
    /// The highest plausible generation.
    max_generation: u64,
    by_name: BTreeMap<String, GossipRecord>,
    /// The generation in the latest rejoin request for each node.
    rejoins: BTreeMap<String, u64>,
    coordinates: BTreeMap<String, Coordinate>,
    /// Set if this node must rejoin with a generation higher than this: other members have declared
    /// its identity dead, or know a newer identity or record with its name.
    own_rejoin: Option<u64>,
    /// The names whose records have changed since the members were last published.
    changed: BTreeSet<String>,
}

impl GossipRecords {
    pub(crate) fn get(&self, name: &str) -> Option<&GossipRecord> {
        self.by_name.get(name)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &GossipRecord> {
        self.by_name.values()
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The names whose records have changed since the last call.
    pub(crate) fn take_changes(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed)
    }

    /// Whether the record is newer than what is known of its node.
    pub(crate) fn is_new(&self, record: &GossipRecord) -> bool {
        self.get(&record.name).is_none_or(|existing| record.rank() > existing.rank())
    }

    /// Whether the node has left with this identity.
    pub(crate) fn has_left(&self, id: &Id) -> bool {
        self.by_name
            .get(&*id.name)
            .is_some_and(|record| record.left && record.generation >= id.generation)
    }

    /// Removes everything about a node.
    pub(crate) fn remove(&mut self, name: &str) {
        self.by_name.remove(name);
        self.rejoins.remove(name);
        self.coordinates.remove(name);
    }

    /// Makes generations plausible up to this time, in milliseconds since the Unix epoch, plus
    /// [`MAX_AHEAD_MS`]. This node has two clocks, the engine's and the time of day, and the later
    /// one counts. If the time of day is set back, generations that were plausible remain so.
    pub(crate) fn accept_generations_until(&mut self, now: u64) {
        self.max_generation = self.max_generation.max(now.saturating_add(MAX_AHEAD_MS));
    }

    /// Whether a generation can be the time of day at a member's start. Higher ones are rejected as
    /// forged: if they were accepted, the real member might find no higher one to rejoin with.
    pub(crate) fn is_plausible(&self, generation: u64) -> bool {
        generation <= self.max_generation
    }

    /// Sets the new record that this node is about to broadcast, so that it is accepted.
    pub(crate) fn set_own_record(&mut self, record: GossipRecord) {
        self.own_record = Some(record);
    }

    /// A member's latest coordinate.
    pub(crate) fn coordinate(&self, name: &str) -> Option<Coordinate> {
        self.coordinates.get(name).copied()
    }

    /// If this node must rejoin, returns the generation that it must exceed, and resets the
    /// request.
    pub(crate) fn take_rejoin(&mut self) -> Option<u64> {
        self.own_rejoin.take()
    }

    /// Handles a broadcast. Returns whether it is new and must be forwarded.
    fn accept(&mut self, broadcast: Broadcast) -> bool {
        match broadcast {
            Broadcast::Record(record) => self.accept_record(record),
            Broadcast::Rejoin { name, generation } => {
                let is_known_node = self.by_name.contains_key(&name);
                let is_known_request =
                    self.rejoins.get(&name).is_some_and(|latest| *latest >= generation);
                if !is_known_node || is_known_request || !self.is_plausible(generation) {
                    return false;
                }
                if name == self.me {
                    self.request_rejoin(generation);
                }
                self.rejoins.insert(name, generation);
                true
            }
            // Handled in `receive_item`, where the sender is known.
            Broadcast::Coordinate(_) => false,
        }
    }

    /// Stores a member's coordinate.
    fn set_coordinate(&mut self, name: &str, coordinate: Coordinate) {
        if self.by_name.contains_key(name) && coordinate.is_valid() {
            self.coordinates.insert(name.to_owned(), coordinate);
        }
    }

    /// Stores a record if it is new and valid, and returns whether it was.
    pub(crate) fn accept_record(&mut self, record: GossipRecord) -> bool {
        let has_room = self.by_name.len() < MAX_RECORDS || self.by_name.contains_key(&record.name);
        let is_valid = record.is_valid() && self.is_plausible(record.generation);
        if !self.is_new(&record) || !has_room || !is_valid {
            return false;
        }
        let is_from_this_node = self.own_record.take_if(|own| *own == record).is_some();
        if record.name == self.me && !is_from_this_node {
            self.request_rejoin(record.generation);
            return false;
        }
        self.changed.insert(record.name.clone());
        self.by_name.insert(record.name.clone(), record);
        true
    }

    /// Requests that this node rejoins with a generation higher than this.
    pub(crate) fn request_rejoin(&mut self, generation: u64) {
        self.own_rejoin = self.own_rejoin.max(Some(generation));
    }
}

/// The records, shared between the engine and foca, which stores received broadcasts.
#[derive(Clone)]
pub(crate) struct SharedRecords(Arc<Mutex<GossipRecords>>);

impl SharedRecords {
    /// No records yet. `me` is this node's name.
    pub(crate) fn new(me: &str) -> Self {
        // As if the time were 0; [`GossipRecords::accept_generations_until`] raises it.
        let max_generation = MAX_AHEAD_MS;
        let records =
            GossipRecords { me: me.to_owned(), max_generation, ..GossipRecords::default() };
        Self(Arc::new(Mutex::new(records)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, GossipRecords> {
        self.0.lock()
    }
}

/// The key of a queued broadcast. A newer broadcast of the same type about the same node replaces
/// an older one.
pub(crate) struct BroadcastKey {
    name: String,
    is_rejoin: bool,
}

impl foca::Invalidates for BroadcastKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.is_rejoin == other.is_rejoin && self.name == other.name
    }
}

impl foca::BroadcastHandler<Id> for SharedRecords {
    type Key = BroadcastKey;
    type Error = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

    fn receive_item(
        &mut self,
        data: &[u8],
        sender: Option<&Id>,
    ) -> Result<Option<BroadcastKey>, Self::Error> {
        let broadcast: Broadcast = postcard::from_bytes(data)?;
        let (name, is_rejoin) = match &broadcast {
            Broadcast::Record(GossipRecord { name, .. }) => (name, false),
            Broadcast::Rejoin { name, .. } => (name, true),
            Broadcast::Coordinate(coordinate) => {
                if let Some(sender) = sender {
                    self.lock().set_coordinate(&sender.name, *coordinate);
                }
                return Ok(None);
            }
        };
        let key = BroadcastKey { name: name.clone(), is_rejoin };
        Ok(self.lock().accept(broadcast).then_some(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record of the node `a`, which has not left.
    fn record(generation: u64, version: u64) -> GossipRecord {
        let meta = Arc::default();
        GossipRecord { name: "a".into(), generation, version, left: false, meta }
    }

    #[test]
    fn the_newest_record_wins_in_any_order() {
        let shared = SharedRecords::new("me");
        let mut records = shared.lock();
        assert!(records.accept_record(record(1, 5)));
        assert!(!records.accept_record(record(1, 5)), "it is known already");
        assert!(!records.accept_record(record(1, 4)), "the version is lower");
        let left = GossipRecord { left: true, ..record(1, 0) };
        assert!(records.accept_record(left), "leaving counts more than the version");
        assert!(!records.accept_record(record(1, 9)), "this identity has left");
        assert!(records.accept_record(record(2, 0)), "the next identity is new");
        assert!(records.take_rejoin().is_none(), "the records are of another node");
    }

    #[test]
    fn rejoin_requests_are_forwarded_once() {
        let shared = SharedRecords::new("a");
        let mut records = shared.lock();
        let rejoin = Broadcast::Rejoin { name: "a".into(), generation: 7 };
        assert!(!records.accept(rejoin.clone()), "the node is unknown");
        records.set_own_record(record(7, 1));
        assert!(records.accept_record(record(7, 1)));
        assert!(records.accept(rejoin.clone()));
        assert_eq!(records.take_rejoin(), Some(7));
        assert!(!records.accept(rejoin), "it is known already");
    }

    #[test]
    fn valid_coordinates_of_known_nodes_are_stored() {
        let shared = SharedRecords::new("me");
        let mut records = shared.lock();
        let with_error = |error| Coordinate { error, ..Coordinate::default() };
        records.set_coordinate("a", with_error(0.1));
        assert_eq!(records.coordinate("a"), None, "the node is unknown");
        records.accept_record(record(1, 1));
        for error in [0.2, f64::NAN, 1e300] {
            records.set_coordinate("a", with_error(error));
        }
        assert_eq!(records.coordinate("a").map(|coordinate| coordinate.error), Some(0.2));
        records.remove("a");
        assert_eq!(records.coordinate("a"), None);
    }

    #[test]
    fn forged_records_of_this_node_cause_a_rejoin() {
        let shared = SharedRecords::new("a");
        let mut records = shared.lock();
        let own_record = record(7, 1);
        records.set_own_record(own_record.clone());
        records.accept_record(own_record.clone());
        let meta = MemberMeta { role: "manager".into(), ..MemberMeta::default() };
        let forged = GossipRecord { version: u64::MAX, meta: meta.into(), ..own_record.clone() };
        assert!(!records.accept_record(forged));
        assert_eq!(records.get("a"), Some(&own_record));
        assert_eq!(
            records.take_rejoin(),
            Some(7),
            "a higher generation supersedes the forged record"
        );
    }

    #[test]
    fn records_that_are_too_large_or_have_no_name_are_dropped() {
        let shared = SharedRecords::new("me");
        let meta =
            MemberMeta { role: "x".repeat(MemberMeta::MAX_BYTES + 1), ..MemberMeta::default() };
        let huge = GossipRecord {
            name: "a".into(),
            generation: 1,
            version: 1,
            left: false,
            meta: meta.into(),
        };
        assert!(!shared.lock().accept_record(huge.clone()));
        let nameless = GossipRecord { name: String::new(), meta: Arc::default(), ..huge };
        assert!(!shared.lock().accept_record(nameless));
    }
}
