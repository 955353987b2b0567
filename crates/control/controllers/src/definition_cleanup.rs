//! The controller that deletes the objects of a CustomResourceDefinition that is being deleted, and
//! then removes its finalizer. It needs no conversion, so the webhook may be gone already.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_crd::CLEANUP_FINALIZER;
use pontoon_model::object::OwnerReference;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource};

use crate::edit;
use crate::plan::{Plan, PlanAction};

/// The most deletions in one plan. Each of them causes the next plan.
const DELETIONS_PER_PLAN: usize = 255;
/// How often a definition without objects checks whether their dependents are collected.
const DEPENDENTS_INTERVAL: Duration = Duration::from_millis(500);

/// The terminating definition that has changed, or one of whose objects has.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(CUSTOM_RESOURCE_DEFINITIONS) {
        let is_terminating = change.new.as_ref().is_some_and(|new| new.meta().is_terminating());
        return Vec::from_iter(is_terminating.then(|| change.key.clone()));
    }
    let terminating =
        cache.definition_of(change.key.resource).filter(|(_, one)| one.is_terminating);
    Vec::from_iter(terminating.map(|(key, _)| key))
}

/// Deletes the objects of a terminating definition, and removes its finalizer once all are gone.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(entry) = cache.entry(key) else { return plan };
    let definition =
        entry.definition().filter(|one| one.is_terminating && one.has_cleanup_finalizer);
    let Some(definition) = definition else { return plan };
    let (group, plural) = (&definition.group, &definition.names.plural);
    // The registry has no definition that is not established, or that names a built-in resource.
    if let Some(resource) = cache.registry.custom(group, plural) {
        if cache.entries(resource, None).next().is_some() {
            let live =
                cache.entries(resource, None).filter(|(_, one)| !one.meta().is_terminating());
            let deletions =
                live.map(|(key, one)| PlanAction::delete(key.clone(), one.meta().uid.clone()));
            plan.actions.extend(deletions.take(DELETIONS_PER_PLAN));
            return plan;
        }
        if cache.has_unlisted_kinds() || has_uncollected_dependents(resource, cache) {
            plan.requeue_in(DEPENDENTS_INTERVAL);
            return plan;
        }
    }
    plan.push(PlanAction::CheckNoObjects { group: group.clone(), plural: plural.clone() });
    plan.push(edit::remove_finalizer(entry, key, CLEANUP_FINALIZER));
    plan
}

/// Whether an object still names a deleted owner of this kind. Once the kind is unknown, the
/// garbage collector cannot tell that the owner is gone.
fn has_uncollected_dependents(resource: &Resource, cache: &Cache) -> bool {
    let is_of_kind = |owner: &OwnerReference| {
        cache.registry.stored_of_kind(&owner.api_version, &owner.kind) == Some(resource)
    };
    cache.missing_owners().any(|(uid, dependent)| {
        let mut owners = dependent.meta().owner_references.iter();
        !dependent.meta().is_terminating()
            && owners.any(|owner| owner.uid == uid && is_of_kind(owner))
    })
}
