//! The ingress controller: writes the addresses of the Ingresses that nodes serve, and their
//! problems. Also tells the rest of a manager which Ingresses and Secrets nodes need, and which
//! certificates the cluster must have.

mod backends;
mod certificates;
mod gateway_summary;
pub(crate) mod handover;
mod problems;
mod served;
mod summary;
pub(crate) mod traefik_class;
pub(crate) mod wildcards;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::operators::CERT_MANAGER;
use pontoon_cache::relations::{Relation, has_foreign_status};
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::ingress_problem::{self, Problem};
use pontoon_model::load_balancer::{INGRESS_SERVICE, status_addresses};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource;
use pontoon_routes::ingress::{References, names_issuer};
use pontoon_routes::table::wildcard_of;
use serde_json::json;

use crate::edit;
use crate::external_addresses::node_address;
use crate::gateway_routes::contested_hosts;
use crate::plan::{EventType, PatchedPart, Plan};
pub use backends::BackendPod;
pub use certificates::{
    WantedCertificate, certificate_keys, is_for_previews, is_left_to_cert_manager,
    wanted_certificate,
};
pub(crate) use certificates::{is_of_preview, names_secret};
pub use problems::closed_route_on;
pub use served::{
    changes_classes, changes_node_labels, expected_nodes, has_same_routes, is_port_served,
    is_secret_used, is_served, may_serve, secrets_of, serving_nodes,
};
pub(crate) use served::{
    goes_to_traefik, owner_of, port_problem, port_problems, proxy_problem, reads_annotations, site,
};
pub use summary::{
    ANNOTATION_CERT_MANAGER, CertificateSummary, HostSummary, RouteSummary, TlsSource,
    certificates, hosts, hosts_in, hosts_of, is_admitted, tls_source, unserved,
};
pub use traefik_class::unserved_record;

/// The most addresses in a status. All nodes serve, whether they are listed or not.
const ADDRESSES_MAX: usize = 32;
/// The most problems that an Ingress shows.
const PROBLEMS_MAX: usize = 20;

/// The Ingresses that name a Secret, or lead to a Service or the Endpoints of one.
#[must_use]
pub fn users_of(cache: &Cache, used: &Key) -> Vec<Key> {
    let (namespace, name) = (used.namespace().to_owned(), used.name.clone());
    let relation = match used.is(resource::SECRETS) {
        true => Relation::ServedWith(namespace, name),
        false => Relation::RoutesTo(namespace, name),
    };
    cache.related::<Ingress>(&relation).map(|ingress| key_of(ingress)).collect()
}

/// The Ingresses that a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let (namespace, name) = (change.key.namespace(), change.key.name.as_str());
    let is_of_proxy = change.key.is(resource::SERVICES)
        && (namespace, name) == (NAMESPACE_SYSTEM, INGRESS_SERVICE);
    if changes_classes(change) || is_of_proxy || CERT_MANAGER.is_changed_by(change) {
        return cache.entries(resource::INGRESSES, None).map(|(key, _)| key.clone()).collect();
    }
    if changes_nodes(change) {
        let is_shown = cache.list::<Ingress>(None).next().is_some() && may_be_shown(change, cache);
        return if is_shown { outdated_by_nodes(cache) } else { Vec::new() };
    }
    if !change.key.is(resource::INGRESSES) {
        let is_used = change.key.is(resource::SERVICES) || change.key.is(resource::SECRETS);
        let mut keys = if is_used { users_of(cache, &change.key) } else { Vec::new() };
        keys.extend(beside_gateways(change, cache).map(|ingress| key_of(ingress)));
        let issued = certificates::secrets_of_certificate(change);
        keys.extend(issued.flat_map(|secret| users_of(cache, &secret)));
        return keys;
    }
    // A new Ingress is the youngest, and takes nothing from the others on its hosts.
    let may_be_affected =
        |other: &&Arc<Ingress>| change.old.is_some() || !problems::written(other).is_empty();
    let neighbours = neighbours(change, cache).filter(may_be_affected).map(|other| key_of(other));
    let sharers = sharers_of_issued_secrets(change, cache);
    neighbours.chain(sharers).chain([change.key.clone()]).collect()
}

