//! The cache that reconcilers read: all objects, with indexes, and the liveness of the nodes.

mod custom;
mod indexes;
mod liveness;
mod search;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::object::Object;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{self, Resource, ResourceRegistry};
use pontoon_model::settings::Setting;

use crate::entry::{Cached, CachedObject, InvalidObject};
use crate::key::Key;
use crate::relations::Relation;
use crate::settings::ClusterSettings;
use crate::used_names::UsedPodNames;
use indexes::CacheIndexes;
pub use liveness::Liveness;

/// The rules of a time zone.
#[derive(Clone, Debug)]
pub struct TimeZoneRules {
    pub zone: TimeZone,
    /// When the rules were loaded. Governments change time zones.
    pub loaded: Timestamp,
}

/// A change of one object, or of a node's liveness.
#[derive(Clone, Debug)]
pub struct CacheChange {
    pub key: Key,
    /// `None` if the object was created.
    pub old: Option<Arc<CachedObject>>,
    /// `None` if the object was deleted.
    pub new: Option<Arc<CachedObject>>,
    /// Only the liveness of a node changed: `old` and `new` are the same.
    pub liveness_changed: bool,
}

impl CacheChange {
    /// An existing object, as if it was just added.
    pub fn added((key, entry): (&Key, &Arc<CachedObject>)) -> Self {
        Self { key: key.clone(), old: None, new: Some(Arc::clone(entry)), liveness_changed: false }
    }

    /// The new and the old state, if they exist.
    pub fn states(&self) -> impl Iterator<Item = &Arc<CachedObject>> {
        self.new.iter().chain(&self.old)
    }

    /// False if a pod on a node has changed only in what the node reports about it, as most changes
    /// do. The scheduler does not need to know that.
    pub fn concerns_scheduler(&self) -> bool {
        let pod = |state: &Option<Arc<CachedObject>>| state.as_ref()?.get::<Pod>().cloned();
        let (Some(old), Some(new)) = (pod(&self.old), pod(&self.new)) else { return true };
        old.node_name().is_none() || scheduler_fields(&old) != scheduler_fields(&new)
    }

    /// The controllers of this kind that the object has or had, each once.
    pub fn controllers(&self, resource: &Resource, cache: &Cache) -> Vec<Key> {
        let controllers = self.states().filter_map(|state| state.meta().controller());
        let of_kind = controllers.filter(|controller| controller.kind == resource.kind);
        let mut uids: Vec<&str> = of_kind.map(|controller| controller.uid.as_str()).collect();
        uids.dedup();
        let keys = uids.into_iter().filter_map(|uid| cache.by_uid(uid)).map(|(key, _)| key);
        keys.filter(|key| key.is(resource)).cloned().collect()
    }
}

/// The fields of a pod that the scheduler reads.
fn scheduler_fields(pod: &Pod) -> impl PartialEq {
    let (meta, status) = (&pod.metadata, pod.status.as_ref());
    let reported = status.map(|status| (&status.start_time, &status.nominated_node_name));
    let is_terminating = pod.is_terminating();
    let described_by = (&meta.uid, &meta.labels, &meta.annotations, &meta.owner_references);
    // The largest is compared last.
    (reported, is_terminating, pod.is_finished(), described_by, &pod.spec)
}

