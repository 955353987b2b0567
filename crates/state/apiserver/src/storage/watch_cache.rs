//! The watch cache: one watch of the store for each resource, whose events are decoded once and
//! shared by all watchers. Watchers that select one value of the resource's watch index, as nodes
//! do with their pods, are woken only for matching objects. Reads of the store share the decoded
//! metadata. All versions of a custom kind share the cache of its unversioned resource.

mod event;
mod expected;
mod served;
mod state;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use pontoon_model::object::{Meta, Object};
use pontoon_model::resource::Resource;
use pontoon_store::{EventBatch, KeyValue, Store, StoreWatch, WatchError, WatchRequest};
use tokio::sync::mpsc;
use tokio::time::Interval;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::storage::encryption::{SecretsKeyring, key_id_of};

pub(crate) use event::{CacheEvent, CacheEvents};
use expected::ExpectedObjects;
pub(crate) use served::{Converting, WatchedVersion};
use state::WatchCacheState;

/// The interval at which the revision of an idle resource advances, for the bookmarks that watchers
/// get every 30 seconds. Changes are kept for three to four intervals.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// The caches by resource, created on demand.
#[derive(Default)]
pub(crate) struct WatchCaches {
    caches: Mutex<HashMap<&'static Resource, Weak<WatchCache>>>,
    /// Keeps those of the built-in resources. That of a custom kind lasts only while it is watched,
    /// as it is by the manager's view until its definition is deleted.
    built_in: Mutex<Vec<Arc<WatchCache>>>,
}

impl WatchCaches {
    /// The cache of a resource. Requires a tokio runtime.
    pub(crate) fn get(
        &self,
        resource: &'static Resource,
        store: &Store,
        keyring: &SecretsKeyring,
    ) -> Arc<WatchCache> {
        let resource = resource.stored_as.unwrap_or(resource);
        let mut caches = self.caches.lock();
        if let Some(cache) = started(&caches, resource) {
            return cache;
        }
        let cache = WatchCache::start(resource, store, keyring.clone());
        caches.retain(|_, cache| cache.strong_count() > 0);
        caches.insert(resource, Arc::downgrade(&cache));
        if !resource.is_custom {
            self.built_in.lock().push(Arc::clone(&cache));
        }
        cache
    }

    /// The cache of a resource, if it was started.
    pub(crate) fn find(&self, resource: &'static Resource) -> Option<Arc<WatchCache>> {
        started(&self.caches.lock(), resource)
    }
}

fn started(
    caches: &HashMap<&'static Resource, Weak<WatchCache>>,
    resource: &'static Resource,
) -> Option<Arc<WatchCache>> {
    // A definition may have been created again, with another kind or scope.
    caches.get(resource)?.upgrade().filter(|cache| std::ptr::eq(cache.resource, resource))
}

/// The recent changes of a resource, and its watchers.
pub(crate) struct WatchCache {
    resource: &'static Resource,
    keyring: SecretsKeyring,
    state: Mutex<WatchCacheState>,
    pub(crate) expected: ExpectedObjects,
    _stop: DropGuard,
}

/// A watcher's subscription; dropping it ends it.
pub(crate) struct CacheSubscription {
    cache: Arc<WatchCache>,
    id: u64,
    /// The changes, one revision at a time. It closes when the watcher is too slow.
    pub(crate) changes: mpsc::Receiver<CacheEvents>,
}

impl WatchCache {
    fn start(resource: &'static Resource, store: &Store, keyring: SecretsKeyring) -> Arc<Self> {
        let stop = CancellationToken::new();
        let revision = store.revision();
        let cache = Arc::new(Self {
            resource,
            keyring,
            state: Mutex::new(WatchCacheState::new(revision)),
            expected: ExpectedObjects::default(),
            _stop: stop.clone().drop_guard(),
        });
        tokio::spawn(feed(Arc::downgrade(&cache), resource, store.clone(), revision, stop).boxed());
        cache
    }

