//! The state in a snapshot: all keys and values as they are stored, and their leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pontoon_store::{KeyValue, Lease, Replacement, has_any_prefix};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::catalog::sources;
use crate::entry::KvEntry;
use crate::error::ApiError;
use crate::event::UserEvent;
use crate::prepared::PreparedQuery;
use crate::{keyspace, session};

/// What a state begins with, including the version of the format.
const MAGIC: &[u8] = b"pontoon consul state 1\n";
/// The fields of sessions and checks that contain the id of a lease.
const LEASE_FIELDS: &[&str] = &["lease", "TtlLease", "CriticalLease"];
/// The limit on the TTLs of leases, in seconds.
const TTL_MAX: i64 = 10 * 365 * 86_400;

/// All records and leases.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotState {
    /// The id and TTL (in seconds) of each lease.
    pub(super) leases: Vec<(i64, i64)>,
    pub(super) records: Vec<SnapshotRecord>,
}

/// A key below `/consul/`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotRecord {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The id of the lease; 0 if the key has none.
    pub(super) lease: i64,
}

impl SnapshotRecord {
    /// Whether the server could read the record. Otherwise damage would only be noticed after the
    /// restore.
    fn is_readable(&self) -> bool {
        let (key, value, lease) = (self.key.clone(), self.value.clone(), self.lease);
        let kv = KeyValue { key, value, lease, create_revision: 1, mod_revision: 1, version: 1 };
        let is_below = |prefix: &str| self.key.starts_with(prefix.as_bytes());
        if !is_below(keyspace::ALL) {
            false
        } else if is_below(keyspace::KV) {
            KvEntry::decode(&kv).is_ok()
        } else if is_below(keyspace::SESSIONS) {
            session::SessionRecord::decode(&kv).is_ok()
        } else if is_below(keyspace::CATALOG) {
            sources::is_valid(&kv)
        } else if is_below(keyspace::QUERIES) {
            PreparedQuery::decode(&kv).is_ok()
        } else if is_below(keyspace::EVENTS) {
            UserEvent::decode(&kv).is_ok()
        } else {
            // Other records have no value.
            self.value.is_empty()
        }
    }
}