/// All objects of the cluster by key, with indexes for the reconcilers.
///
/// Informers feed it ([`Cache::insert`], [`Cache::delete`]), and so do the responses to the writes
/// of plans ([`Cache::apply_written`]): a reconciler sees what the last plan did before an informer
/// delivers it.
#[derive(Clone, Debug, Default)]
pub struct Cache {
    /// By resource, so that finding an object compares only the keys of its resource.
    entries: BTreeMap<&'static Resource, BTreeMap<Key, Arc<CachedObject>>>,
    indexes: CacheIndexes,
    used_names: UsedPodNames,
    liveness: BTreeMap<String, Liveness>,
    /// Nodes whose lease on their pods has certainly ended, see [`Cache::is_expired`].
    expired: BTreeSet<String>,
    /// The newest revision of each resource that its informer has delivered.
    delivered: BTreeMap<&'static Resource, u64>,
    /// The revisions of the lists in [`Cache::replace`]. Informers may still deliver older changes.
    listed: BTreeMap<&'static Resource, u64>,
    /// The custom kinds whose informers have not delivered all objects yet.
    unlisted: BTreeSet<&'static Resource>,
    /// The resources that the cluster serves, see [`Cache::set_registry`].
    pub registry: ResourceRegistry,
    /// The cluster's settings.
    pub settings: ClusterSettings,
    /// The time zones that were loaded for CronJobs, by name.
    pub time_zones: BTreeMap<String, TimeZoneRules>,
    /// The time that a recent leap of the leader's clock has skipped, and that may not have passed.
    pub skipped_time: Option<std::ops::Range<Timestamp>>,
    /// The leader's term, which is part of generated names: a new leader does not know which names
    /// were used, and must generate others.
    pub term: u64,
}

