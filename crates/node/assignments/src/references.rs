//! The objects that a node gets because it uses them: the ConfigMaps, Secrets, claims and volumes
//! of its pods, the volumes on its disk, its PostgresPairs, and what CSI drivers need.
//!
//! The stream registers its interest in each, also in those that do not exist yet, and only their
//! changes wake it. It registers while the cache is locked for reading, so it misses no change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use pontoon_agent_state::{copied_logins, image_access};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_controllers::volumes::volumes_on;
use pontoon_manager::view::{NodeInterests, View};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::resource::{
    CONFIG_MAPS, CSI_DRIVERS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, POSTGRES_PAIRS,
    SECRETS, VOLUME_ATTACHMENTS,
};
use pontoon_model::volumes::volume_name;
use pontoon_model::{csi, pod_references};

use crate::AssignedKind;

/// An object that a node must get, or with `None` must drop.
pub(crate) type ObjectUpdate = (Key, Option<Arc<CachedObject>>);

/// The part of one stream.
pub(crate) struct ReferenceFeed {
    node: String,
    interests: NodeInterests,
    /// The revisions of the objects that the node has.
    sent: BTreeMap<Key, u64>,
}

impl ReferenceFeed {
    pub(crate) fn new(view: &View, node: &str) -> Self {
        let interests = view.node_interests(node);
        Self { node: node.to_owned(), interests, sent: BTreeMap::new() }
    }

    /// All that the node needs and does not have.
    pub(crate) fn add_all(&mut self, cache: &Cache) -> Vec<ObjectUpdate> {
        let keys = needed_by_node(cache, &self.node).collect();
        self.add(cache, keys)
    }

    /// What the node must get before this pod.
    pub(crate) fn add_pod(&mut self, cache: &Cache, pod: &Pod) -> Vec<ObjectUpdate> {
        self.add(cache, needed_by_pod(cache, pod))
    }

    /// The updates after a change of this object.
    pub(crate) fn change(&mut self, cache: &Cache, key: &Key) -> Vec<ObjectUpdate> {
        if key.is(CSI_DRIVERS) {
            return self.add(cache, vec![key.clone()]);
        }

        if key.is(POSTGRES_PAIRS) {
            return self.change_pair(cache, key);
        }

        // The other kinds may be new to the node, or lead to further objects.
        let is_leaf = key.is(SECRETS) || key.is(CONFIG_MAPS);
        let mut updates = if is_leaf { Vec::new() } else { self.add_all(cache) };
        if self.interests.keys().contains(key) {
            updates.extend(self.update(cache, key.clone()));
        }
        updates
    }

    /// A failover waits for this, so it doesn't look at the node's pods.
    fn change_pair(&mut self, cache: &Cache, key: &Key) -> Vec<ObjectUpdate> {
        let pair = cache.get::<PostgresPair>(key.namespace.as_deref(), &key.name);
        match pair.filter(|pair| pair.seat_of_node(&self.node).is_some()) {
            Some(pair) => self.add(cache, needed_by_seat(pair).into()),
            None => self.remove_unused(cache),
        }
    }

    /// Removes what the node does not need any more, so that it does not see later changes.
    pub(crate) fn remove_unused(&mut self, cache: &Cache) -> Vec<ObjectUpdate> {
        let mut unused: BTreeSet<&Key> = self.interests.keys().iter().collect();
        let mut needed = needed_by_node(cache, &self.node);
        while !unused.is_empty()
            && let Some(key) = needed.next()
        {
            unused.remove(&key);
        }

        let mut updates = Vec::new();
        for key in in_order(unused.into_iter().cloned().collect()) {
            self.interests.remove(&key);
            updates.extend(self.sent.remove(&key).map(|_| (key, None)));
        }
        updates
    }

    fn add(&mut self, cache: &Cache, keys: Vec<Key>) -> Vec<ObjectUpdate> {
        let mut updates = Vec::new();
        for key in in_order(keys) {
            if AssignedKind::of(key.resource).is_some() {
                self.interests.insert(&key);
                updates.extend(self.update(cache, key));
            }
        }
        updates
    }

    /// The present state of an object, unless the node has that state.
    fn update(&mut self, cache: &Cache, key: Key) -> Option<ObjectUpdate> {
        let entry = cache.entry(&key);
        let revision = entry.map(|entry| entry.meta().resource_version);
        if self.sent.get(&key).copied() == revision {
            return None;
        }

        match revision {
            Some(revision) => self.sent.insert(key.clone(), revision),
            None => self.sent.remove(&key),
        };
        Some((key, entry.cloned()))
    }
}

/// Sorts by kind, so that a volume comes after its Secrets.
fn in_order(mut keys: Vec<Key>) -> Vec<Key> {
    keys.sort_by_cached_key(|key| AssignedKind::of(key.resource));
    keys
}

fn needed_by_node(cache: &Cache, node: &str) -> impl Iterator<Item = Key> {
    let mut keys = volumes_on(cache, node);
    keys.extend(cache.entries(CSI_DRIVERS, None).map(|(key, _)| key.clone()));
    for attachment in cache.related::<VolumeAttachment>(&Relation::AttachedTo(node.to_owned())) {
        let name = attachment.metadata.name.as_deref().unwrap_or_default();
        keys.push(Key::new(VOLUME_ATTACHMENTS, None, name));
    }
    let pairs = cache.list::<PostgresPair>(None).filter(|pair| pair.seat_of_node(node).is_some());
    keys.extend(pairs.flat_map(|pair| needed_by_seat(pair)));

    let of_pods = cache.pods_on(node).flat_map(move |pod| needed_by_pod(cache, pod));
    keys.into_iter().chain(of_pods)
}

fn needed_by_seat(pair: &PostgresPair) -> [Key; 2] {
    let namespace = pair.metadata.namespace.as_deref();
    let name = pair.metadata.name.as_deref().unwrap_or_default();
    [Key::new(SECRETS, namespace, &pair.spec.secret), Key::new(POSTGRES_PAIRS, namespace, name)]
}

/// What a pod references, what it needs for its images, and the volumes of its claims with their
/// Secrets.
fn needed_by_pod(cache: &Cache, pod: &Pod) -> Vec<Key> {
    let (namespace, mut keys) = (pod.metadata.namespace.as_deref(), Vec::new());
    let proven_images = image_access::config_map_name(namespace.unwrap_or_default());
    keys.push(Key::new(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), &proven_images));
    if copied_logins::apply_to(pod) {
        let name = copied_logins::secret_name(namespace.unwrap_or_default());
        keys.push(Key::new(SECRETS, Some(NAMESPACE_SYSTEM), &name));
    }
    for reference in pod_references::of_pod(pod) {
        keys.push(Key::new(reference.resource, namespace, &reference.name));
        if reference.resource == PERSISTENT_VOLUME_CLAIMS
            && let Some(claim) = cache.get::<PersistentVolumeClaim>(namespace, &reference.name)
            && let Some(volume) = volume_name(claim)
        {
            keys.push(Key::new(PERSISTENT_VOLUMES, None, volume));

            // The Secrets may be in any namespace, so only a bound claim leads to them.
            let volume = cache.get::<PersistentVolume>(None, volume);
            let bound = volume.filter(|volume| csi::are_bound(claim, volume));
            let secrets = bound.into_iter().flat_map(|volume| csi::node_secrets(volume));
            keys.extend(secrets.map(|(namespace, name)| Key::new(SECRETS, Some(namespace), name)));
        }
    }
    keys
}
