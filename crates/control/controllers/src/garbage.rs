//! The garbage collector: deletes objects whose owners were deleted, and carries out foreground
//! deletion and orphaning.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::names;
use pontoon_model::object::OwnerReference;
use pontoon_model::resource::{API_SERVICES, Resource, ResourceRegistry};

use crate::edit;
use crate::plan::{Absent, Plan, PlanAction, Propagation};

/// How often an object checks whether the kinds of its owners or dependents are listed.
const UNLISTED_INTERVAL: Duration = Duration::from_millis(200);

/// The objects that a change concerns. For a definition, these include the dependents that were
/// left alone while the kind of their owner was unknown.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let mut keys = object_keys(change, cache);
    let definition = change.new.as_ref().and_then(|new| new.definition());
    if let Some(kind) = definition.and_then(|d| cache.registry.custom(&d.group, &d.names.plural)) {
        keys.extend(cache.dependents_of_missing(kind).map(|(key, _)| key.clone()));
    }
    keys
}

/// The changed object, the owners that may wait for its deletion, and, if it was deleted, its
/// dependents.
fn object_keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    // Most changes are of the status alone.
    if let (Some(old), Some(new)) = (&change.old, &change.new)
        && !new.meta().is_terminating()
        && old.meta().uid == new.meta().uid
        && old.meta().owner_references == new.meta().owner_references
    {
        return Vec::new();
    }
    let mut keys = Vec::new();
    if let Some(new) = &change.new {
        let meta = new.meta();
        if !meta.owner_references.is_empty() || meta.is_terminating() {
            keys.push(change.key.clone());
        }
    }
    let Some(old) = &change.old else { return keys };
    // An object with another uid has replaced a deleted one of the same name.
    let is_deleted = change.new.as_ref().is_none_or(|new| new.meta().uid != old.meta().uid);
    if is_deleted {
        keys.extend(cache.dependents(&old.meta().uid).map(|(key, _)| key.clone()));
    }
    let owners = old.meta().owner_references.iter().filter_map(|o| cache.by_uid(&o.uid));
    let terminating_owners = owners.filter(|(_, owner)| owner.meta().is_terminating());
    keys.extend(terminating_owners.map(|(key, _)| key.clone()));
    keys
}

/// Deletes the object if all its owners are gone, or continues its own deletion.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(entry) = cache.entry(key) else { return plan };
    if !entry.meta().is_terminating() {
        collect_garbage(key, entry, cache, &mut plan);
    } else if has_finalizer(entry, names::FINALIZER_ORPHAN) {
        orphan_dependents(key, entry, cache, &mut plan);
    } else if has_finalizer(entry, names::FINALIZER_FOREGROUND) {
        delete_dependents(key, entry, cache, &mut plan);
    }
    plan
}

fn has_finalizer(entry: &CachedObject, finalizer: &str) -> bool {
    entry.meta().finalizers.iter().any(|f| f == finalizer)
}

/// The state of an owner.
#[derive(PartialEq, Eq)]
enum OwnerState {
    /// The owner exists, or nobody can tell: this cluster does not serve its kind, or the reference
    /// lacks its namespace.
    Existing,
    /// The cache does not have all objects of the owner's kind yet.
    Unlisted,
    /// The owner is being deleted in the foreground, and waits until its dependents are gone.
    Waiting,
    Deleted,
}

/// Whether an object of one kind can own one of another. A reference has no namespace, so an object
/// without one cannot name an owner that has one. As in Kubernetes, it is never collected then.
pub(crate) fn can_own(owner: &Resource, dependent: &Resource) -> bool {
    dependent.namespaced || !owner.namespaced
}

fn owner_state(dependent: &CachedObject, owner: &OwnerReference, cache: &Cache) -> OwnerState {
    let kind = cache.registry.stored_of_kind(&owner.api_version, &owner.kind);
    let Some(kind) = kind.filter(|kind| can_own(kind, dependent.object.resource)) else {
        return OwnerState::Existing;
    };
    match cache.by_uid(&owner.uid) {
        None if !cache.is_listed(kind) => OwnerState::Unlisted,
        None if kind.is_custom && is_aggregated(&owner.api_version, cache) => OwnerState::Existing,
        None => OwnerState::Deleted,
        Some((_, entry)) => {
            let is_waiting =
                entry.meta().is_terminating() && has_finalizer(entry, names::FINALIZER_FOREGROUND);
            if is_waiting { OwnerState::Waiting } else { OwnerState::Existing }
        }
    }
}

/// Whether an aggregated server has the objects of this group version, instead of the store.
fn is_aggregated(api_version: &str, cache: &Cache) -> bool {
    let Some((group, version)) = api_version.split_once('/') else { return false };
    let entry = cache.entry(&Key::new(API_SERVICES, None, &format!("{version}.{group}")));
    let value = entry.and_then(|entry| entry.object.value().ok());
    value.is_some_and(|value| value["spec"]["service"].is_object())
}

