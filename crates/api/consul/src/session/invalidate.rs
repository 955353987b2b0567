//! Invalidates sessions: one transaction deletes the session, and releases its locks or deletes the
//! locked keys.
//!
//! If one transaction cannot hold all locks, earlier ones release some of them while the session
//! still exists, so that it can be invalidated again after a crash.
//!
//! Two kinds of keys belong to a lock: the locked key itself, whose entry names the session, and a
//! key below `/consul/locks/`, which lists it for the session.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pontoon_store::{Compare, DeleteRange, KeyValue, Put, Range, Read, ReadError, Store, Txn};
use uuid::Uuid;

use super::record::{Behavior, SessionRecord};
use crate::catalog::revoke_leases;
use crate::entry::KvEntry;
use crate::error::ApiError;
use crate::keyspace;

/// The size of entries after which a transaction takes no more.
const BATCH_BYTES: usize = 2 << 20;
/// The limit on keys in one transaction.
const BATCH_KEYS: usize = 2000;
/// The limit on transactions, including those that fail because of concurrent writes.
const BATCHES_MAX: usize = 10_000;

/// Invalidates a session, if it exists.
pub(crate) async fn invalidate(store: &Store, id: Uuid) -> Result<(), ApiError> {
    // A full store must not keep locks from being released, although that adds keys for the delay.
    let store = &store.with_allowance(pontoon_store::Allowance::Unlimited);
    // The keys cannot be locked again until this lease has expired.
    let mut delay_lease = None;
    for _ in 0..BATCHES_MAX {
        let Some(batch) = ReleaseBatch::read(store, id).await? else { return Ok(()) };
        if delay_lease.is_none() && !batch.locks.is_empty() {
            delay_lease = grant_delay_lease(store, &batch.session).await?;
        }
        if store.txn(batch.transaction(delay_lease)).await?.succeeded && batch.is_last {
            revoke_leases(store, batch.session.lease).await;
            return Ok(());
        }
    }
    Err(ApiError::Busy(format!(
        "too many concurrent changes of the locks of session {id}; try again"
    )))
}

/// The locks that one transaction releases.
struct ReleaseBatch {
    session: SessionRecord,
    locks: Vec<HeldLock>,
    /// There are no other locks, so the session itself is deleted as well.
    is_last: bool,
    /// The revision of all reads.
    revision: u64,
}

/// A lock that the session holds.
struct HeldLock {
    /// The locked key, as clients name it.
    key: Bytes,
    /// The stored form of the locked key.
    kv: Arc<KeyValue>,
    entry: KvEntry,
}

impl ReleaseBatch {
    /// Reads the next locks; `None` if the session does not exist.
    async fn read(store: &Store, id: Uuid) -> Result<Option<ReleaseBatch>, ApiError> {
        let response = store.range(Range::key(keyspace::session(id)), Read::Linearizable).await?;
        let Some(kv) = response.kvs.first() else { return Ok(None) };
        let (session, revision) = (SessionRecord::decode(kv)?, response.revision);
        let prefix = keyspace::locks(id);
        let listed_locks = read_at(store, Range::prefix(prefix.clone()), revision).await?;
        let mut batch = ReleaseBatch { session, locks: Vec::new(), is_last: true, revision };
        let mut bytes = 0;
        for listed in listed_locks {
            if batch.locks.len() >= BATCH_KEYS || bytes >= BATCH_BYTES {
                batch.is_last = false;
                break;
            }
            let key = listed.key.slice(prefix.len()..);
            let found = read_at(store, Range::key(keyspace::kv(&key)), revision).await?;
            let Some(kv) = found.into_iter().next() else { continue };
            let entry =
                KvEntry::decode(&kv).map_err(|error| ApiError::Failed(error.to_string()))?;
            if entry.session == Some(id) {
                bytes += kv.value.len();
                batch.locks.push(HeldLock { key, kv, entry });
            }
        }
        Ok(Some(batch))
    }

    /// The transaction that releases the locks. `delay_lease` is none if the session has no lock
    /// delay.
    fn transaction(&self, delay_lease: Option<i64>) -> Txn {
        let id = self.session.id;
        // The session must not have locked another key in the meantime.
        let mut txn = Txn::new()
            .when(Compare::unchanged(keyspace::session(id), self.session.modify_index))
            .when(keyspace::unchanged_since(keyspace::locks(id), self.revision));
        for HeldLock { key, kv, entry } in &self.locks {
            txn = txn.when(Compare::unchanged(kv.key.clone(), kv.mod_revision));
            txn = match self.session.behavior {
                Behavior::Delete => txn.then(DeleteRange::key(kv.key.clone())),
                Behavior::Release => {
                    let unlocked = KvEntry { session: None, ..entry.clone() };
                    txn.then(Put::new(kv.key.clone(), unlocked.encode()))
                }
            };
            if let Some(lease) = delay_lease {
                txn = txn.then(Put::new(keyspace::lock_delay(key), Bytes::new()).lease(lease));
            }
            // The last batch deletes the whole list below.
            if !self.is_last {
                txn = txn.then(DeleteRange::key(keyspace::lock(id, key)));
            }
        }
        if self.is_last {
            txn = txn
                .then(DeleteRange::prefix(keyspace::locks(id)))
                .then(DeleteRange::key(keyspace::session(id)))
                .then(DeleteRange::key(keyspace::session_ttl(id)));
        }
        txn
    }
}

/// Reads a range at a revision that this server has reached.
async fn read_at(
    store: &Store,
    range: Range,
    revision: u64,
) -> Result<Vec<Arc<KeyValue>>, ApiError> {
    match store.range(range.at(revision), Read::Local).await {
        Err(ReadError::Compacted { .. }) => {
            Err(ApiError::Busy("too many concurrent changes; try again".to_owned()))
        }
        response => Ok(response?.kvs),
    }
}

/// Shorter lock delays are ignored: some clients set 1 ms to have none.
const DELAY_MIN: Duration = Duration::from_millis(100);

/// Grants a lease for the session's lock delay; `None` if it has no delay. Leases have whole
/// seconds, and a new leader renews them, so the delay may be longer than requested but never
/// shorter.
async fn grant_delay_lease(
    store: &Store,
    session: &SessionRecord,
) -> Result<Option<i64>, ApiError> {
    let delay = session.lock_delay();
    if delay < DELAY_MIN {
        return Ok(None);
    }
    let seconds = delay.as_secs() + u64::from(delay.subsec_nanos() > 0);
    let ttl = i64::try_from(seconds).unwrap_or(i64::MAX);
    let any_id = None;
    Ok(Some(store.lease_grant(ttl, any_id).await?.id))
}
