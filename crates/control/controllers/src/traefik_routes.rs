//! Serves what was written for the Traefik of k3s while no real Traefik is installed:
//! IngressRoutes, Traefik's annotations on Ingresses, and the default TLSStore.
//!
//! Each router becomes an Ingress that its source owns. So nodes need no Traefik objects, and host
//! ownership, certificates and problems work as for any Ingress. Rules and middlewares are read by
//! the parser of Traefik's labels.

mod annotated;
mod backend;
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

use crate::ingress::traefik_class::{is_for_traefik, is_installed};
use crate::ingress::{changes_classes, has_same_routes, reads_annotations};
use crate::plan::Plan;
use lookup::Lookup;
use router::Translation;
pub use warnings::{may_warn, warnings};

/// Whether the resource is one of Traefik's kinds, in either group.
fn is_of_traefik(resource: &Resource) -> bool {
    GROUPS.contains(&resource.group)
}

fn is_default(key: &Key, plural: &str) -> bool {
    is_of_traefik(key.resource) && key.resource.plural == plural && key.name == tls::DEFAULT
}

/// A closed copy of an Ingress, if the default TLSOption restricts it. Nodes serve an Ingress until
/// its routers replace it, and nothing in the Ingress itself tells them of that option.
#[must_use]
pub fn closed_until_translated(cache: &Cache, ingress: &Ingress) -> Option<Ingress> {
    if !reads_annotations(cache, ingress) {
        return None;
    }
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let why = tls::check_router(None, &mut Lookup::new(cache, namespace)).err()?;
    let mut closed = ingress.clone();
    closed.metadata.annotations.get_or_insert_default().insert(ANNOTATION_CLOSED.to_owned(), why);
    Some(closed)
}

/// Whether a change may alter [`closed_until_translated`] for any Ingress.
#[must_use]
pub fn changes_default_tls_option(change: &CacheChange) -> bool {
    is_default(&change.key, TLS_OPTIONS)
}

/// The sources whose Ingresses a change may affect.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    if is_default(key, TLS_OPTIONS) || is_default(key, TLS_STORES) || changes_classes(change) {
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
        let users =
            users.filter(|(_, user)| user.get::<Ingress>().is_some_and(|one| is_for_traefik(one)));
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
        } else if state.get::<Ingress>().is_some_and(|one| is_for_traefik(one))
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
        .filter(|(_, entry)| entry.get::<Ingress>().is_some_and(|one| is_for_traefik(one)));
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

/// The routes of an object. It has none if it isn't a source, or if Traefik is installed.
fn translate(cache: &Cache, source: &Object) -> Translation {
    let mut lookup = Lookup::new(cache, source.meta.namespace.as_deref().unwrap_or_default());
    let resource = source.resource;
    let routes = if resource == INGRESSES {
        let ingress = source.typed::<Ingress>().ok().filter(|one| reads_annotations(cache, one));
        ingress.map(|ingress| annotated::routes(&ingress, &mut lookup)).unwrap_or_default()
    } else if !is_of_traefik(resource) || is_installed(cache) {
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