impl SnapshotState {
    /// The state with these keys. `None` if one has a lease that is not among `leases`, because
    /// that has expired since the keys were read.
    pub(super) fn of(kvs: &[Arc<KeyValue>], leases: &[Lease]) -> Option<SnapshotState> {
        let record = |kv: &Arc<KeyValue>| SnapshotRecord {
            key: kv.key.clone(),
            value: kv.value.clone(),
            lease: kv.lease,
        };
        let used: BTreeSet<i64> = kvs.iter().map(|kv| kv.lease).filter(|id| *id != 0).collect();
        let is_used = |lease: &&Lease| used.contains(&lease.id);
        let leases = leases.iter().filter(is_used).map(|lease| (lease.id, lease.ttl));
        let leases: Vec<_> = leases.collect();
        let is_complete = leases.len() == used.len();
        is_complete.then(|| SnapshotState { leases, records: kvs.iter().map(record).collect() })
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, ApiError> {
        let failed = |error| ApiError::Failed(format!("write the snapshot: {error}"));
        let mut bytes = MAGIC.to_vec();
        postcard::to_extend(self, &mut bytes).map_err(failed)?;
        Ok(bytes)
    }

    /// Decodes and validates a state.
    pub(super) fn decode(bytes: &[u8]) -> Result<SnapshotState, ApiError> {
        let damaged = || ApiError::failed("the snapshot is damaged or from a newer version");
        let rest = bytes.strip_prefix(MAGIC).ok_or_else(damaged)?;
        let state: SnapshotState = postcard::from_bytes(rest).map_err(|_| damaged())?;
        let lease_ids: BTreeSet<i64> = state.leases.iter().map(|(id, _)| *id).collect();
        let is_valid = |record: &SnapshotRecord| {
            let has_valid_lease = record.lease == 0 || lease_ids.contains(&record.lease);
            has_valid_lease && record.is_readable()
        };
        let is_sorted = state.records.is_sorted_by(|one, other| one.key < other.key);
        let has_valid_ttls = state.leases.iter().all(|(_, ttl)| (1..=TTL_MAX).contains(ttl));
        // More leases than records cannot be in use.
        let has_few_leases = state.leases.len() <= state.records.len();
        if is_sorted && has_valid_ttls && has_few_leases && state.records.iter().all(is_valid) {
            return Ok(state);
        }
        Err(damaged())
    }

    /// Drops the records whose keys have one of these prefixes, and leases that only they use.
    pub(super) fn drop_prefixes(&mut self, prefixes: &BTreeSet<Bytes>) {
        self.records.retain(|record| !has_any_prefix(&record.key, prefixes));
        let used: BTreeSet<i64> = self.records.iter().map(|record| record.lease).collect();
        self.leases.retain(|(id, _)| used.contains(id));
    }

    /// Replaces the ids of all leases, also in records that contain them. The old ids may be in
    /// use: the leases from before the restore still exist, or new ones have got their ids.
    pub(super) fn replace_lease_ids(&mut self) -> Result<(), ApiError> {
        let mut new_ids = BTreeMap::new();
        for (id, _) in &mut self.leases {
            let new_id = rand::random_range(1..=i64::MAX);
            new_ids.insert(*id, new_id);
            *id = new_id;
        }
        for record in &mut self.records {
            if let Some(new_id) = new_ids.get(&record.lease) {
                record.lease = *new_id;
            }
            let may_contain_leases = [keyspace::SESSIONS, keyspace::CATALOG]
                .iter()
                .any(|prefix| record.key.starts_with(prefix.as_bytes()));
            if !may_contain_leases {
                continue;
            }
            let damaged = |_| ApiError::failed("the snapshot is damaged: invalid record");
            let mut value: Value = serde_json::from_slice(&record.value).map_err(damaged)?;
            let mut is_changed = false;
            for name in LEASE_FIELDS {
                let Some(field) = value.get_mut(name) else { continue };
                if let Some(new_id) = field.as_i64().and_then(|old_id| new_ids.get(&old_id)) {
                    *field = Value::from(*new_id);
                    is_changed = true;
                }
            }
            if is_changed {
                record.value = Bytes::from(value.to_string());
            }
        }
        Ok(())
    }

    /// The write that replaces all data except the keys with `kept_prefixes`.
    pub(super) fn into_replacement(self, kept_prefixes: BTreeSet<Bytes>) -> Replacement {
        let record = |record: SnapshotRecord| (record.key, (record.value, record.lease));
        Replacement {
            prefix: keyspace::ALL.into(),
            kept: kept_prefixes,
            staging: keyspace::RESTORE.into(),
            leases: self.leases.into_iter().collect(),
            keys: self.records.into_iter().map(record).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A state with KV entries at these keys, and an unused lease.
    fn state(keys: &[&'static str]) -> SnapshotState {
        let record = |key: &&'static str| SnapshotRecord {
            key: Bytes::from_static(key.as_bytes()),
            value: KvEntry::default().encode(),
            lease: 0,
        };
        SnapshotState { leases: vec![(4, 30)], records: keys.iter().map(record).collect() }
    }

    #[test]
    fn states_round_trip() {
        let valid = state(&["/consul/kv/a", "/consul/kv/b"]);
        assert_eq!(SnapshotState::decode(&valid.encode().unwrap()), Ok(valid));
        // A key outside of Consul's data, keys that are not sorted, and a key without a type.
        for keys in [&["/pontoon/ca"][..], &["/consul/kv/b", "/consul/kv/a"], &["/consul"]] {
            assert!(SnapshotState::decode(&state(keys).encode().unwrap()).is_err(), "{keys:?}");
        }
        let invalid_node = state(&["/consul/catalog/nodes/a"]);
        let decoded = SnapshotState::decode(&invalid_node.encode().unwrap());
        assert!(decoded.is_err(), "a KV entry is not a node");
    }

    #[test]
    fn missing_leases_are_detected() {
        let kv = |lease| {
            let (key, value) = (Bytes::from_static(b"/consul/session-ttl/a"), Bytes::new());
            Arc::new(KeyValue {
                key,
                value,
                lease,
                create_revision: 1,
                mod_revision: 1,
                version: 1,
            })
        };
        let lease = |id| Lease { id, ttl: 30 };
        assert_eq!(SnapshotState::of(&[kv(4)], &[lease(4), lease(5)]).unwrap().leases, [(4, 30)]);
        assert_eq!(SnapshotState::of(&[kv(4)], &[lease(5)]), None);
        assert_eq!(SnapshotState::of(&[kv(0)], &[]).unwrap().leases, []);
    }

    proptest! {
        #[test]
        fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let mut all = MAGIC.to_vec();
            all.extend(bytes);
            let _outcome = SnapshotState::decode(&all);
        }
    }
}
