//! The controller that deletes the objects of a CustomResourceDefinition that is being deleted, and
//! then removes its finalizer. It needs no conversion, so the webhook may be gone already.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_crd::CLEANUP_FINALIZER;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource};
use serde_json::{Value, json};

use crate::plan::{PatchedPart, Plan, PlanAction};
use crate::{edit, garbage};

/// The most deletions in one plan. Each of them causes the next plan.
const DELETIONS_PER_PLAN: usize = 255;
/// How often a definition without objects checks whether all kinds of dependents are listed.
const UNLISTED_INTERVAL: Duration = Duration::from_millis(500);
/// How long the deletion of a definition takes before its status names a dependent that holds it.
const EXPLAIN_AFTER: Duration = Duration::from_secs(5);

/// The terminating definition that has changed, or one of whose objects has, or that may have
/// waited for this dependent.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(CUSTOM_RESOURCE_DEFINITIONS) {
        let is_terminating = change.new.as_ref().is_some_and(|new| new.meta().is_terminating());
        return Vec::from_iter(is_terminating.then(|| change.key.clone()));
    }
    let is_released = |old: &CachedObject| {
        change.new.as_ref().is_none_or(|new| {
            new.meta().is_terminating()
                || new.meta().owner_references != old.meta().owner_references
        })
    };
    let released = change.old.iter().filter(|old| is_released(old));
    let owners = released.flat_map(|old| &old.meta().owner_references);
    let kinds = owners.filter_map(|one| cache.registry.stored_of_kind(&one.api_version, &one.kind));
    let definitions = kinds.chain([change.key.resource]).filter_map(|r| cache.definition_of(r));
    definitions.filter(|(_, one)| one.is_terminating).map(|(key, _)| key).collect()
}

/// Deletes the objects of a terminating definition, and removes its finalizer once all are gone.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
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
        if cache.has_unlisted_kinds() {
            plan.requeue_in(UNLISTED_INTERVAL);
            return plan;
        }
        if let Some(dependent) = uncollected_dependent(resource, cache) {
            let since = entry.meta().deletion_timestamp.unwrap_or(now);
            let elapsed = Duration::try_from(now.duration_since(since)).unwrap_or_default();
            match EXPLAIN_AFTER.saturating_sub(elapsed) {
                Duration::ZERO => plan.actions.extend(explain(key, entry, dependent)),
                left => plan.requeue_in(left),
            }
            return plan;
        }
    }
    plan.push(PlanAction::CheckNoObjects { group: group.clone(), plural: plural.clone() });
    plan.push(edit::remove_finalizer(entry, key, CLEANUP_FINALIZER));
    plan
}

/// An object that still names a deleted owner of this kind. Once the kind is unknown, the garbage
/// collector cannot tell that the owner is gone. It is the last by key, so it rarely changes.
fn uncollected_dependent<'c>(resource: &'static Resource, cache: &'c Cache) -> Option<&'c Key> {
    let collectable = cache.dependents_of_missing(resource).filter(|(key, dependent)| {
        garbage::can_own(resource, key.resource) && !dependent.meta().is_terminating()
    });
    collectable.map(|(key, _)| key).max()
}

/// The patch that names the dependent in the condition `Terminating`, unless it is named there.
fn explain(key: &Key, entry: &CachedObject, dependent: &Key) -> Option<PlanAction> {
    let old: Value = entry.object.edit().ok()?.get(&["status"]).ok()??;
    let place = dependent.namespace.as_ref().map(|name| format!(" in the namespace {name}"));
    let mut new = old.clone();
    *progress_message(&mut new)? = json!(format!(
        "CustomResource deletion is in progress: {} {:?}{} names a deleted owner of this kind, \
         and is not collected yet; delete it, or remove that owner reference",
        dependent.resource.qualified(),
        dependent.name,
        place.unwrap_or_default(),
    ));
    let status = edit::difference(&old, &new)?;
    let version = entry.meta().resource_version.to_string();
    let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
    Some(PlanAction::Patch { key: key.clone(), sub: PatchedPart::Status, patch })
}

/// The message of the condition `Terminating` in a status, while this controller may write it.
pub(crate) fn progress_message(status: &mut Value) -> Option<&mut Value> {
    let mut conditions = status.get_mut("conditions")?.as_array_mut()?.iter_mut();
    let in_progress = conditions
        .find(|one| one["type"] == "Terminating" && one["reason"] == "InstanceDeletionInProgress");
    in_progress?.get_mut("message")
}