/// The Ingresses with a Secret that a changed one asks cert-manager for, or no longer does.
fn sharers_of_issued_secrets(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if !CERT_MANAGER.is_in_charge(cache) || has_same_routes(change) {
        return Vec::new();
    }
    let states = change.states().filter_map(|state| state.get::<Ingress>());
    let secrets = states.filter(|ingress| names_issuer(ingress)).flat_map(|one| secrets_of(one));
    secrets.flat_map(|secret| users_of(cache, &secret)).collect()
}

fn key_of(ingress: &Ingress) -> Key {
    let meta = &ingress.metadata;
    Key::new(
        resource::INGRESSES,
        meta.namespace.as_deref(),
        meta.name.as_deref().unwrap_or_default(),
    )
}

/// The Ingresses on the hosts that a changed one has or had, unless only its status has changed.
fn neighbours<'c>(
    change: &CacheChange,
    cache: &'c Cache,
) -> impl Iterator<Item = &'c Arc<Ingress>> + use<'c> {
    let states = change
        .states()
        .filter(|_| !has_same_routes(change))
        .filter_map(|state| state.get::<Ingress>());
    let hosts = states.flat_map(|ingress| References::of(ingress).hosts.into_keys());
    let mut hosts = Vec::from_iter(hosts.flat_map(with_wildcard));
    hosts.sort();
    hosts.dedup();
    hosts.into_iter().flat_map(|host| cache.related(&Relation::Host(host)))
}

/// The Ingresses on the hosts that a Gateway or a route may gain or lose by a change.
fn beside_gateways<'c>(
    change: &CacheChange,
    cache: &'c Cache,
) -> impl Iterator<Item = &'c Arc<Ingress>> + use<'c> {
    let hosts = contested_hosts(change, cache).into_iter().flat_map(with_wildcard);
    hosts.flat_map(|host| cache.related(&Relation::Host(host)))
}

/// A host, and the wildcard whose certificate depends on it.
fn with_wildcard(host: String) -> impl Iterator<Item = String> {
    wildcard_of(&host).into_iter().chain([host])
}

/// Whether a node has changed in what the statuses of Ingresses and Gateways say about it.
pub(crate) fn changes_nodes(change: &CacheChange) -> bool {
    fn facts(state: Option<&Arc<CachedObject>>) -> Option<impl PartialEq> {
        let node = state?.get::<Node>()?;
        Some((node_address(node), served::is_up(node), port_problems(node)))
    }
    changes_node_labels(change) || facts(change.old.as_ref()) != facts(change.new.as_ref())
}

/// Whether the change of a node can show in an Ingress, which lists only the first nodes.
fn may_be_shown(change: &CacheChange, cache: &Cache) -> bool {
    let mut states = change.states().filter_map(|state| state.get::<Node>());
    if changes_node_labels(change) || states.any(|node| proxy_problem(node).is_some()) {
        return true;
    }

    let mut listed = serving_nodes(cache).filter(|node| node_address(node).is_some());
    let last = listed.nth(ADDRESSES_MAX - 1).and_then(|node| node.metadata.name.as_ref());
    last.is_none_or(|last| change.key.name <= *last)
}

/// The served Ingresses that show other addresses or problems of nodes than they should. The cache
/// may have later changes of nodes already, so the change itself does not tell. A write that is
/// under way makes the controller look at its Ingress again.
fn outdated_by_nodes(cache: &Cache) -> Vec<Key> {
    let (addresses, of_nodes) = (addresses(cache), problems::of_nodes(cache));
    let outdated = cache.list::<Ingress>(None).filter(|ingress| {
        !listed_addresses(ingress).eq(&addresses)
            || !problems::written_of_nodes(ingress).eq(of_nodes.iter().map(Problem::borrowed))
    });
    outdated.filter(|ingress| is_served(cache, ingress)).map(|ingress| key_of(ingress)).collect()
}

