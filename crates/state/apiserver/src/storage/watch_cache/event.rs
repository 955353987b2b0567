//! A change of an object, decoded once for all watchers.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_store::{EventBatch, EventKind, KeyEvent, KeyValue};
use serde_json::json;

use super::WatchCache;
use super::served::{Conversions, Converting, WatchedVersion};
use crate::storage::record;

/// The changes of one revision.
pub(crate) type CacheEvents = Arc<[Arc<CacheEvent>]>;

/// An object before and after a write.
pub(crate) struct CacheEvent {
    /// The object's key in the store.
    pub(super) key: Bytes,
    pub(crate) revision: u64,
    /// `None` if the object was created, or if its old state is unknown: the store has compacted
    /// it, or it is invalid.
    pub(crate) old: Option<Object>,
    /// `None` if the object was deleted.
    pub(crate) new: Option<Object>,
    pub(crate) created: bool,
    /// The result of [`CacheEvent::last_state`], built on first use.
    last_state: OnceLock<Object>,
    conversions: Conversions<CacheEvent>,
}

impl CacheEvent {
    /// Decodes the changes of a batch. Invalid objects are skipped and logged.
    pub(super) fn read_all(cache: &WatchCache, batch: &EventBatch) -> CacheEvents {
        let read = |event| Self::read(cache, event).map(Arc::new);
        batch.events.iter().filter_map(read).collect()
    }

    fn read(cache: &WatchCache, event: &KeyEvent) -> Option<Self> {
        let (key, revision) = (event.kv.key.clone(), event.kv.mod_revision);
        let old = event.prev.as_ref().and_then(|kv| decode(cache, kv));
        let (old, new) = match event.kind {
            EventKind::Put => {
                let expected = cache.expected.take(&event.kv);
                (old, Some(expected.or_else(|| decode(cache, &event.kv))?))
            }
            EventKind::Delete => {
                (Some(old.or_else(|| named_by_key(cache.resource, &event.kv))?), None)
            }
        };
        Some(Self::new(key, revision, old, new, event.is_create()))
    }

    fn new(
        key: Bytes,
        revision: u64,
        old: Option<Object>,
        new: Option<Object>,
        created: bool,
    ) -> Self {
        let (last_state, conversions) = (OnceLock::new(), Conversions::default());
        Self { key, revision, old, new, created, last_state, conversions }
    }

    /// This change of a custom object in one version.
    pub(crate) fn in_version(&self, version: &WatchedVersion) -> Converting<Self> {
        self.conversions.get(version, || {
            let (key, revision, created) = (self.key.clone(), self.revision, self.created);
            let stored = self.old.iter().chain(&self.new).cloned().collect();
            let (version, is_deleted) = (version.clone(), self.new.is_none());
            Box::pin(async move {
                let mut states = version.serve(stored).await?;
                let new = if is_deleted { None } else { states.pop() };
                Ok(Arc::new(Self::new(key, revision, states.pop(), new, created)))
            })
        })
    }

    /// The last state of a deleted object, or of one that is no longer selected, at this revision.
    pub(crate) fn last_state(&self) -> Option<Object> {
        let last = self.old.as_ref().or(self.new.as_ref())?;
        Some(self.last_state.get_or_init(|| last.clone().at(self.revision)).clone())
    }

    /// The newest known state.
    pub(crate) fn newest_state(&self) -> Option<&Object> {
        self.new.as_ref().or(self.old.as_ref())
    }

    /// The new and the old value of the resource's watch index, such as the node of a pod.
    pub(super) fn index_values(&self) -> impl Iterator<Item = String> {
        let value_in =
            |object: &Object| Some(object.field(object.resource.watch_index?).into_owned());
        let new = self.new.as_ref().and_then(value_in);
        let old = self.old.as_ref().and_then(value_in).filter(|old| Some(old) != new.as_ref());
        new.into_iter().chain(old)
    }

    /// The approximate memory that the event uses.
    pub(super) fn approximate_bytes(&self) -> usize {
        // Mostly maps: a node of labels or annotations has space for eleven, and takes 544 bytes.
        const METADATA: usize = 2048;
        // The stored JSON is shared with the store, but the copy with a resourceVersion for clients
        // is as large.
        // A custom object may also have converted copies of both states.
        let copies = |object: &Object| if object.resource.is_custom { 3 } else { 1 };
        self.new.as_ref().map_or(0, |o| copies(o) * o.stored().len()) + METADATA
    }
}

/// The object in the store; `None` if it is invalid, which is logged.
fn decode(cache: &WatchCache, kv: &KeyValue) -> Option<Object> {
    match record::decode(cache.resource, &cache.keyring, cache.meta(kv), kv) {
        Ok(object) => Some(object),
        Err(status) => {
            tracing::error!(error = status.message, "skipped an invalid object in the store");
            None
        }
    }
}

/// A deleted object of which only the key is known: it has no more than a name and a namespace.
fn named_by_key(resource: &'static Resource, kv: &KeyValue) -> Option<Object> {
    let key = std::str::from_utf8(&kv.key).ok()?;
    let (namespace, name) = resource.parse_key(key)?;
    let value = match namespace {
        Some(namespace) => json!({"metadata": {"name": name, "namespace": namespace}}),
        None => json!({"metadata": {"name": name}}),
    };
    Object::from_value(resource, value, kv.mod_revision).ok()
}
