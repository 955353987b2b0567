//! A call that waits in the queue of a lock or election.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use pontoon_grpc::{Code, GrpcStatus};
use pontoon_store::{
    Compare, CompareOp, DeleteRange, EventKind, OpResponse, Operand, Put, Range, Txn, WatchError,
    WatchRequest,
};

use super::LockQueue;
use super::shared_key::SharedKey;
use crate::kv::copy_bytes;
use crate::limits::REQUEST_MAX;
use crate::status::{IntoStatus, STOPPED, TOO_LARGE};

/// The TTL in seconds of the lease that is created if the client provides none, as in etcd.
const TTL: i64 = 60;

/// A waiting call with its key in the queue. Dropping it cancels the wait and gives up the key,
/// except after [`LockWaiter::keep_key`].
pub(super) struct LockWaiter {
    queue: LockQueue,
    shared_key: Arc<SharedKey>,
    pub(super) key: Bytes,
    pub(super) lease: i64,
    /// Whether the lease was created for this call, so that no other client knows it.
    has_own_lease: bool,
    /// The revision that created the key.
    pub(super) create_revision: u64,
    /// Set by [`LockWaiter::keep_key`].
    keeps_key: bool,
}

impl LockWaiter {
    /// Enters the queue, or takes over the key that the lease already has in it. `value` is the
    /// candidate's value in an election; `None` for a lock.
    ///
    /// This happens in a task that finishes even if the call is cancelled; the key is then given
    /// up. If a write has an unknown result, a key with the client's own lease may remain, as with
    /// etcd: the client finds it when it retries, here or at another manager, and must not lose it
    /// then.
    pub(super) async fn enter(
        queue: LockQueue,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<LockWaiter, GrpcStatus> {
        let bytes = queue.prefix.len() + value.as_ref().map_or(0, Bytes::len);
        if bytes > REQUEST_MAX {
            return Err(TOO_LARGE);
        }
        let entered =
            tokio::spawn(LockWaiter::enter_uncancelled(queue, lease, value).boxed()).await;
        entered.unwrap_or_else(|error| Err(GrpcStatus::new(Code::Internal, error.to_string())))
    }

    async fn enter_uncancelled(
        queue: LockQueue,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<LockWaiter, GrpcStatus> {
        // 0 means that the client provides no lease.
        let has_own_lease = lease == 0;
        let lease = if has_own_lease {
            let any_id = None;
            queue.store.lease_grant(TTL, any_id).await.map_err(IntoStatus::into_status)?.id
        } else {
            lease
        };
        let key = queue.key(lease);
        let shared_key = queue.shared_keys.register(&key);
        let mut waiter = LockWaiter {
            queue,
            shared_key,
            key,
            lease,
            has_own_lease,
            create_revision: 0,
            keeps_key: false,
        };
        waiter.create_revision = waiter.write_key(value).await?;
        Ok(waiter)
    }

    /// Creates the key or writes the existing one again. Returns the revision that created it.
    async fn write_key(&self, value: Option<Bytes>) -> Result<u64, GrpcStatus> {
        let (store, key) = (&self.queue.store, &self.key);
        let _guard = self.shared_key.write_lock.lock().await;
        let put = Put::new(key.clone(), value.clone().unwrap_or_default()).lease(self.lease);
        let create = Txn::new().when(Compare::absent(key.clone())).then(put);
        let response = store
            .txn(create.otherwise(Range::key(key.clone())))
            .await
            .map_err(IntoStatus::into_status)?;
        // Without a range in the response, the key did not exist, and was created.
        let [OpResponse::Range(existing)] = &response.responses[..] else {
            self.shared_key.set_created(response.revision);
            return Ok(response.revision);
        };
        let Some(kv) = existing.kvs.first() else { return Err(session_expired()) };
        // Written even if the value is the same: another manager may be about to delete the key for
        // a cancelled call, and does so only if the key is unmodified.
        let value = value.unwrap_or_else(|| kv.value.clone());
        let put = Put::new(key.clone(), value).lease(self.lease);
        let is_same_key = created_at(key.clone(), kv.create_revision);
        let response = store
            .txn(Txn::new().when(is_same_key).then(put))
            .await
            .map_err(IntoStatus::into_status)?;
        if !response.succeeded {
            return Err(session_expired());
        }
        self.shared_key.set_rewritten(response.revision);
        Ok(kv.create_revision)
    }

    /// Waits until this is the oldest key in the queue. Returns a revision at which it is.
    pub(super) async fn wait_for_turn(&self) -> Result<u64, GrpcStatus> {
        loop {
            let (predecessor, revision) = {
                // Dropped before waiting: otherwise, each waiter would keep a list of all others.
                let state = self.queue.read().await?;
                if !state.contains(&self.key, self.create_revision) {
                    return Err(session_expired());
                }
                let Some(predecessor) = state.predecessor(self.create_revision) else {
                    return Ok(state.revision);
                };
                (copy_bytes(&predecessor.key), state.revision)
            };
            wait_for_delete(&self.queue, predecessor, revision + 1).await?;
        }
    }

    /// Leaves the key to the client, which has acquired the lock or won the election.
    pub(super) fn keep_key(mut self) {
        self.keeps_key = true;
        self.shared_key.keep();
    }
}

impl Drop for LockWaiter {
    fn drop(&mut self) {
        let store = self.queue.store.clone();
        if self.has_own_lease && !self.keeps_key {
            let lease = self.lease;
            // This also deletes the key, even if it is written later. If it fails, the lease
            // expires.
            let revoking = async move { store.lease_revoke(lease).await };
            tokio::spawn(revoking.boxed());
        } else {
            self.shared_key.clone().release(store);
        }
    }
}

/// Deletes a key if it was created at `create_revision`, and not deleted and created again since.
pub(super) fn delete_if_created_at(key: Bytes, create_revision: u64) -> Txn {
    Txn::new().when(created_at(key.clone(), create_revision)).then(DeleteRange::key(key))
}

/// Deletes a key if its last write was at `mod_revision`.
pub(super) fn delete_if_unmodified(key: Bytes, mod_revision: u64) -> Txn {
    let is_unmodified = Compare::new(key.clone(), CompareOp::Equal, Operand::Mod(mod_revision));
    Txn::new().when(is_unmodified).then(DeleteRange::key(key))
}

/// The condition that a key was created at `create_revision`.
pub(super) fn created_at(key: Bytes, create_revision: u64) -> Compare {
    Compare::new(key, CompareOp::Equal, Operand::Create(create_revision))
}

/// etcd's error if the key in the queue is deleted while the call waits, as when its lease ends.
fn session_expired() -> GrpcStatus {
    GrpcStatus::new(Code::Unknown, "mutex: session is expired")
}

/// Waits until a key is deleted, at `revision` or later. May return early if the history is
/// compacted; the caller then reads the queue again.
async fn wait_for_delete(queue: &LockQueue, key: Bytes, revision: u64) -> Result<(), GrpcStatus> {
    let _permit = queue.watcher_permit()?;
    let store = &queue.store;
    let mut start_revision = revision;
    'resume: loop {
        let request = WatchRequest::key(key.clone()).from(start_revision);
        let Ok(mut watch) = store.watch(request) else { return Ok(()) };
        loop {
            match watch.next().await {
                Some(Ok(batch)) => {
                    if batch.events.iter().any(|event| event.kind == EventKind::Delete) {
                        return Ok(());
                    }
                }
                Some(Err(WatchError::Lagged { resume })) => {
                    start_revision = resume;
                    continue 'resume;
                }
                Some(Err(WatchError::Compacted { .. })) => return Ok(()),
                None => return Err(STOPPED),
            }
        }
    }
}
