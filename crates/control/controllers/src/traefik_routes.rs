//! Serves what was written for the Traefik of k3s while no real Traefik is installed:
//! IngressRoutes, Traefik's annotations on Ingresses, the default TLSStore, and the entry points in
//! Traefik's HelmChartConfig.
//!
//! Each router becomes an Ingress that its source owns. So nodes need no Traefik objects, and host
//! ownership, certificates and problems work as for any Ingress. Rules and middlewares are read by
//! the parser of Traefik's labels.

mod annotated;
mod backend;
mod chart_config;
mod ingress_route;
mod lookup;
mod middlewares;
mod objects;
mod router;
#[cfg(test)]
mod tests;
mod tls;
mod warnings;

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::names::ANNOTATION_CLOSED;
use pontoon_model::object::Object;
use pontoon_model::resource::{INGRESSES, Resource, SERVICES};
use pontoon_model::traefik::{GROUPS, INGRESS_ROUTES, LABEL_GENERATED, TLS_OPTIONS, TLS_STORES};
use pontoon_routes::ingress::age;

use crate::entry_points::EntryPoints;
use crate::existing_sites;
use crate::ingress::handover;
use crate::ingress::traefik_class::{is_installed, may_be_for_traefik};
use crate::ingress::{changes_classes, has_same_routes, reads_annotations};
use crate::plan::Plan;
use chart_config::InvalidValues;
use lookup::Lookup;
use router::Translation;
pub use warnings::{may_warn, warnings};

const EXEMPT: &str = "this site was live before an upgrade, so the entry point middlewares in the \
    HelmChartConfig kube-system/traefik don't apply to it. To apply them, change that object";

/// Whether the resource is one of Traefik's kinds, in either group.
fn is_of_traefik(resource: &Resource) -> bool {
    GROUPS.contains(&resource.group)
}

fn is_default(key: &Key, plural: &str) -> bool {
    is_of_traefik(key.resource) && key.resource.plural == plural && key.name == tls::DEFAULT
}

fn is_exempt_from_entry_points(cache: &Cache, created: Option<Timestamp>) -> bool {
    existing_sites::is_exempt(cache, created)
        && !chart_config::entry(cache).is_some_and(|rule| existing_sites::is_new_rule(cache, rule))
}

fn is_exempt_from_default_tls(cache: &Cache, created: Option<Timestamp>) -> bool {
    let mut rules = lookup::all(cache, TLS_OPTIONS).filter(|(key, _)| key.name == tls::DEFAULT);
    existing_sites::is_exempt(cache, created)
        && !rules.any(|(_, rule)| existing_sites::is_new_rule(cache, rule))
}

/// The entry points of a source that was created at this time.
fn entry_points(cache: &Cache, created: Option<Timestamp>) -> Result<EntryPoints, InvalidValues> {
    if is_exempt_from_entry_points(cache, created) {
        return Ok(EntryPoints::default());
    }
    chart_config::entry_points(cache)
}

/// Why the default TLSOption closes routes, if it does.
fn default_tls_problem(cache: &Cache) -> Option<String> {
    tls::check_router(None, &mut Lookup::new(cache, "")).err()
}

/// Whether Traefik's defaults change how an Ingress without a class is served. On k3s, it's
/// Traefik's even without annotations.
pub(crate) fn has_defaults_for(cache: &Cache, ingress: &Ingress) -> bool {
    let created = age(ingress).0;
    (!is_exempt_from_default_tls(cache, created) && default_tls_problem(cache).is_some())
        || !entry_points(cache, created).is_ok_and(|found| found.is_empty())
}

/// A closed copy of an Ingress, if the default TLSOption or an entry point restricts it. Nodes serve
/// an Ingress until its routers replace it, and nothing in the Ingress itself tells them of these.
#[must_use]
pub fn closed_until_translated(cache: &Cache, ingress: &Ingress) -> Option<Ingress> {
    if !reads_annotations(cache, ingress) {
        return None;
    }
    let why = default_tls_problem(cache).or_else(|| {
        let is_open = entry_points(cache, age(ingress).0).is_ok_and(|found| !found.may_restrict());
        (!is_open).then(|| "it waits for the middlewares of its entry points".to_owned())
    })?;
    let mut closed = ingress.clone();
    closed.metadata.annotations.get_or_insert_default().insert(ANNOTATION_CLOSED.to_owned(), why);
    Some(closed)
}

