//! The indexes of the cache, by which reconcilers find objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_scheduler::fnv::FnvMap;

use crate::config_use;
use crate::entry::CachedObject;
use crate::key::Key;
use crate::relations::{self, Relation};

type Keys = BTreeSet<Key>;
/// A label of pods in one namespace: the namespace, the label's name and its value.
type Label = (String, String, String);

/// Whether an object is added to the indexes or removed from them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexUpdate {
    Add,
    Remove,
}

/// All indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct CacheIndexes {
    pub(super) by_uid: FnvMap<String, Key>,
    /// Objects by the uids of their owners. Reconcilers read all pods of a workload again and
    /// again, so that this has the entries and not only their keys.
    pub(super) dependents: BTreeMap<String, BTreeMap<Key, Arc<CachedObject>>>,
    /// Pods by node.
    pub(super) pods_on: BTreeMap<String, Keys>,
    pub(super) pods_labelled: BTreeMap<Label, Keys>,
    /// Pods, Services, claims and volumes by what connects them.
    pub(super) related: BTreeMap<Relation, Keys>,
    /// Workloads by the ConfigMaps and Secrets whose changes restart them.
    pub(super) restarted_by: BTreeMap<Key, Keys>,
    /// Pods, ReplicaSets and ControllerRevisions without a controller, which may be adopted.
    pub(super) orphans: Keys,
    /// Finished pods by the time of their creation.
    pub(super) finished: BTreeSet<(Timestamp, Key)>,
}

impl CacheIndexes {
    pub(super) fn add(&mut self, key: &Key, entry: &Arc<CachedObject>) {
        self.update(key, entry, IndexUpdate::Add);
    }

    pub(super) fn remove(&mut self, key: &Key, entry: &Arc<CachedObject>) {
        self.update(key, entry, IndexUpdate::Remove);
    }

    /// Replaces an object by its new state. Most writes change only the status, or the node of a
    /// pod, of which hardly anything is indexed.
    pub(super) fn replace(&mut self, key: &Key, old: &Arc<CachedObject>, new: &Arc<CachedObject>) {
        if !have_equal_fields(old, new) {
            self.remove(key, old);
            self.add(key, new);
            return;
        }
        self.replace_dependent(key, new);
        if placement(old) != placement(new) {
            self.update_placement(key, old, IndexUpdate::Remove);
            self.update_placement(key, new, IndexUpdate::Add);
        }
    }

    /// Replaces the entry of an object whose owners are the same.
    pub(super) fn replace_dependent(&mut self, key: &Key, new: &Arc<CachedObject>) {
        for owner in &new.meta().owner_references {
            let dependents = self.dependents.get_mut(&owner.uid);
            if let Some(dependent) = dependents.and_then(|dependents| dependents.get_mut(key)) {
                *dependent = Arc::clone(new);
            }
        }
    }

    fn update(&mut self, key: &Key, entry: &Arc<CachedObject>, update: IndexUpdate) {
        let meta = entry.meta();
        self.update_dependents(key, entry, update);
        for relation in relations::of(entry) {
            update_index(&mut self.related, &relation, key, update);
        }
        for config in config_use::of_workload(entry).keys() {
            update_index(&mut self.restarted_by, config, key, update);
        }
        let is_adoptable = [resource::PODS, resource::REPLICA_SETS, resource::CONTROLLER_REVISIONS]
            .contains(&key.resource);
        match update {
            IndexUpdate::Add => {
                self.by_uid.insert(meta.uid.clone(), key.clone());
                if is_adoptable && entry.controller().is_none() {
                    self.orphans.insert(key.clone());
                }
            }
            IndexUpdate::Remove => {
                self.by_uid.remove(&meta.uid);
                self.orphans.remove(key);
            }
        }
        if key.is(resource::PODS) {
            for (label, value) in &meta.labels {
                let label = (key.namespace().to_owned(), label.clone(), value.clone());
                update_index(&mut self.pods_labelled, &label, key, update);
            }
        }
        self.update_placement(key, entry, update);
    }

    fn update_dependents(&mut self, key: &Key, entry: &Arc<CachedObject>, update: IndexUpdate) {
        for owner in &entry.meta().owner_references {
            if update == IndexUpdate::Add {
                let dependents = self.dependents.entry(owner.uid.clone()).or_default();
                dependents.insert(key.clone(), Arc::clone(entry));
            } else if let Some(dependents) = self.dependents.get_mut(&owner.uid) {
                dependents.remove(key);
                if dependents.is_empty() {
                    self.dependents.remove(&owner.uid);
                }
            }
        }
    }

    /// Updates what depends on the [`placement`] of a pod.
    fn update_placement(&mut self, key: &Key, entry: &CachedObject, update: IndexUpdate) {
        let Some(pod) = entry.get::<Pod>() else { return };
        if let Some(node) = pod.node_name() {
            update_index(&mut self.pods_on, &node.to_owned(), key, update);
        }
        if pod.is_finished() {
            let created = pod.metadata.creation_timestamp.as_ref().map_or(Timestamp::MIN, |t| t.0);
            let entry = (created, key.clone());
            match update {
                IndexUpdate::Add => self.finished.insert(entry),
                IndexUpdate::Remove => self.finished.remove(&entry),
            };
        }
    }
}

/// The node of a pod, and whether the pod is finished. `None` for other objects.
fn placement(entry: &CachedObject) -> Option<(Option<&str>, bool)> {
    entry.get::<Pod>().map(|pod| (pod.node_name(), pod.is_finished()))
}

/// Whether two states of an object are equal in all fields that the indexes contain, apart from the
/// [`placement`].
fn have_equal_fields(old: &CachedObject, new: &CachedObject) -> bool {
    let (old_meta, new_meta) = (old.meta(), new.meta());
    old_meta.uid == new_meta.uid
        && old_meta.labels == new_meta.labels
        && old_meta.owner_references == new_meta.owner_references
        && old_meta.creation_timestamp == new_meta.creation_timestamp
        && relations::of(old) == relations::of(new)
        && config_use::of_workload(old) == config_use::of_workload(new)
}

/// Adds the key of an object to an index below `value`, such as the name of its node, or removes
/// it.
fn update_index<V: Ord + Clone>(
    index: &mut BTreeMap<V, Keys>,
    value: &V,
    key: &Key,
    update: IndexUpdate,
) {
    if update == IndexUpdate::Add {
        index.entry(value.clone()).or_default().insert(key.clone());
    } else if let Some(keys) = index.get_mut(value) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(value);
        }
    }
}
