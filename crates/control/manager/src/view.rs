//! A manager's watch cache: all API objects except events, kept current by informers, with a
//! broadcast of changes.

mod node_changes;
mod node_interests;
mod policies;
mod shared_changes;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use pontoon_apiserver::{Informer, InformerUpdate, List, ListOptions, ObjectChange, Objects};
use pontoon_cache::{Cache, CacheChange, CachedObject, ClusterSettings, InvalidObject, Key};
use pontoon_discovery::policy::Policies;
use pontoon_model::names::SECRET_TYPE_TOKEN;
use pontoon_model::object::Object;
use pontoon_model::resource::{self, Resource, ResourceRegistry};
use pontoon_model::status::Status;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use node_changes::NodeSenders;
pub use node_changes::{
    LISTED_FOR_ALL, Lagged, NodeChanges, SHARED_RESOURCES, USED_RESOURCES, is_of_node,
};
pub use node_interests::NodeInterests;
pub use shared_changes::{ChangeBatch, NodeChange};

/// Changes buffered for a slow subscriber. One that falls further behind must list everything
/// again.
const CHANGES_BUFFERED: usize = 8192;

/// The newest known state of all objects.
pub struct View {
    cache: RwLock<Cache>,
    changes: broadcast::Sender<Arc<CacheChange>>,
    /// The same for nodes, each with what it may need.
    nodes: NodeSenders,
    policies: policies::IndexedPolicies,
    /// Whether every resource has been listed once.
    synced: watch::Sender<bool>,
    /// The resources that this manager has yet to list in its current term as the leader.
    unlisted: watch::Sender<BTreeSet<&'static Resource>>,
}

impl View {
    /// An empty view.
    #[must_use]
    pub fn new(settings: ClusterSettings) -> Arc<Self> {
        let (changes, _) = broadcast::channel(CHANGES_BUFFERED);
        let (synced, _) = watch::channel(false);
        let (unlisted, _) = watch::channel(BTreeSet::new());
        let (cache, nodes) = (RwLock::new(Cache::new(settings)), NodeSenders::default());
        let policies = policies::IndexedPolicies::default();
        Arc::new(Self { cache, changes, nodes, policies, synced, unlisted })
    }