/// Whether a change may alter [`closed_until_translated`] for any Ingress.
#[must_use]
pub fn changes_defaults(change: &CacheChange) -> bool {
    is_default(&change.key, TLS_OPTIONS) || chart_config::is_key(&change.key)
}

/// The sources whose Ingresses a change may affect.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    if changes_defaults(change) || is_default(key, TLS_STORES) || changes_classes(change) {
        return all_sources(cache);
    }
    if key.is(INGRESSES) {
        return keys_of_ingress(change, cache);
    }
    if !key.is(SERVICES) && !is_of_traefik(key.resource) {
        return Vec::new();
    }

    let used = lookup::dependency(key.resource.plural, key.namespace(), &key.name);
    let generated = cache.related_entries(&Relation::DependsOn(used));
    let owners = generated.filter_map(|(_, entry)| cache.by_uid(entry.controller()?));
    let mut keys = Vec::from_iter(owners.map(|(owner, _)| owner.clone()));
    if key.is(SERVICES) {
        // The Service may be the first reason to translate an Ingress.
        let relation = Relation::RoutesTo(key.namespace().to_owned(), key.name.clone());
        let users = cache.related_entries(&relation);
        let users = users
            .filter(|(_, user)| user.get::<Ingress>().is_some_and(|one| may_be_for_traefik(one)));
        keys.extend(users.map(|(user, _)| user.clone()));
    } else if key.resource.plural == INGRESS_ROUTES {
        keys.push(key.clone());
    }
    keys
}

/// The changed Ingress if it's a source, or the source of a generated Ingress.
fn keys_of_ingress(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let mut keys = Vec::new();
    for state in change.states() {
        if state.meta().labels.contains_key(LABEL_GENERATED) {
            let owner = state.controller().and_then(|uid| cache.by_uid(uid));
            keys.extend(owner.map(|(owner, _)| owner.clone()));
        } else if state.get::<Ingress>().is_some_and(|one| may_be_for_traefik(one))
            && !has_same_routes(change)
        {
            keys.push(change.key.clone());
        }
    }
    keys
}

fn all_sources(cache: &Cache) -> Vec<Key> {
    let ingresses = cache.entries(INGRESSES, None);
    let ingresses = ingresses
        .filter(|(_, entry)| entry.get::<Ingress>().is_some_and(|one| may_be_for_traefik(one)));
    let custom = lookup::all(cache, INGRESS_ROUTES).chain(lookup::all(cache, TLS_STORES));
    ingresses.chain(custom).map(|(key, _)| key.clone()).collect()
}

/// Creates, changes and deletes the Ingresses of a source.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    match cache.entry(key).filter(|entry| !entry.meta().is_terminating()) {
        Some(source) => objects::plan(cache, key, source, &translate(cache, &source.object).routes),
        None => Plan::none(),
    }
}

/// The routes of an object. It has none if it isn't a source, or if it's left to Traefik.
fn translate(cache: &Cache, source: &Object) -> Translation {
    let mut lookup = Lookup::new(cache, source.meta.namespace.as_deref().unwrap_or_default());
    lookup.entry_points = entry_points(cache, source.meta.creation_timestamp);
    if is_exempt_from_entry_points(cache, source.meta.creation_timestamp)
        && chart_config::entry_points(cache).is_ok_and(|found| found.may_restrict())
    {
        lookup.note(EXEMPT);
    }
    let resource = source.resource;
    let routes = if resource == INGRESSES {
        let ingress = source.typed::<Ingress>().ok().filter(|one| reads_annotations(cache, one));
        ingress.map(|ingress| annotated::routes(&ingress, &mut lookup)).unwrap_or_default()
    } else if !is_of_traefik(resource) || is_left_to_traefik(cache, source) {
        Vec::new()
    } else if resource.plural == INGRESS_ROUTES {
        ingress_route::routes(source, &mut lookup)
    } else if resource.plural == TLS_STORES {
        Vec::from_iter(tls::default_certificate(source, &mut lookup))
    } else {
        Vec::new()
    };
    Translation::new(routes, &source.meta.annotations, lookup.notes)
}

fn is_left_to_traefik(cache: &Cache, source: &Object) -> bool {
    is_installed(cache) && !handover::keeps_routers(cache, &source.meta.uid)
}
