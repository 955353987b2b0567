//! The Lock and Election services, where the server waits on behalf of the client.
//!
//! Each client that waits for a lock or campaigns has a key below the name of the lock or election,
//! attached to its lease: with the lease 0x2a, the key for the lock `backup` is `backup/2a`. The
//! oldest of these keys owns the lock or the election. etcd's client libraries use the same keys
//! when they wait themselves, so both kinds of clients can share a lock.

mod election;
mod lock;
mod shared_key;
mod waiter;

use std::sync::Arc;

use bytes::Bytes;
use pontoon_grpc::{Code, GrpcStatus};
use pontoon_store::{KeyValue, RESPONSE_MAX, Range, Read, Store};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::keyspace::KeyRange;
use crate::server::{EtcdServer, EtcdServerInner};
use crate::status::{IntoStatus, PERMISSION_DENIED, TOO_MANY_REQUESTS};
pub(crate) use shared_key::SharedKeys;

/// The queue for one lock or election: all keys with its prefix.
#[derive(Clone)]
struct LockQueue {
    store: Store,
    watcher_permits: Arc<Semaphore>,
    shared_keys: SharedKeys,
    /// The name of the lock or election, and a slash.
    prefix: Bytes,
}

/// Replaces some codes with `Unknown`, as etcd does: there, these services are clients of the KV
/// and Lease services, and return their errors without the code.
fn to_unknown_code(status: GrpcStatus) -> GrpcStatus {
    match status.code {
        Code::InvalidArgument | Code::NotFound => GrpcStatus { code: Code::Unknown, ..status },
        _ => status,
    }
}

/// The keys of a queue at a revision.
struct QueueState {
    revision: u64,
    /// Sorted by key, without values.
    keys: Vec<Arc<KeyValue>>,
}

impl QueueState {
    /// The key that owns the lock or election: the oldest.
    fn owner(&self) -> Option<&KeyValue> {
        self.keys.iter().map(|kv| &**kv).min_by_key(|kv| kv.create_revision)
    }

    /// The key in front of the one created at `create_revision`.
    fn predecessor(&self, create_revision: u64) -> Option<&KeyValue> {
        let older =
            self.keys.iter().map(|kv| &**kv).filter(|kv| kv.create_revision < create_revision);
        older.max_by_key(|kv| kv.create_revision)
    }

    /// Whether the key exists and was not deleted and created again.
    fn contains(&self, key: &[u8], create_revision: u64) -> bool {
        self.keys.iter().any(|kv| kv.key == key && kv.create_revision == create_revision)
    }
}

impl LockQueue {
    /// The queue for `name`; an error if its prefix overlaps the cluster's own keys.
    fn new(server: &EtcdServer, name: &[u8]) -> Result<LockQueue, GrpcStatus> {
        let prefix = Bytes::from([name, b"/"].concat());
        let Range { key, end, .. } = Range::prefix(prefix.clone());
        if (KeyRange { key, end }).overlaps_internal() {
            return Err(PERMISSION_DENIED);
        }
        let EtcdServerInner { store, watcher_permits, shared_keys, .. } = &*server.inner;
        Ok(LockQueue {
            store: store.clone(),
            watcher_permits: Arc::clone(watcher_permits),
            shared_keys: shared_keys.clone(),
            prefix,
        })
    }

    /// The permit for a watch; an error if there are too many watches.
    fn watcher_permit(&self) -> Result<OwnedSemaphorePermit, GrpcStatus> {
        Arc::clone(&self.watcher_permits).try_acquire_owned().map_err(|_| TOO_MANY_REQUESTS)
    }

    /// The key for a lease: the prefix and the ID in hexadecimal.
    fn key(&self, lease: i64) -> Bytes {
        let lease = format!("{lease:x}");
        Bytes::from([&self.prefix[..], lease.as_bytes()].concat())
    }

    /// Reads all keys of the queue.
    async fn read(&self) -> Result<QueueState, GrpcStatus> {
        let range = Range { keys_only: true, ..Range::prefix(self.prefix.clone()) };
        let response = self
            .store
            .range_within(range, Read::Linearizable, RESPONSE_MAX)
            .await
            .map_err(IntoStatus::into_status)?;
        Ok(QueueState { revision: response.revision, keys: response.kvs })
    }
}
