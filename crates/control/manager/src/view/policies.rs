//! Keeps the index of NetworkPolicies up to date with the watch cache.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use parking_lot::Mutex;
use pontoon_cache::{Cache, CacheChange};
use pontoon_discovery::policy::{PodSource, Policies, PolicyIndex};
use pontoon_model::resource::{NAMESPACES, NETWORK_POLICIES, PODS};
use tokio::sync::watch;

/// The index, and its newest state for the nodes' streams.
#[derive(Default)]
pub(super) struct IndexedPolicies {
    index: Mutex<PolicyIndex>,
    newest: watch::Sender<Policies>,
}

struct CachedPods<'c>(&'c Cache);

impl PodSource for CachedPods<'_> {
    fn pods_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Pod> {
        self.0.list::<Pod>(Some(namespace)).map(AsRef::as_ref)
    }
}

impl IndexedPolicies {
    pub(super) fn subscribe(&self) -> watch::Receiver<Policies> {
        self.newest.subscribe()
    }

    /// Applies a change that the cache has already.
    pub(super) fn apply(&self, change: &CacheChange, cache: &Cache) {
        let (key, pods) = (&change.key, CachedPods(cache));
        let mut index = self.index.lock();
        let has_changed = if key.is(PODS) {
            let [old, new] = [&change.old, &change.new].map(|one| one.as_ref()?.get::<Pod>());
            index.change_pod(old.map(AsRef::as_ref), new.map(AsRef::as_ref))
        } else if key.is(NAMESPACES) {
            // Changes of namespaces are repeated, perhaps after a newer one.
            let labels = cache.entry(key).map(|entry| &entry.meta().labels);
            index.set_namespace(&key.name, labels, &pods)
        } else if key.is(NETWORK_POLICIES) {
            let new = change.new.as_ref().and_then(|new| new.get::<NetworkPolicy>()?.spec.as_ref());
            index.set_policy((key.namespace().to_owned(), key.name.clone()), new, &pods)
        } else {
            false
        };
        if has_changed {
            self.newest.send_replace(index.policies().clone());
        }
    }
}
