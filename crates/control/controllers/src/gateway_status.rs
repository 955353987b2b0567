//! The gateway controller: writes the statuses of the GatewayClasses, Gateways and routes that
//! nodes serve, and keeps the built-in class and the Services with the Gateways' own addresses.

mod address;
mod class;
mod conditions;
mod gateway;
mod owners;
mod route;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key, gateway_kind};
use pontoon_model::load_balancer::INGRESS_SERVICE;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource;
use pontoon_routes::gateway::objects::{GROUP, Kind};
use pontoon_routes::gateway::{CLASS, uid_in_service_name};
use serde_json::json;

use crate::edit;
use crate::gateway_routes::{
    contested_hosts, dependents, has_gateways, parents_of, routes_on, service_key,
};
use crate::ingress::{changes_classes, changes_nodes, has_same_routes};
use crate::plan::{PatchedPart, Plan, PlanAction};
use conditions::Writer;

/// The classes, Gateways, routes and Services of Gateways that a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let (key, mut keys) = (&change.key, BTreeSet::new());
    let is_system = key.is(resource::NAMESPACES) && key.name == NAMESPACE_SYSTEM;
    if is_system || (key.is(resource::CUSTOM_RESOURCE_DEFINITIONS) && key.name.ends_with(GROUP)) {
        keys.extend(cache.gateway_key(Kind::GatewayClass, None, CLASS));
    }
    if let Some(uid) = uid_in_service_name(key.namespace(), &key.name)
        && key.is(resource::SERVICES)
    {
        keys.insert(key.clone());
        keys.extend(cache.by_uid(uid).map(|(gateway, _)| gateway.clone()));
    }
    if gateway_kind(key).is_none() && !has_gateways(cache) {
        return keys.into_iter().collect();
    }
    let mut changed = dependents(change, cache);
    // A Gateway counts its routes.
    let states = change.states().filter(|_| !changed.is_empty());
    keys.extend(states.flat_map(|state| parents_of(cache, state)));
    changed.extend(neighbours(change, cache));
    for entry in changed.iter().filter_map(|key| cache.entry(key)) {
        keys.extend(parents_of(cache, entry));
    }
    keys.extend(changed.into_iter().chain(gateway_kind(key).map(|_| key.clone())));
    keys.extend(gateways_that_show(change, cache));
    let is_gateway = |key: &&Key| gateway_kind(key) == Some(Kind::Gateway);
    let gateways = keys.iter().filter(is_gateway).filter_map(|key| cache.entry(key));
    let gateways = gateways.chain(change.old.iter().filter(|_| is_gateway(&key)));
    let services = Vec::from_iter(gateways.map(|gateway| service_key(gateway.meta())));
    keys.into_iter().chain(services).collect()
}

/// The Gateways and routes on the hosts that may get another owner.
fn neighbours(change: &CacheChange, cache: &Cache) -> BTreeSet<Key> {
    if change.key.is(resource::INGRESSES) && has_same_routes(change) {
        return BTreeSet::new();
    }
    if changes_classes(change) {
        return crate::gateway_routes::all_keys(cache).cloned().collect();
    }
    let hosts = contested_hosts(change, cache).into_iter();
    let named = hosts.flat_map(|host| cache.related_entries(&Relation::Host(host)));
    let named = named.filter(|(_, entry)| entry.gateway().is_some()).map(|(key, _)| key.clone());
    let mut keys = BTreeSet::from_iter(named);
    // Routes without host names have those of their listeners.
    let gateways = keys.iter().filter(|key| gateway_kind(key) == Some(Kind::Gateway));
    keys.extend(Vec::from_iter(gateways.flat_map(|gateway| routes_on(cache, gateway))));
    keys
}

/// The Gateways whose status says something of a changed node, address or Secret.
fn gateways_that_show(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let (key, namespace) = (&change.key, change.key.namespace());
    if key.is(resource::SECRETS) {
        let users =
            cache.related_entries(&Relation::ServedWith(namespace.into(), key.name.clone()));
        return users
            .filter(|(_, it)| it.gateway().is_some())
            .map(|(key, _)| key.clone())
            .collect();
    }
    let is_address = key.is(resource::SERVICES)
        && (namespace, &*key.name) == (NAMESPACE_SYSTEM, INGRESS_SERVICE);
    match is_address || changes_nodes(change) {
        true => cache.gateway_entries(Kind::Gateway, None).map(|(key, _)| key.clone()).collect(),
        false => Vec::new(),
    }
}

/// Writes the status of an object of Gateway API, or keeps the Service of a Gateway.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let actions = match gateway_kind(key) {
        None => address::keep_service(key, cache),
        Some(Kind::GatewayClass) if cache.entry(key).is_none() => class::create(key, cache),
        Some(kind) => {
            address::keep_shared(key, cache).or_else(|| status_patch(now, kind, key, cache))
        }
    };
    Plan { actions: Vec::from_iter(actions), ..Plan::none() }
}

fn status_patch(now: Timestamp, kind: Kind, key: &Key, cache: &Cache) -> Option<PlanAction> {
    let entry = cache.entry(key)?;
    let (object, meta) = (entry.object.value().ok()?, entry.meta());
    let (old, writer) = (&object["status"], Writer { now, generation: meta.generation });
    let fields = match kind {
        Kind::GatewayClass => class::status(entry, old, writer)?,
        Kind::Gateway => gateway::status(cache, key, old, writer)?,
        Kind::HttpRoute | Kind::GrpcRoute => route::status(cache, key, old, writer)?,
        Kind::ReferenceGrant => return None,
    };
    // What else the status has is not this controller's.
    let mut new = old.as_object().cloned().unwrap_or_default();
    new.extend(fields.as_object().cloned().unwrap_or_default());
    let status = edit::difference(old, &new.into())?;
    let metadata = json!({"resourceVersion": meta.resource_version.to_string()});
    // Only a served version has the subresource.
    let resource = cache.registry.find(GROUP, kind.plural())?;
    Some(PlanAction::Patch {
        key: Key { resource, ..key.clone() },
        sub: PatchedPart::Status,
        patch: json!({"metadata": metadata, "status": status}),
    })
}