fn listed_addresses(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let listed =
        ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    listed.into_iter().flatten().map(|point| point.ip.as_deref().unwrap_or_default())
}

/// Writes an Ingress's addresses and problems, with an event for each new problem.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some((entry, ingress)) =
        cache.entry(key).and_then(|entry| Some((entry, entry.get::<Ingress>()?)))
    else {
        return plan;
    };
    let is_served = is_served(cache, ingress);
    let mut problems =
        if is_served { problems::find(now, ingress, cache, &mut plan) } else { Vec::new() };
    problems.truncate(PROBLEMS_MAX);
    let mut patch = json!({});
    let written = problems::written(ingress);
    if !problems.iter().map(Problem::borrowed).eq(written.iter().cloned()) {
        patch["metadata"]["annotations"] = json!(ingress_problem::annotations(&problems));
    }
    let addresses = if is_served { addresses(cache) } else { Vec::new() };
    // Another controller may serve an Ingress without a class, too. Its status stays.
    if !listed_addresses(ingress).eq(&addresses) && !has_foreign_status(entry) {
        let points = Vec::from_iter(addresses.iter().map(|address| json!({"ip": address})));
        patch["status"]["loadBalancer"]["ingress"] = json!((!points.is_empty()).then_some(points));
    }
    if patch != json!({}) {
        plan.push(edit::conditional_patch(
            key,
            &ingress.metadata,
            PatchedPart::StatusAndMetadata,
            patch,
        ));
    }
    let regarding = edit::object_reference(cache, key);
    let is_new = |problem: &Problem| written.iter().all(|old| old.text != problem.text);
    for problem in problems.into_iter().filter(is_new) {
        plan.event(&regarding, EventType::Warning, problem.kind.event_reason(), problem.text);
    }
    plan
}

/// Where clients reach the proxies: the address of the pool, or those of the nodes.
fn addresses(cache: &Cache) -> Vec<String> {
    let service = cache.get::<Service>(Some(NAMESPACE_SYSTEM), INGRESS_SERVICE);
    if let Some(address) = service.and_then(|service| status_addresses(service).next()) {
        return vec![address.to_string()];
    }
    let mut addresses: Vec<String> = Vec::new();
    for address in serving_nodes(cache).filter_map(|node| node_address(node)).take(ADDRESSES_MAX) {
        // Nodes behind one router have the same public address.
        if !addresses.iter().any(|other| other == address) {
            addresses.push(address.to_owned());
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_SERVES_TRAFFIC, CONDITION_INGRESS_UNAVAILABLE};
    use pontoon_model::object::Object;

    use super::*;

    #[test]
    fn a_node_beyond_the_listed_ones_shows_only_with_a_problem() {
        let mut cache = Cache::default();
        let mut is_join_shown = |number: usize, lacks_proxy: &str| {
            let name = format!("n{number:02}");
            let annotations = json!({ANNOTATION_SERVES_TRAFFIC: "true"});
            let node = json!({
                "metadata": {"name": name, "uid": name, "annotations": annotations},
                "status": {
                    "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}],
                    "conditions": [{
                        "type": CONDITION_INGRESS_UNAVAILABLE,
                        "status": lacks_proxy,
                        "message": "80/tcp is in use",
                    }],
                },
            });
            let node = Object::from_value(resource::NODES, node, 1).unwrap();
            let change = cache.apply(resource::NODES, None, &name, Some(node)).unwrap().unwrap();
            may_be_shown(&change, &cache)
        };

        assert!((1..=ADDRESSES_MAX).all(|number| is_join_shown(number, "False")));
        assert!(!is_join_shown(90, "False"));
        assert!(is_join_shown(91, "True"));
        assert!(is_join_shown(0, "False"), "it displaces the last one");
    }
}