/// Deletes the object if none of its owners exists, or removes references to deleted owners.
fn collect_garbage(key: &Key, entry: &CachedObject, cache: &Cache, plan: &mut Plan) {
    let owners = &entry.meta().owner_references;
    let owners_in_state =
        |state: OwnerState| owners.iter().filter(move |o| owner_state(entry, o, cache) == state);
    if owners_in_state(OwnerState::Unlisted).next().is_some() {
        plan.requeue_in(UNLISTED_INTERVAL);
        return;
    }
    let existing: Vec<OwnerReference> = owners_in_state(OwnerState::Existing).cloned().collect();
    if owners.is_empty() || existing.len() == owners.len() {
        return;
    }
    if !existing.is_empty() {
        // The cache may have seen the object, but not yet all of its owners.
        let deleted = owners_in_state(OwnerState::Deleted);
        let absent = deleted.filter_map(|owner| owner_is_absent(&cache.registry, key, owner));
        plan.actions.extend(absent.map(PlanAction::CheckAbsent));
        // The object stays for its remaining owners.
        plan.push(edit::replace_owners(entry, key, &existing));
        return;
    }
    let has_waiting_owner = owners_in_state(OwnerState::Waiting).next().is_some();
    let has_dependents = cache.dependents(&entry.meta().uid).next().is_some();
    // An owner that waits for its dependents also waits for theirs.
    let propagation = if has_waiting_owner && has_dependents {
        Some(Propagation::Foreground)
    } else {
        // The object's own policy holds, but not a default that would leave its dependents behind.
        let has_policy = has_finalizer(entry, names::FINALIZER_ORPHAN)
            || has_finalizer(entry, names::FINALIZER_FOREGROUND);
        (key.resource.orphans_by_default && !has_policy).then_some(Propagation::Background)
    };
    plan.push(PlanAction::Delete {
        key: key.clone(),
        uid: entry.meta().uid.clone(),
        grace_seconds: None,
        propagation,
        only_if_absent: owners_in_state(OwnerState::Deleted)
            .filter_map(|owner| owner_is_absent(&cache.registry, key, owner))
            .collect(),
    });
}

/// The precondition for the deletion of `dependent` that its owner does not exist in the store
/// either.
fn owner_is_absent(
    registry: &ResourceRegistry,
    dependent: &Key,
    owner: &OwnerReference,
) -> Option<Absent> {
    let resource = registry.stored_of_kind(&owner.api_version, &owner.kind)?;
    let namespace = dependent.namespace.as_deref().filter(|_| resource.namespaced);
    Some(Absent { key: Key::new(resource, namespace, &owner.name), uid: Some(owner.uid.clone()) })
}

/// Removes the object from the owners of its dependents. Once it has none, removes its finalizer.
fn orphan_dependents(key: &Key, entry: &CachedObject, cache: &Cache, plan: &mut Plan) {
    let uid = &entry.meta().uid;
    for (dependent, dependent_entry) in cache.dependents(uid) {
        let owners = dependent_entry.meta().owner_references.iter().filter(|o| o.uid != *uid);
        let owners: Vec<OwnerReference> = owners.cloned().collect();
        plan.push(edit::replace_owners(dependent_entry, dependent, &owners));
    }
    if plan.is_empty() {
        release(key, entry, names::FINALIZER_ORPHAN, cache, plan);
    }
}

/// Deletes the dependents of the object. Once none blocks its own deletion, removes its finalizer.
fn delete_dependents(key: &Key, entry: &CachedObject, cache: &Cache, plan: &mut Plan) {
    let uid = &entry.meta().uid;
    let waiting = waiting_owners(entry, cache);
    let mut is_blocked = false;
    for (dependent, dependent_entry) in cache.dependents(uid) {
        let owners = &dependent_entry.meta().owner_references;
        let is_blocking = can_own(key.resource, dependent.resource)
            && owners.iter().any(|o| o.uid == *uid && blocks_deletion(o));
        // A dependent that is an owner of this object, too, waits for it. Both would wait forever.
        let is_in_cycle = waiting.contains(dependent_entry.meta().uid.as_str());
        is_blocked |= is_blocking && !is_in_cycle;
        if !dependent_entry.meta().is_terminating() {
            collect_garbage(dependent, dependent_entry, cache, plan);
        }
    }
    if !is_blocked {
        release(key, entry, names::FINALIZER_FOREGROUND, cache, plan);
    }
}

/// Removes the finalizer of an owner, unless the cache may lack some of its dependents. Those would
/// be collected afterwards, even if they were to be orphaned.
fn release(key: &Key, entry: &CachedObject, finalizer: &str, cache: &Cache, plan: &mut Plan) {
    if cache.has_unlisted_kinds() {
        plan.requeue_in(UNLISTED_INTERVAL);
    } else {
        plan.push(edit::remove_finalizer(entry, key, finalizer));
    }
}

fn blocks_deletion(owner: &OwnerReference) -> bool {
    owner.block_owner_deletion == Some(true)
}

/// The uids of all direct and indirect owners that wait for this object.
fn waiting_owners<'a>(entry: &'a CachedObject, cache: &'a Cache) -> BTreeSet<&'a str> {
    let mut waiting = BTreeSet::new();
    let mut unvisited = vec![entry];
    while let Some(entry) = unvisited.pop() {
        for owner in entry.meta().owner_references.iter().filter(|o| blocks_deletion(o)) {
            if owner_state(entry, owner, cache) == OwnerState::Waiting
                && waiting.insert(owner.uid.as_str())
            {
                unvisited.extend(cache.by_uid(&owner.uid).map(|(_, owner)| owner.as_ref()));
            }
        }
    }
    waiting
}