    /// Locks the cache for reading. Hold the guard briefly, and never across an await.
    pub fn read(&self) -> RwLockReadGuard<'_, Cache> {
        self.cache.read()
    }

    /// Subscribes to changes from now on.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<CacheChange>> {
        self.changes.subscribe()
    }

    /// Subscribes to the changes from now on that this node may need.
    #[must_use]
    pub fn subscribe_node(&self, node: &str) -> NodeChanges {
        self.nodes.subscribe(node)
    }

    /// The NetworkPolicies with their sets, never older than a change that a subscriber gets.
    #[must_use]
    pub fn policies(&self) -> watch::Receiver<Policies> {
        self.policies.subscribe()
    }

    /// Lets a node's stream choose the objects of [`USED_RESOURCES`] whose changes it gets.
    #[must_use]
    pub fn node_interests(&self, node: &str) -> NodeInterests {
        self.nodes.interests.register(node)
    }

    /// The generation, which counts the changes of [`LISTED_FOR_ALL`] that were sent to all nodes,
    /// and the objects that have changed since an earlier generation, if that is still known.
    #[must_use]
    pub fn shared_changes_since(&self, generation: Option<u64>) -> (u64, Option<BTreeSet<Key>>) {
        self.nodes.changed_since(generation)
    }

    /// Whether every resource has been listed once.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Waits until every resource has been listed once.
    pub async fn wait_until_synced(&self) {
        let mut synced = self.synced.subscribe();
        // The sender lives as long as `self`.
        drop(synced.wait_for(|synced| *synced).await);
    }

    /// Begins a term of this manager as the leader, which then has to [catch up](View::catch_up).
    pub fn begin_term(&self, term: u64, objects: &Objects) {
        self.unlisted.send_replace(objects.kinds().registry().cached().collect());
        self.write().begin_term(term);
    }

    /// Lists all resources that were not listed in this term yet, because informers may lag: a new
    /// leader must know everything that the former one has written before it plans anything.
    /// Returns false if some could not be listed; then call it again.
    pub async fn catch_up(&self, objects: &Objects) -> bool {
        if let Err(status) = self.note_custom_kinds(objects).await {
            tracing::warn!(
                error = status.message,
                "cannot read the custom kinds as the new leader; retrying"
            );
            return false;
        }
        let unlisted = self.unlisted.borrow().clone();
        let mut options = ListOptions::default();
        for resource in unlisted {
            // An informer that lists later would never report the deletions in between.
            if !self.read().is_listed(resource) {
                continue;
            }
            match objects.list_intact(resource, None, &options).await {
                Ok((mut list, damaged)) => {
                    // This read was linearizable. The next ones need no other manager.
                    options.resource_version = options.resource_version.or(Some(list.revision));
                    // As in informers, an object counts as existing if it was intact before.
                    let damaged = damaged.iter().map(|(key, _)| String::from_utf8_lossy(key));
                    list.items.extend(damaged.filter_map(|key| self.cached(resource, &key)));
                    self.replace(resource, list);
                    self.unlisted.send_modify(|unlisted| {
                        unlisted.remove(&resource);
                    });
                }
                Err(status) => {
                    tracing::warn!(%resource, error = status.message, "cannot list all objects as the new leader; retrying");
                }
            }
        }
        self.unlisted.borrow().is_empty()
    }

    /// Adds the custom kinds that the former leader has established to the unlisted resources, and
    /// removes those that are gone.
    async fn note_custom_kinds(&self, objects: &Objects) -> Result<(), Status> {
        let registry = objects.kinds().newest_registry().await?;
        self.unlisted.send_modify(|unlisted| {
            unlisted.retain(|resource| !resource.is_custom || registry.has_custom(resource));
            // No definition is established in this term before they are listed.
            if unlisted.contains(resource::CUSTOM_RESOURCE_DEFINITIONS) {
                unlisted.extend(registry.cached().filter(|resource| resource.is_custom));
            }
        });
        Ok(())
    }

    /// Waits until the leader has listed these resources; an empty list means all.
    pub async fn wait_until_listed(&self, resources: &[&'static Resource]) {
        let mut unlisted = self.unlisted.subscribe();
        let are_listed = |unlisted: &BTreeSet<&'static Resource>| match resources {
            [] => unlisted.is_empty(),
            _ => resources.iter().all(|resource| !unlisted.contains(resource)),
        };
        // The sender lives as long as `self`.
        drop(unlisted.wait_for(are_listed).await);
    }

    /// The cached object with this key in the store.
    fn cached(&self, resource: &'static Resource, key: &str) -> Option<Object> {
        let (namespace, name) = resource.parse_key(key)?;
        Some(self.read().entry(&Key::new(resource, namespace, name))?.object.clone())
    }

    fn replace(&self, resource: &'static Resource, list: List) {
        let mut cache = self.write();
        for changed in cache.replace(resource, list.items, list.revision) {
            self.publish(valid(changed), &cache);
        }
    }

    /// Applies the result of this manager's own write, so that the next read sees it.
    pub fn apply_written(&self, object: Object) {
        let Some(written) = self.decode_new(&Key::of(&object), object) else { return };
        let mut cache = self.write();
        let changed = cache.apply_written(written);
        self.publish(changed, &cache);
    }

    /// Changes something in the cache that is not an object, such as a node's liveness. `update`
    /// returns the change for the subscribers, if they need to know.
    pub fn change(&self, update: impl FnOnce(&mut Cache) -> Option<CacheChange>) {
        let mut cache = self.write();
        let changed = update(&mut cache);
        self.publish(changed, &cache);
    }

    /// Sets the CA bundle (PEM) that a controller publishes to pods, in a `ConfigMap` of each
    /// namespace.
    pub fn set_root_ca(&self, certificates: &str) {
        self.write().settings.root_ca = Some(certificates.to_owned());
        self.repeat_changes(resource::NAMESPACES, |_| true);
        self.repeat_changes(resource::SECRETS, is_token);
    }

    /// Sets the id of the key that signs service accounts' tokens. A controller replaces those in
    /// Secrets that another key has signed.
    pub fn set_token_key(&self, id: &str) {
        if self.read().settings.token_key.as_deref() != Some(id) {
            self.write().settings.token_key = Some(id.to_owned());
            self.repeat_changes(resource::SECRETS, is_token);
        }
    }

    /// Sets [`Cache::skipped_time`].
    pub(crate) fn set_skipped_time(&self, skipped: Option<std::ops::Range<jiff::Timestamp>>) {
        if self.read().skipped_time != skipped {
            self.write().skipped_time = skipped;
        }
    }

    /// Pretends that these objects have changed: controllers react only to changes of objects, not
    /// to those of the settings.
    fn repeat_changes(
        &self,
        resource: &'static Resource,
        is_affected: impl Fn(&CacheChange) -> bool,
    ) {
        let changes = Vec::from_iter(self.read().entries(resource, None).map(CacheChange::added));
        for change in changes.into_iter().filter(is_affected) {
            self.change(|_| Some(change));
        }
    }

    /// Runs the informers of all resources until `stop` is cancelled.
    pub async fn run(self: Arc<Self>, objects: Objects, stop: CancellationToken) {
        let mut informer = Informer::start(&objects, &stop);
        while let Some(update) = informer.next().await {
            match update {
                InformerUpdate::Registry(registry) => self.set_registry(registry),
                InformerUpdate::Progress(resource, revision) => {
                    self.write().mark_delivered(resource, revision);
                }
                InformerUpdate::Listed(resource) => {
                    self.change(|cache| cache.mark_listed(resource))
                }
                InformerUpdate::Change(change) => self.apply(change),
                InformerUpdate::Synced => {
                    self.synced.send_replace(true);
                }
            }
        }
    }

    fn set_registry(&self, registry: ResourceRegistry) {
        let mut cache = self.write();
        for removed in cache.set_registry(registry) {
            self.publish(Some(removed), &cache);
        }
    }

    fn apply(&self, change: ObjectChange) {
        let ObjectChange { resource, namespace, name, object, revision } = change;
        let key = Key { resource, namespace, name };
        let new = object.clone().and_then(|object| self.decode_new(&key, object));
        let mut cache = self.write();
        // If this is a deletion, the response to an earlier write of this manager may still arrive.
        // The cache must not restore the object from it, so it notes the revision.
        if !cache.mark_delivered(resource, revision) {
            return;
        }
        let changed = match (new, object) {
            (Some(new), _) => cache.insert(key, new),
            (None, Some(stored)) => {
                cache.share_stored(&key, stored);
                None
            }
            (None, None) => cache.delete(key, revision),
        };
        self.publish(changed, &cache);
    }

    /// Decodes an object, unless the cache has this revision of it or a later one. The cache is not
    /// locked meanwhile, because decoding a pod takes longer than the rest.
    fn decode_new(&self, key: &Key, object: Object) -> Option<CachedObject> {
        let cached = self.read().entry(key).cloned();
        match cached {
            Some(cached) if cached.meta().resource_version >= object.meta.resource_version => None,
            Some(cached) => valid(cached.read_update(key, object)),
            None => valid(CachedObject::read(key, object)),
        }
    }

    /// Broadcasts a change, if there is one, while the cache is still locked. Otherwise changes
    /// could be sent out of order, and subscribers would keep an object's older state.
    fn publish(&self, changed: Option<CacheChange>, cache: &RwLockWriteGuard<'_, Cache>) {
        let Some(change) = changed.map(Arc::new) else { return };
        self.policies.apply(&change, cache);
        self.nodes.send(&change, cache);
        // Fails without subscribers, which is not an error.
        drop(self.changes.send(change));
    }

    fn write(&self) -> RwLockWriteGuard<'_, Cache> {
        self.cache.write()
    }
}

