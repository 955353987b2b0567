//! Which Gateways and routes a change concerns.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, CachedObject, GatewayObject, Key, gateway_kind};
use pontoon_model::load_balancer::status_addresses;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource;
use pontoon_model::settings::{INGRESS, LOAD_BALANCER, LOAD_BALANCER_POOL};
use pontoon_routes::gateway::objects::Kind;
use pontoon_routes::gateway::uid_in_service_name;
use pontoon_routes::ingress::References;

use super::claims::is_outranked;
use super::route::gateway_key;

/// Whether the cluster has any Gateway.
pub(crate) fn has_gateways(cache: &Cache) -> bool {
    cache.gateway_entries(Kind::Gateway, None).next().is_some()
}

fn related(cache: &Cache, relation: &Relation) -> Vec<Key> {
    let found = cache.related_entries(relation).filter(|(_, entry)| entry.gateway().is_some());
    found.map(|(key, _)| key.clone()).collect()
}

/// The routes that name a Gateway as their parent.
pub(crate) fn routes_on(cache: &Cache, gateway: &Key) -> Vec<Key> {
    related(cache, &Relation::ChildOf(gateway.namespace().to_owned(), gateway.name.clone()))
}

/// The Gateways that a route names as its parents.
pub(crate) fn parents_of(cache: &Cache, route: &CachedObject) -> Vec<Key> {
    let Some(GatewayObject::Route(_, spec, _)) = route.gateway() else { return Vec::new() };
    let own = route.meta().namespace.as_deref().unwrap_or_default();
    spec.parent_refs.iter().filter_map(|parent| gateway_key(cache, own, parent)).collect()
}

/// Whether a change alters this part of its object.
fn alters<'c, T: PartialEq>(
    change: &'c CacheChange,
    part: impl Fn(&'c Arc<CachedObject>) -> T,
) -> bool {
    change.old.as_ref().map(&part) != change.new.as_ref().map(&part)
}

/// Whether nodes must hear of a change that would not concern them without Gateway API.
#[must_use]
pub fn concerns_nodes(change: &CacheChange, cache: &Cache) -> bool {
    (change.key.is(resource::NAMESPACES) || gateway_kind(&change.key).is_some())
        && !dependents(change, cache).is_empty()
}

/// The Gateways and routes that nodes may serve in another way after a change.
#[must_use]
pub fn dependents(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    let Some(kind) = gateway_kind(key) else {
        return match key {
            _ if key.is(resource::SERVICES) && has_gateways(cache) => of_service(change, cache),
            _ if key.is(resource::NAMESPACES) && has_gateways(cache) => of_namespace(change, cache),
            _ => Vec::new(),
        };
    };
    if !alters(change, |it| (&it.meta().uid, it.meta().generation, &it.meta().annotations)) {
        return Vec::new();
    }
    match kind {
        Kind::GatewayClass => all(cache),
        Kind::Gateway => with_routes(cache, key),
        Kind::HttpRoute | Kind::GrpcRoute => vec![key.clone()],
        Kind::ReferenceGrant => related(cache, &Relation::RefersInto(key.namespace().to_owned())),
    }
}

fn with_routes(cache: &Cache, gateway: &Key) -> Vec<Key> {
    [gateway.clone()].into_iter().chain(routes_on(cache, gateway)).collect()
}

fn all(cache: &Cache) -> Vec<Key> {
    let gateways = cache.gateway_entries(Kind::Gateway, None);
    let keys = BTreeSet::from_iter(gateways.flat_map(|(key, _)| with_routes(cache, key)));
    keys.into_iter().collect()
}

fn of_service(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let (namespace, name) = (change.key.namespace(), &change.key.name);
    if let Some(uid) = uid_in_service_name(namespace, name) {
        let address = |state: &Arc<CachedObject>| status_addresses(state.get::<Service>()?).next();
        let gateway = cache.by_uid(uid).filter(|_| alters(change, address));
        let gateway = gateway.filter(|(key, _)| gateway_kind(key) == Some(Kind::Gateway));
        return gateway.map(|(key, _)| with_routes(cache, key)).unwrap_or_default();
    }
    match alters(change, |state| state.get::<Service>().map(|service| &service.spec)) {
        true => related(cache, &Relation::RoutesTo(namespace.to_owned(), name.clone())),
        false => Vec::new(),
    }
}

fn of_namespace(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let settings = |state: &Arc<CachedObject>| {
        let all = &state.meta().annotations;
        [INGRESS, LOAD_BALANCER, LOAD_BALANCER_POOL].map(|one| all.get(&one.annotation()).cloned())
    };
    if change.key.name == NAMESPACE_SYSTEM && alters(change, settings) {
        return all(cache);
    }
    let kinds = Kind::ROUTES.into_iter().filter(|_| alters(change, |state| &state.meta().labels));
    let routes = kinds.flat_map(|kind| cache.gateway_entries(kind, Some(&change.key.name)));
    routes.map(|(key, _)| key.clone()).collect()
}

/// The hosts that may get another owner by a change, in a cluster with Gateways.
pub(crate) fn contested_hosts(change: &CacheChange, cache: &Cache) -> BTreeSet<String> {
    let (key, kind) = (&change.key, gateway_kind(&change.key));
    // Backends and grants have no say in hosts.
    let is_backend =
        key.is(resource::SERVICES) && uid_in_service_name(key.namespace(), &key.name).is_none();
    if key.is(resource::INGRESSES) && has_gateways(cache) {
        let ingresses = change.states().filter_map(|state| state.get::<Ingress>());
        return ingresses.flat_map(|ingress| References::of(ingress).hosts.into_keys()).collect();
    }
    if is_backend || kind == Some(Kind::ReferenceGrant) {
        return BTreeSet::new();
    }
    let dependents = dependents(change, cache);
    let states = change.states().filter(|_| !dependents.is_empty());
    let entries = dependents.iter().filter_map(|key| cache.entry(key)).chain(states);
    let hosts = entries.filter_map(|entry| entry.gateway()).flat_map(GatewayObject::hosts);
    let mut hosts = BTreeSet::from_iter(hosts.cloned());
    // A host may have thousands of routes, and only the oldest matters to the others.
    if kind.is_some_and(|kind| Kind::ROUTES.contains(&kind)) {
        let is_young = |host: &str, route: &Arc<CachedObject>| {
            is_outranked(cache, route.meta(), host, &parents_of(cache, route))
        };
        hosts.retain(|host| !change.states().all(|route| is_young(host, route)));
    }
    hosts
}
