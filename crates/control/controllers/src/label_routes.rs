//! Gives a workload the Ingresses that its labels ask for, and a headless Service as their backend.
//! The labels are Docker's `pontoon.io/ingress` with its options, and Traefik's if a setting says
//! so.

mod entry_points;
mod guards;
mod label;
mod named;
mod neighbours;
mod objects;
mod options;
pub(crate) mod site;
#[cfg(test)]
mod tests;
pub(crate) mod traefik;
mod unread;
mod wildcards;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_model::names::{ANNOTATION_CLOSED, NAMESPACE_SYSTEM};
use pontoon_model::resource;
use pontoon_model::settings::INGRESS_TRAEFIK_LABELS;

use crate::existing_sites;
use crate::plan::Plan;
pub use guards::traefik_guards;
pub use named::{NamedByLabels, named_by_labels};
use neighbours::Neighbours;
use objects::RouteObjects;
use site::Sites;
pub use traefik::SiteGuard;
pub use unread::{TRAEFIK_HINT, with_unread_traefik_labels};
use workload::{
    WORKLOADS, names_traefik, own_labels, pod_selector, previewed_stack, traefik_labels,
};

type Labels = BTreeMap<String, String>;

pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    [keys_by_labels(change, cache), wildcards::keys(change, cache)].concat()
}

/// The changed workload and those that may name it, the owner of a changed Service or Ingress, or
/// all workloads with Traefik's labels if the setting has changed.
fn keys_by_labels(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::NAMESPACES) {
        let is_on = |state: &Option<Arc<CachedObject>>| {
            INGRESS_TRAEFIK_LABELS.is_on(state.as_ref().map(|entry| &entry.meta().annotations))
        };
        let is_switched =
            change.key.name == NAMESPACE_SYSTEM && is_on(&change.old) != is_on(&change.new);
        if !is_switched
            && !entry_points::changes_record(change)
            && !existing_sites::is_changed_by(change)
        {
            return Vec::new();
        }
        let all = WORKLOADS.into_iter().flat_map(|kind| cache.entries(kind, None));
        let all = all.filter(|(_, it)| names_traefik(it) || entry_points::is_traefik_service(it));
        return all.map(|(key, _)| key.clone()).collect();
    }
    if !WORKLOADS.contains(&change.key.resource) {
        return WORKLOADS.into_iter().flat_map(|kind| change.controllers(kind, cache)).collect();
    }
    // Most changes of a workload are only its status.
    let is_same = change.old.as_ref().zip(change.new.as_ref()).is_some_and(|(old, new)| {
        let (old, new) = (old.meta(), new.meta());
        (&old.uid, old.generation, &old.annotations) == (&new.uid, new.generation, &new.annotations)
            && old.is_terminating() == new.is_terminating()
    });
    // The configs of a Traefik service have arrived by the time that it runs.
    let is_traefik = change.new.as_deref().is_some_and(entry_points::is_traefik_service);
    if is_same {
        return Vec::from_iter(is_traefik.then(|| change.key.clone()));
    }
    let has_labels =
        |entry: &Arc<CachedObject>| names_traefik(entry) || !own_labels(entry).is_empty();
    let mut keys = neighbours::dependents(change, cache);
    keys.extend((is_traefik || change.states().any(has_labels)).then(|| change.key.clone()));
    keys
}

/// Creates, changes and deletes the workload's Service and Ingresses.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let workload = cache.entry(key).filter(|entry| !entry.meta().is_terminating());
    let Some(workload) = workload else { return Plan::none() };
    if let Some(write) = entry_points::remember(cache, workload) {
        return Plan { actions: vec![write], ..Plan::none() };
    }
    let neighbours = Neighbours { key, workload, cache };
    let mut wanted = Sites::default();
    if INGRESS_TRAEFIK_LABELS.is_on(cache.setting_annotations()) && names_traefik(workload) {
        let definers = |name: &str| neighbours.defining(name);
        let mut shared = entry_points::of_workload(cache, workload);
        let skipped = entry_points::is_exempt(cache, workload).then(|| std::mem::take(&mut shared));
        let labels = entry_points::apply(&shared, traefik_labels(workload));
        let labels = traefik::complete(&key.name, labels, &definers);
        wanted = traefik::sites(&labels);
        if wanted.sites.iter().any(|site| site.options.contains_key(ANNOTATION_CLOSED)) {
            wanted.problems.extend(entry_points::problems(&shared, &labels));
        }
        if skipped.is_some_and(|skipped| skipped.may_restrict()) {
            wanted.problems.push(entry_points::EXEMPT.to_owned());
        }
    }

    let labels = own_labels(workload);
    match labels.get(LABEL_ROUTES).map(|value| label::sites(value)) {
        Some(Ok(sites)) => wanted.sites.extend(sites),
        Some(Err(why)) => wanted.problems.push(format!("{LABEL_ROUTES} has no effect: {why}")),
        None => {}
    }
    options::add(&labels, &mut wanted);
    neighbours.link(&mut wanted);

    let selector = pod_selector(workload).unwrap_or_default();
    let preview_of = previewed_stack(workload);
    RouteObjects { key, uid: &workload.meta().uid, selector, preview_of, cache }.plan(wanted)
}
