//! The certificates that Ingresses want the cluster to order.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::resource;
use pontoon_routes::ingress::{References, age, assemble};

use super::served::{changes_classes, has_same_routes, secrets_of, served, site};
use super::{beside_gateways, key_of, neighbours};
use crate::edit;
use crate::gateway_routes::oldest_claim;

/// The certificate that a Secret must have.
#[derive(Clone, Debug, PartialEq)]
pub struct WantedCertificate {
    /// Sorted.
    pub hosts: Vec<String>,
    /// The oldest Ingress that wants it, for events.
    pub ingress: ObjectReference,
}

/// The certificate that served Ingresses want in a Secret. It has only hosts that are served with
/// this Secret, so that no namespace gets the key for another's host, except by a wildcard.
#[must_use]
pub fn wanted_certificate(cache: &Cache, secret: &Key) -> Option<WantedCertificate> {
    let relation = Relation::ServedWith(secret.namespace().to_owned(), secret.name.clone());
    let mut hosts = BTreeSet::new();
    for ingress in served(cache, &relation) {
        let named =
            References::of(ingress).hosts.into_iter().filter_map(|(host, tls)| Some((host, tls?)));
        let named =
            named.filter(|(_, tls)| tls.is_managed && tls.secret.as_ref() == Some(&secret.name));
        hosts.extend(named.map(|(host, _)| host));
    }
    let certificate = format!("{}/{}", secret.namespace(), secret.name);
    hosts.retain(|host| {
        let sites = Vec::from_iter(
            served(cache, &Relation::Host(host.clone())).map(|one| site(cache, one)),
        );
        let host = assemble(host, sites.iter().collect(), oldest_claim(cache, host, None))
            .map(|assembled| assembled.host);
        host.is_some_and(|host| {
            host.answers_challenges && host.certificate.as_ref() == Some(&certificate)
        })
    });
    let oldest = served(cache, &relation).min_by_key(|ingress| age(ingress))?;
    let ingress = edit::object_reference(cache, &key_of(oldest));
    (!hosts.is_empty()).then(|| WantedCertificate { hosts: hosts.into_iter().collect(), ingress })
}

/// The Secrets whose [`wanted_certificate`] a change may alter.
#[must_use]
pub fn certificate_keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let ingresses: Vec<_> = if changes_classes(change) {
        cache.list::<Ingress>(None).collect()
    } else if change.key.is(resource::INGRESSES) && !has_same_routes(change) {
        let states = change.states().filter_map(|state| state.get::<Ingress>());
        // A new Ingress takes nothing from the others.
        let others = change.old.iter().flat_map(|_| neighbours(change, cache));
        states.chain(others).collect()
    } else if change.key.is(resource::INGRESSES) {
        return Vec::new();
    } else {
        beside_gateways(change, cache).collect()
    };
    let keys: BTreeSet<Key> =
        ingresses.into_iter().flat_map(|ingress| secrets_of(ingress)).collect();
    keys.into_iter().collect()
}