/// Logs an object that cannot be decoded, and skips it.
fn valid<T>(read: Result<T, InvalidObject>) -> Option<T> {
    read.inspect_err(|error| tracing::warn!(%error, "skipped an object that cannot be decoded"))
        .ok()
}

/// Whether the change is that of a Secret with a token of a service account.
fn is_token(change: &CacheChange) -> bool {
    let secret = change.new.as_ref().filter(|_| change.key.is(resource::SECRETS));
    secret.is_some_and(|secret| secret.object.field("type") == SECRET_TYPE_TOKEN)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use pontoon_apiserver::WriteOptions;
    use pontoon_cluster::testing;
    use pontoon_model::resource::{CONFIG_MAPS, PODS, SECRETS};
    use pontoon_store::StoreConfig;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_new_leader_does_not_depend_on_its_informers() {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        objects.bootstrap().await.unwrap();
        let view = View::new(ClusterSettings::default());
        let mut changes = view.subscribe();
        view.begin_term(1, &objects);
        assert!(view.catch_up(&objects).await);
        let namespace = Key::new(resource::NAMESPACES, None, "default");
        assert!(view.read().entry(&namespace).is_some());
        assert!(changes.try_recv().is_ok(), "subscribers are told");
    }

    #[tokio::test]
    async fn a_new_leader_waits_for_a_kind_that_its_view_does_not_know_yet() {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        let view = View::new(ClusterSettings::default());
        view.begin_term(1, &objects);
        let (name, options) = ("widgets.example.com", WriteOptions::default());
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let spec = json!({
            "group": "example.com", "scope": "Cluster",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        });
        let definition = json!({"metadata": {"name": name}, "spec": spec});
        let definitions = resource::CUSTOM_RESOURCE_DEFINITIONS;
        objects.create(definitions, None, definition, &options).await.unwrap();
        objects.establish(name).await.unwrap();
        let widgets = objects.kinds().registry().find("example.com", "widgets").unwrap();
        let widget = json!({"metadata": {"name": "w"}});
        let widget = objects.create(widgets, None, widget, &options).await.unwrap();
        assert!(!view.catch_up(&objects).await);
        assert!(view.wait_until_listed(&[]).now_or_never().is_none());
        let stop = CancellationToken::new();
        tokio::spawn(Arc::clone(&view).run(objects.clone(), stop.clone()));
        view.wait_until_synced().await;
        assert!(view.catch_up(&objects).await);
        assert!(view.read().by_uid(&widget.meta.uid).is_some());
        stop.cancel();
    }

    #[tokio::test]
    async fn controllers_wait_only_for_the_resources_that_they_watch() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let objects = Objects::new(store.clone());
        let view = View::new(ClusterSettings::default());
        // Nobody has the key of this Secret.
        let (id, ciphertext) = ("0".repeat(16), " ".repeat(48));
        let secret = SECRETS.key(Some("default"), "s");
        let value = format!("pontoon:encrypted:1:{id}:{ciphertext}");
        store.put(secret.clone(), value).await.unwrap();
        // A damaged object does not keep the others from being listed.
        store.put(CONFIG_MAPS.key(Some("default"), "c"), "not JSON").await.unwrap();
        view.begin_term(1, &objects);
        let is_listed = |resources: &[&'static Resource]| {
            view.wait_until_listed(resources).now_or_never().is_some()
        };
        assert!(!is_listed(&[PODS]), "nothing was listed in this term");
        assert!(!view.catch_up(&objects).await);
        assert!(is_listed(&[PODS, CONFIG_MAPS]));
        assert!(!is_listed(&[PODS, SECRETS]) && !is_listed(&[]));
        store.delete(secret).await.unwrap();
        assert!(view.catch_up(&objects).await);
        assert!(is_listed(&[PODS, SECRETS]) && is_listed(&[]));
    }
}