impl Cache {
    pub fn new(settings: ClusterSettings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Decodes and applies the newest state of an object; `None` means that it was deleted. Returns
    /// the change, unless the cache already had it from the response to a write.
    pub fn apply(
        &mut self,
        resource: &'static Resource,
        namespace: Option<&str>,
        name: &str,
        object: Option<Object>,
    ) -> Result<Option<CacheChange>, InvalidObject> {
        let key = Key::new(resource, namespace, name);
        let Some(object) = object else { return Ok(self.delete(key, u64::MAX)) };
        self.mark_delivered(resource, object.meta.resource_version);
        self.read_and_insert(key, object)
    }

    /// Applies the object in the response to a write or deletion, unless the informer has delivered
    /// a newer revision: the object may have been deleted since. It is decoded already, so that the
    /// cache is not locked meanwhile.
    pub fn apply_written(&mut self, written: CachedObject) -> Option<CacheChange> {
        let object = &written.object;
        if object.meta.resource_version <= self.delivered(object.resource) {
            return None;
        }
        let key = Key::of(object);
        // A terminating object that is not cached has been removed already. The late response to a
        // write of it, or to its deletion, must not restore it.
        let is_cached = || self.entry(&key).is_some_and(|e| e.meta().uid == object.meta.uid);
        if object.meta.is_terminating() && !is_cached() {
            return None;
        }
        self.insert(key, written)
    }

    /// Replaces the object from the response to a write by the informer's copy of it, which shares
    /// its memory with the store. That is not a change.
    pub fn share_stored(&mut self, key: &Key, stored: Object) {
        let entry = self.entries.get_mut(key.resource).and_then(|entries| entries.get_mut(key));
        if let Some(entry) = entry.filter(|entry| entry.object == stored) {
            *entry = Arc::new(entry.with_copy(stored));
            self.indexes.replace_dependent(key, entry);
        }
    }

    /// Records that the informer has delivered every change up to a revision.
    ///
    /// Returns false if the change must not be applied: it is older than a list that the cache has
    /// ([`Cache::replace`]).
    pub fn mark_delivered(&mut self, resource: &'static Resource, revision: u64) -> bool {
        let delivered = self.delivered.entry(resource).or_default();
        *delivered = (*delivered).max(revision);
        self.listed.get(resource).is_none_or(|listed| *listed < revision)
    }

    /// Applies a complete list of a resource, unless the informer has delivered later changes
    /// already. Returns the changes.
    ///
    /// With this a new leader learns what the former one has written: its informers may lag, each
    /// by another time, and its first plans would create or delete too many pods.
    pub fn replace(
        &mut self,
        resource: &'static Resource,
        objects: Vec<Object>,
        revision: u64,
    ) -> Vec<Result<CacheChange, InvalidObject>> {
        if self.delivered.get(resource).is_some_and(|delivered| *delivered >= revision) {
            return Vec::new();
        }
        self.delivered.insert(resource, revision);
        self.listed.insert(resource, revision);
        let listed: BTreeSet<Key> = objects.iter().map(Key::of).collect();
        let is_deleted = |(key, entry): &(&Key, &Arc<CachedObject>)| {
            entry.meta().resource_version <= revision && !listed.contains(*key)
        };
        let deleted = self.entries(resource, None).filter(is_deleted);
        let deleted: Vec<Key> = deleted.map(|(key, _)| key.clone()).collect();
        let mut changes = Vec::new();
        for key in deleted {
            changes.extend(self.delete(key, revision).map(Ok));
        }
        for object in objects {
            changes.extend(self.read_and_insert(Key::of(&object), object).transpose());
        }
        changes
    }

    /// All objects as if they were just added, for a new leader.
    pub fn changes(&self) -> Vec<CacheChange> {
        self.changes_after(None, usize::MAX)
    }

    /// The newest revision of a resource that its informer has delivered.
    pub fn delivered(&self, resource: &'static Resource) -> u64 {
        self.delivered.get(resource).copied().unwrap_or(0)
    }

    pub fn entry(&self, key: &Key) -> Option<&Arc<CachedObject>> {
        self.entries.get(key.resource)?.get(key)
    }

    /// An object by name, typed.
    pub fn get<K: Cached>(&self, namespace: Option<&str>, name: &str) -> Option<&Arc<K>> {
        self.entry(&Key::new(K::RESOURCE, namespace, name))?.get()
    }

    /// All objects of a resource, in one namespace or in all.
    pub fn entries(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = (&Key, &Arc<CachedObject>)> {
        let range_start = Key::new(resource, namespace, "");
        let objects = self.entries.get(resource).map(|objects| objects.range(range_start..));
        objects.into_iter().flatten().take_while(move |(key, _)| {
            namespace.is_none() || key.namespace.as_deref() == namespace
        })
    }

    /// All objects of a kind, typed, in one namespace or in all.
    pub fn list<K: Cached>(&self, namespace: Option<&str>) -> impl Iterator<Item = &Arc<K>> {
        self.entries(K::RESOURCE, namespace).filter_map(|(_, entry)| entry.get())
    }

    /// An object by uid.
    pub fn by_uid(&self, uid: &str) -> Option<(&Key, &Arc<CachedObject>)> {
        let key = self.indexes.by_uid.get(uid)?;
        self.entries.get(key.resource)?.get_key_value(key)
    }

    /// All objects with this uid among their owners.
    pub fn dependents(&self, uid: &str) -> impl Iterator<Item = (&Key, &Arc<CachedObject>)> {
        self.indexes.dependents.get(uid).into_iter().flatten()
    }

    /// The objects of a kind whose controller has this uid.
    pub fn controlled<K: Cached>(&self, uid: &str) -> impl Iterator<Item = &Arc<K>> {
        let controller = uid.to_owned();
        let is_controlled =
            move |entry: &&Arc<CachedObject>| entry.controller() == Some(controller.as_str());
        self.dependents(uid).map(|(_, e)| e).filter(is_controlled).filter_map(|e| e.get())
    }

    /// The objects of a kind in a namespace that have no controller.
    pub fn orphans<K: Cached>(&self, namespace: &str) -> impl Iterator<Item = &Arc<K>> {
        let range_start = Key::new(K::RESOURCE, Some(namespace), "");
        let namespace = Some(namespace.to_owned());
        let keys = self.indexes.orphans.range(range_start..);
        let keys = keys.take_while(move |k| k.is(K::RESOURCE) && k.namespace == namespace);
        keys.filter_map(move |key| self.entry(key)?.get())
    }

    /// The pods bound to a node.
    pub fn pods_on(&self, node: &str) -> impl Iterator<Item = &Arc<Pod>> {
        let keys = self.indexes.pods_on.get(node).into_iter().flatten();
        keys.filter_map(move |key| self.entry(key)?.get())
    }

    /// The objects with this relation.
    pub fn related<'c, K: Cached>(
        &'c self,
        relation: &Relation,
    ) -> impl Iterator<Item = &'c Arc<K>> + use<'c, K> {
        let keys = self.indexes.related.get(relation).into_iter().flatten();
        keys.filter_map(move |key| self.entry(key)?.get())
    }

    /// The finished pods, oldest first.
    pub fn finished_pods(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.indexes.finished.iter().map(|(_, key)| key)
    }

    /// All nodes with pods, whether they exist or not.
    pub fn nodes_with_pods(&self) -> impl Iterator<Item = &str> {
        self.indexes.pods_on.keys().map(String::as_str)
    }

    /// The pods of a namespace that match all labels; an empty set matches none.
    pub fn pods_labelled<'a>(
        &'a self,
        namespace: &str,
        labels: &'a BTreeMap<String, String>,
    ) -> impl Iterator<Item = &'a Arc<Pod>> {
        let label = |(k, v): (&String, &String)| (namespace.to_owned(), k.clone(), v.clone());
        let pods_by_label = labels.iter().map(|l| self.indexes.pods_labelled.get(&label(l)));
        // If no pod has one of the labels, none has all.
        let pods_by_label = pods_by_label.collect::<Option<Vec<_>>>().unwrap_or_default();
        // The rarest label leaves the fewest pods to check.
        let rarest = pods_by_label.into_iter().min_by_key(|keys| keys.len());
        let pods = rarest.into_iter().flatten().filter_map(move |key| self.entry(key)?.get());
        pods.filter(move |pod: &&Arc<Pod>| {
            let pod_labels = pod.metadata.labels.as_ref();
            labels.iter().all(|(k, v)| pod_labels.and_then(|l| l.get(k)) == Some(v))
        })
    }

    /// The workloads that are restarted when this ConfigMap or Secret changes.
    pub fn restarted_by(&self, config: &Key) -> impl Iterator<Item = &Key> {
        self.indexes.restarted_by.get(config).into_iter().flatten()
    }

    /// Whether a deleted pod of the controller with this uid had the name.
    pub fn is_used_name(&self, controller_uid: &str, name: &str) -> bool {
        self.used_names.contains(controller_uid, name)
    }

    fn read_and_insert(
        &mut self,
        key: Key,
        object: Object,
    ) -> Result<Option<CacheChange>, InvalidObject> {
        if self.has_revision(&key, object.meta.resource_version) {
            return Ok(None);
        }
        let entry = CachedObject::read(&key, object)?;
        Ok(self.insert(key, entry))
    }

    /// Whether the cache has this revision of an object, or a later one.
    fn has_revision(&self, key: &Key, revision: u64) -> bool {
        self.entry(key).is_some_and(|entry| entry.meta().resource_version >= revision)
    }

    /// Applies the state of an object, unless the cache has it already, or a later one.
    pub fn insert(&mut self, key: Key, entry: CachedObject) -> Option<CacheChange> {
        // The response to a write may be in a served version, or of a kind that is gone.
        if key.resource.is_custom && !self.registry.has_custom(key.resource) {
            return None;
        }
        let new = Arc::new(entry);
        let revision = new.meta().resource_version;
        let old = match self.entries.entry(key.resource).or_default().entry(key.clone()) {
            Entry::Occupied(old) if old.get().meta().resource_version >= revision => return None,
            Entry::Occupied(mut old) => Some(old.insert(Arc::clone(&new))),
            Entry::Vacant(vacant) => {
                vacant.insert(Arc::clone(&new));
                None
            }
        };
        match &old {
            Some(old) => self.indexes.replace(&key, old, &new),
            None => self.indexes.add(&key, &new),
        }

        if key.is(resource::NODES)
            && old.as_ref().is_none_or(|old| old.meta().uid != new.meta().uid)
        {
            self.forget_failure(&key.name);
        }
        Some(CacheChange { key, old, new: Some(new), liveness_changed: false })
    }

    /// Applies the deletion of an object at a revision. The cache may already have a newer object
    /// with the same name, from the response to its creation: that one stays.
    pub fn delete(&mut self, key: Key, revision: u64) -> Option<CacheChange> {
        if self.entry(&key)?.meta().resource_version > revision {
            return None;
        }
        let old = self.entries.get_mut(key.resource)?.remove(&key)?;
        self.indexes.remove(&key, &old);
        self.update_used_names(&key, &old);
        Some(CacheChange { key, old: Some(old), new: None, liveness_changed: false })
    }

    /// Remembers the name of a deleted pod, so that its controller does not reuse it. If the
    /// deleted object was a controller itself, the names of its pods are forgotten.
    fn update_used_names(&mut self, deleted: &Key, entry: &CachedObject) {
        self.used_names.forget(&entry.meta().uid);
        if deleted.is(resource::PODS)
            && let Some(controller) = entry.controller()
            && self.indexes.by_uid.contains_key(controller)
        {
            self.used_names.add(controller, &deleted.name);
        }
    }

    /// The value of a setting of the cluster.
    pub fn setting(&self, setting: Setting) -> i64 {
        setting.value(self.setting_annotations())
    }

    /// The annotations that have the cluster's settings.
    pub fn setting_annotations(&self) -> Option<&BTreeMap<String, String>> {
        let system = self.entry(&Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM))?;
        Some(&system.meta().annotations)
    }

    /// A node by name.
    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.get(None, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A pod on the node `node`, stored at this revision.
    fn pod(name: &str, uid: &str, revision: u64) -> Object {
        let body = json!({
            "metadata": {"name": name, "namespace": "n", "uid": uid, "labels": {"app": "a"}},
            "spec": {"containers": [], "nodeName": "node"},
        });
        Object::from_value(resource::PODS, body, revision).unwrap()
    }

    fn terminating_pod(name: &str, uid: &str, revision: u64) -> Object {
        let mut body = pod(name, uid, revision).value().unwrap();
        body["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        Object::from_value(resource::PODS, body, revision).unwrap()
    }

    /// The informer delivers the pod `p`, or its deletion (`None`). Returns whether that changed
    /// the cache.
    fn deliver(cache: &mut Cache, object: Option<Object>) -> bool {
        cache.apply(resource::PODS, Some("n"), "p", object).unwrap().is_some()
    }

    /// Applies the response to a write. Returns whether that changed the cache.
    fn write(cache: &mut Cache, object: Object) -> bool {
        let written = CachedObject::read(&Key::of(&object), object).unwrap();
        cache.apply_written(written).is_some()
    }

    /// Checks that the cache and each index contain this number of pods.
    fn assert_pod_count(cache: &Cache, pods: usize) {
        let labels = BTreeMap::from([("app".to_owned(), "a".to_owned())]);
        assert_eq!(cache.list::<Pod>(None).count(), pods);
        assert_eq!(cache.pods_on("node").count(), pods);
        assert_eq!(cache.pods_labelled("n", &labels).count(), pods);
        assert_eq!(cache.orphans::<Pod>("n").count(), pods);
    }

    #[test]
    fn the_stored_copy_of_an_object_frees_the_written_copy() {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "owner"});
        let value = json!({"metadata": {"name": "a", "ownerReferences": [owner]}});
        let copy = |revision| Object::from_value(resource::PODS, value.clone(), revision).unwrap();
        let (mut cache, written) = (Cache::default(), copy(2));
        let (key, json) = (Key::of(&written), written.stored());
        cache.apply_written(CachedObject::read(&key, written).unwrap());

        cache.share_stored(&key, copy(1));
        assert!(!json.is_unique(), "an older version has replaced it");
        cache.share_stored(&key, copy(2));
        assert!(json.is_unique());
        assert_eq!(cache.dependents("owner").count(), 1);
    }

    #[test]
    fn indexes_are_updated_with_additions_and_deletions() {
        let mut cache = Cache::default();
        assert!(deliver(&mut cache, Some(pod("p", "u", 3))));
        assert_pod_count(&cache, 1);
        assert!(!deliver(&mut cache, Some(terminating_pod("p", "u", 2))), "an older revision");
        assert!(deliver(&mut cache, None));
        assert_pod_count(&cache, 0);
        assert!(cache.by_uid("u").is_none());
        assert!(!deliver(&mut cache, None));
    }

    #[test]
    fn indexes_are_updated_with_changed_fields() {
        let mut updated_cache = Cache::default();
        let mut body = json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"containers": []},
        });
        let owner =
            json!([{"apiVersion": "v1", "kind": "X", "name": "x", "uid": "o", "controller": true}]);
        // Each change sets one field of the pod, given by its JSON pointer.
        let changes = [
            ("/status", json!({"phase": "Pending"})),
            ("/spec", json!({"containers": [], "nodeName": "node"})),
            ("/metadata/labels", json!({"app": "a"})),
            ("/metadata/ownerReferences", owner),
            ("/status", json!({"phase": "Failed"})),
            ("/metadata/uid", json!("another")),
        ];
        for (revision, (path, value)) in (1..).zip(changes) {
            let (parent, field) = path.rsplit_once('/').unwrap();
            body.pointer_mut(parent).unwrap()[field] = value;
            let object = Object::from_value(resource::PODS, body.clone(), revision).unwrap();
            // A cache that starts with the current state has the same indexes.
            let mut new_cache = Cache::default();
            assert!(deliver(&mut updated_cache, Some(object.clone())));
            assert!(deliver(&mut new_cache, Some(object)));
            let indexes = |c: &Cache| {
                let all = c.indexes.clone();
                let versions = |(owner, dependents): (&String, &BTreeMap<Key, _>)| {
                    let version = |(key, entry): (&Key, &Arc<CachedObject>)| {
                        (key.clone(), entry.meta().resource_version)
                    };
                    (owner.clone(), dependents.iter().map(version).collect::<Vec<_>>())
                };
                let dependents: Vec<_> = all.dependents.iter().map(versions).collect();
                let of_all_objects = (all.by_uid, dependents, all.orphans);
                (of_all_objects, (all.pods_on, all.pods_labelled, all.finished))
            };
            assert_eq!(indexes(&updated_cache), indexes(&new_cache), "{path}");
        }
    }

    #[test]
    fn own_writes_are_visible_at_once_but_do_not_restore_deleted_objects() {
        let mut cache = Cache::default();
        assert!(write(&mut cache, pod("p", "u", 5)));
        assert_pod_count(&cache, 1);
        assert!(!deliver(&mut cache, Some(pod("p", "u", 5))), "a duplicate");
        assert!(deliver(&mut cache, None));
        // The responses to earlier writes of the deleted pod arrive late.
        assert!(!write(&mut cache, pod("p", "u", 5)));
        assert!(!write(&mut cache, terminating_pod("p", "u", 7)));
        // The informer has not delivered the pod `q` up to revision 9, so it is gone again.
        cache.mark_delivered(resource::PODS, 9);
        assert!(!write(&mut cache, pod("q", "v", 8)));
        assert!(!write(&mut cache, pod("p", "u", 9)), "the response to its deletion");
        assert_pod_count(&cache, 0);
    }

    #[test]
    fn a_late_deletion_keeps_the_next_object_of_that_name() {
        let mut cache = Cache::default();
        assert!(deliver(&mut cache, Some(pod("p", "u", 3))));
        // It was deleted at revision 7.
        assert!(write(&mut cache, pod("p", "v", 8)));
        let key = Key::new(resource::PODS, Some("n"), "p");
        assert!(cache.delete(key.clone(), 7).is_none());
        assert!(cache.by_uid("v").is_some());
        assert!(cache.delete(key, 9).is_some());
        assert_pod_count(&cache, 0);
    }

    #[test]
    fn a_list_is_newer_than_what_the_informer_delivers_late() {
        let mut cache = Cache::default();
        assert!(deliver(&mut cache, Some(pod("p", "u", 3))));
        assert!(write(&mut cache, pod("q", "v", 4)));
        // Another pod has the name `p`, and `q` is gone.
        let changes = cache.replace(resource::PODS, vec![pod("p", "w", 8)], 9);
        let changed = |change: Result<CacheChange, InvalidObject>| change.unwrap().key.name;
        assert_eq!(changes.into_iter().map(changed).collect::<Vec<_>>(), ["q", "p"]);
        assert!(cache.by_uid("w").is_some());
        // Such as the deletion of the first `p`.
        assert!(!cache.mark_delivered(resource::PODS, 7));
        assert!(cache.mark_delivered(resource::PODS, 10));
        assert!(cache.replace(resource::PODS, Vec::new(), 10).is_empty(), "an older list");
        assert_pod_count(&cache, 1);
    }
}
