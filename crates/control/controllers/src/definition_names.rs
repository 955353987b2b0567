//! The controller that accepts the names of CustomResourceDefinitions, and establishes them.
//!
//! Two definitions of a group must not get the same name. So those that ask for names which they do
//! not have yet share one key, that of their group, and are written one after the other.

use jiff::Timestamp;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_crd::Definition;
use pontoon_model::object::timestamp;
use pontoon_model::resource::CUSTOM_RESOURCE_DEFINITIONS;
use serde_json::{Value, json};

use crate::definition_cleanup::progress_message;
use crate::edit;
use crate::plan::{PatchedPart, Plan, PlanAction};

/// The definition, and its group, in which names may have become free. The key of a group has that
/// in the place of the namespace.
pub(crate) fn keys(change: &CacheChange, _cache: &Cache) -> Vec<Key> {
    let definition = change.states().find_map(|state| state.definition());
    let group = definition.map(|one| Key::new(CUSTOM_RESOURCE_DEFINITIONS, Some(&one.group), ""));
    group.into_iter().chain([change.key.clone()]).collect()
}

/// Writes the status of a definition that has its names, or of one in the group that asks for some.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let patch = match &key.namespace {
        None => cache.entry(key).filter(|one| !asks_for_names(one)).and_then(|one| {
            let rivals = in_group(&one.definition()?.group, cache);
            status_patch(now, one, &rivals)
        }),
        Some(group) => {
            let rivals = in_group(group, cache);
            let mut asking: Vec<_> = rivals.iter().filter(|one| asks_for_names(one)).collect();
            // The older one gets a name that two ask for.
            asking.sort_by_key(|one| (one.meta().creation_timestamp, one.meta().resource_version));
            asking.into_iter().find_map(|one| status_patch(now, one, &rivals))
        }
    };
    Plan { actions: Vec::from_iter(patch), ..Plan::none() }
}

fn in_group<'c>(group: &str, cache: &'c Cache) -> Vec<&'c CachedObject> {
    let all = cache.entries(CUSTOM_RESOURCE_DEFINITIONS, None).map(|(_, entry)| entry.as_ref());
    all.filter(|entry| entry.definition().is_some_and(|one| one.group == group)).collect()
}

fn asks_for_names(entry: &CachedObject) -> bool {
    entry.definition().is_some_and(|one| one.names != one.accepted_names)
}

fn status_patch(
    now: Timestamp,
    entry: &CachedObject,
    rivals: &[&CachedObject],
) -> Option<PlanAction> {
    let rivals =
        rivals.iter().filter_map(|rival| rival.definition().map(|one| -> &Definition { one }));
    let mut new = pontoon_crd::next_status(entry.definition()?, rivals, &timestamp(now))?;
    let old: Option<Value> = entry.object.edit().ok()?.get(&["status"]).ok()?;
    let mut old = old.unwrap_or_default();
    if let (Some(kept), Some(message)) = (progress_message(&mut old), progress_message(&mut new)) {
        message.clone_from(kept);
    }
    let status = edit::difference(&old, &new)?;
    let version = entry.meta().resource_version.to_string();
    let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
    Some(PlanAction::Patch { key: Key::of(&entry.object), sub: PatchedPart::Status, patch })
}