    fn state(&self) -> MutexGuard<'_, WatchCacheState> {
        self.state.lock()
    }

    /// Subscribes to the changes after a revision; with `index_value` only to those of objects that
    /// have or had this value of the watch index. Returns the changes so far, too, or `None` if the
    /// cache does not reach back that far.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        after: u64,
        index_value: Option<&str>,
    ) -> Option<(Vec<CacheEvents>, CacheSubscription)> {
        let (backlog, id, changes) = self.state().subscribe(after, index_value)?;
        Some((backlog, CacheSubscription { cache: Arc::clone(self), id, changes }))
    }

    /// The metadata of this version of an object, if it was decoded before.
    pub(crate) fn meta(&self, kv: &KeyValue) -> Option<Arc<Meta>> {
        self.state().meta(&kv.key, kv.mod_revision)
    }

    /// Notes the metadata of all objects at a revision.
    pub(crate) fn note_list(&self, revision: u64, objects: &[Object]) {
        let metas = objects.iter().map(|one| (Bytes::from(one.key()), Arc::clone(&one.meta)));
        self.state().note_list(revision, metas);
    }

    /// Decodes changes from the store. `None` if this manager does not have the key of a Secret.
    pub(crate) fn decode(&self, batch: &EventBatch) -> Option<CacheEvents> {
        let mut key_ids = batch.events.iter().filter_map(|event| key_id_of(&event.kv.value));
        let has_keys = key_ids.all(|id| self.keyring.contains(id));
        has_keys.then(|| CacheEvent::read_all(self, batch))
    }

    fn publish(&self, batch: &EventBatch) {
        match self.decode(batch) {
            Some(events) => self.state().publish(batch.revision, events),
            // The watchers read the change from the store, and fail there.
            None => self.state().restart(batch.revision),
        }
    }
}

impl CacheSubscription {
    /// The revision up to which everything was received; 0 while changes are queued, and after the
    /// cache dropped a slow watcher.
    pub(crate) fn progress(&self) -> u64 {
        let state = self.cache.state();
        let is_up_to_date = self.changes.is_empty() && !self.changes.is_closed();
        if is_up_to_date { state.progress() } else { 0 }
    }
}

impl Drop for CacheSubscription {
    fn drop(&mut self) {
        self.cache.state().unsubscribe(self.id);
    }
}

/// Feeds the cache from the store until the cache is dropped.
async fn feed(
    cache: Weak<WatchCache>,
    resource: &'static Resource,
    store: Store,
    revision: u64,
    stop: CancellationToken,
) {
    let mut next_revision = revision + 1;
    let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
    while let Some(watch) = start_watch(&cache, resource, &store, &mut next_revision) {
        tokio::select! {
            () = stop.cancelled() => return,
            end = publish_events(&cache, watch, &mut next_revision, &mut progress) => match end {
                WatchEnd::Interrupted => {}
                WatchEnd::Stopped => break,
            },
        }
    }
    if let Some(cache) = cache.upgrade() {
        cache.state().close();
    }
}

/// Watches from the next revision. If that was compacted, the cache starts over and its watchers
/// have to catch up from the store. `None` if the cache was dropped.
fn start_watch(
    cache: &Weak<WatchCache>,
    resource: &'static Resource,
    store: &Store,
    next_revision: &mut u64,
) -> Option<StoreWatch> {
    loop {
        let request = WatchRequest::prefix(resource.prefix(None)).with_prev();
        match store.watch(request.from(*next_revision)) {
            Ok(watch) => return Some(watch),
            Err(_) => {
                let revision = store.revision();
                *next_revision = revision + 1;
                cache.upgrade()?.state().restart(revision);
            }
        }
    }
}

/// Why a watch of the store ended.
enum WatchEnd {
    /// Another watch can continue it.
    Interrupted,
    /// The store has stopped, or the cache was dropped.
    Stopped,
}

/// Publishes the events of a watch until it ends.
async fn publish_events(
    cache: &Weak<WatchCache>,
    mut watch: StoreWatch,
    next_revision: &mut u64,
    progress: &mut Interval,
) -> WatchEnd {
    loop {
        tokio::select! {
            batch = watch.next() => match batch {
                Some(Ok(batch)) => {
                    *next_revision = batch.revision + 1;
                    let Some(cache) = cache.upgrade() else { return WatchEnd::Stopped };
                    cache.publish(&batch);
                }
                Some(Err(WatchError::Lagged { resume })) => {
                    *next_revision = resume;
                    return WatchEnd::Interrupted;
                }
                Some(Err(WatchError::Compacted { .. })) => return WatchEnd::Interrupted,
                None => return WatchEnd::Stopped,
            },
            _ = progress.tick() => {
                let Some(cache) = cache.upgrade() else { return WatchEnd::Stopped };
                cache.expected.clear();
                let _expired = cache.state().advance(watch.progress());
            }
        }
    }
}
