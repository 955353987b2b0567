//! Counts the calls that wait with the same queue key, and deletes the key when the last of them is
//! cancelled.
//!
//! Calls with the same lease share a key, for example when a client retries a call that it has just
//! cancelled. While the key is being created or deleted, other calls with this key have to wait.
//!
//! Managers do not see each other's calls. So a call that finds an existing key writes it again,
//! and a manager deletes a key only if the last write was its own. This way, cancelling a call at
//! one manager never deletes the key of a lock that the client has acquired at another.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use pontoon_store::{Store, WriteError};

use super::waiter::delete_if_unmodified;

/// The pause before deleting a key is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The keys of waiting calls to this server. An entry removes itself when the last call drops it.
#[derive(Clone, Default)]
pub(crate) struct SharedKeys(Arc<Mutex<HashMap<Bytes, Weak<SharedKey>>>>);

/// A queue key with calls that wait for it, or that is being deleted.
pub(super) struct SharedKey {
    /// The map with the entry for this key.
    shared_keys: SharedKeys,
    key: Bytes,
    /// The number of waiting calls.
    calls: AtomicUsize,
    /// The revision at which these calls last wrote the key. 0 if the key must not be deleted:
    /// either none of them created it, or one of them has succeeded, so that it belongs to the
    /// client.
    written_at: AtomicU64,
    /// Held while the key is created or deleted.
    pub(super) write_lock: tokio::sync::Mutex<()>,
}

impl SharedKeys {
    /// Registers a call for a key, until [`SharedKey::release`].
    pub(super) fn register(&self, key: &Bytes) -> Arc<SharedKey> {
        let mut entries = self.lock();
        let existing = entries.get(key).and_then(Weak::upgrade);
        let shared_key = existing.unwrap_or_else(|| {
            let shared_key = Arc::new(SharedKey {
                shared_keys: self.clone(),
                key: key.clone(),
                calls: AtomicUsize::new(0),
                written_at: AtomicU64::new(0),
                write_lock: tokio::sync::Mutex::default(),
            });
            entries.insert(key.clone(), Arc::downgrade(&shared_key));
            shared_key
        });
        shared_key.calls.fetch_add(1, Ordering::SeqCst);
        shared_key
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, Weak<SharedKey>>> {
        self.0.lock()
    }
}

impl SharedKey {
    /// Notes that one of the calls created the key.
    pub(super) fn set_created(&self, revision: u64) {
        self.written_at.store(revision, Ordering::SeqCst);
    }

    /// Notes that one of the calls wrote the existing key again. If none of them created it, it
    /// must still not be deleted.
    pub(super) fn set_rewritten(&self, revision: u64) {
        let if_created = |written_at: u64| (written_at > 0).then_some(revision);
        self.written_at.try_update(Ordering::SeqCst, Ordering::SeqCst, if_created).ok();
    }

    /// Notes that one of the calls has succeeded. The key then belongs to the client.
    pub(super) fn keep(&self) {
        self.written_at.store(0, Ordering::SeqCst);
    }

    /// Ends a call's registration. After the last one, the key is deleted in the background, unless
    /// it must not be deleted (see `written_at`).
    pub(super) fn release(self: Arc<Self>, store: Store) {
        let is_last = self.calls.fetch_sub(1, Ordering::SeqCst) == 1;
        if !is_last || self.written_at.load(Ordering::SeqCst) == 0 {
            return;
        }
        let removing = async move {
            // Retried until the result is certain: a leftover key would block all others in the
            // queue.
            loop {
                let guard = self.write_lock.lock().await;
                let written_at = self.written_at.load(Ordering::SeqCst);
                if self.calls.load(Ordering::SeqCst) > 0 || written_at == 0 {
                    return;
                }
                match store.txn(delete_if_unmodified(self.key.clone(), written_at)).await {
                    // Deleted, or another manager has written it since.
                    Ok(_) | Err(WriteError::Stopped) => {
                        self.written_at.store(0, Ordering::SeqCst);
                        return;
                    }
                    Err(error) => {
                        tracing::debug!(%error, "cannot delete the key of a cancelled lock or campaign");
                    }
                }
                drop(guard);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        tokio::spawn(removing.boxed());
    }
}

impl Drop for SharedKey {
    fn drop(&mut self) {
        let mut entries = self.shared_keys.lock();
        // A new entry may have replaced this one.
        if entries.get(&self.key).is_some_and(|entry| entry.strong_count() == 0) {
            entries.remove(&self.key);
        }
    }
}
