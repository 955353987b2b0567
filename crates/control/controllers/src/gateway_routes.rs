//! What nodes serve of Gateway API: which Gateways are theirs, where routes attach, and which
//! references hold. The streams to nodes and the statuses both come from here.

mod changes;
mod claims;
mod gateway;
mod references;
mod route;
mod shared_address;

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject, GatewayObject, Key};
use pontoon_model::resource;
use pontoon_routes::gateway::Served;
use pontoon_routes::gateway::objects::{BackendKey, Kind};

pub use changes::{concerns_nodes, dependents};
pub(crate) use changes::{contested_hosts, has_gateways, parents_of, routes_on};
pub(crate) use claims::oldest_claim;
use claims::without_rules;
pub(crate) use gateway::{OwnGateway, Placement, controller_of, service_key, wants_own_address};
pub(crate) use references::{Refusal, check_backend, check_certificate};
pub(crate) use route::{Parent, parents};
pub(crate) use shared_address::predates_pool;

/// The keys of all Gateways and routes.
pub fn all_keys(cache: &Cache) -> impl Iterator<Item = &Key> {
    let kinds = [Kind::Gateway].into_iter().chain(Kind::ROUTES);
    kinds.flat_map(|kind| cache.gateway_entries(kind, None)).map(|(key, _)| key)
}

/// A Gateway or a route as nodes get it; `None` if they serve nothing of it.
#[must_use]
pub fn served(cache: &Cache, key: &Key) -> Option<Served> {
    let mut served = without_rules(cache, key)?;
    if let Some(GatewayObject::Route(kind, spec, _)) = cache.entry(key)?.gateway() {
        let checked = spec.backends().map(|one| check_backend(cache, *kind, key.namespace(), one));
        (served.rules, served.backends) = (spec.rules.clone(), checked.flatten().collect());
    }
    Some(served)
}

/// The backends of all routes that nodes serve.
#[must_use]
pub fn backends(cache: &Cache) -> BTreeSet<BackendKey> {
    all_keys(cache).filter_map(|key| served(cache, key)).flat_map(|one| one.backends).collect()
}

/// The Secrets that a Gateway names, whether it may use them or not.
#[must_use]
pub fn secrets_of(entry: &Arc<CachedObject>) -> Vec<Key> {
    let Some(GatewayObject::Gateway(spec)) = entry.gateway() else { return Vec::new() };
    let own = entry.meta().namespace.as_deref().unwrap_or_default();
    let named = spec.listeners.iter().flat_map(|listener| &listener.tls.certificate_refs);
    named.map(|one| Key::new(resource::SECRETS, Some(one.namespace(own)), &one.name)).collect()
}

/// Whether a listener that is served may use this Secret, and does.
pub(crate) fn uses_secret(cache: &Cache, secret: &Key) -> bool {
    let relation = Relation::ServedWith(secret.namespace().to_owned(), secret.name.clone());
    let mut gateways =
        cache.related_entries(&relation).filter_map(|(key, _)| OwnGateway::of(cache, key));
    let is_it = |name: &String| name.split_once('/') == Some((secret.namespace(), &secret.name));
    gateways.any(|gateway| gateway.points().any(|point| point.certificates.iter().any(is_it)))
}
