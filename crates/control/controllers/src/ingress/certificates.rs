//! The certificates that Ingresses want the cluster to order, and those that are cert-manager's.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::operators::{CERT_MANAGER, secret_of_certificate};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::resource;
use pontoon_model::stack::LABEL_PREVIEW_OF;
use pontoon_routes::ingress::{References, age, assemble, issuer_of, names_issuer};

use super::served::{changes_classes, has_same_routes, secrets_of, served, site};
use super::{beside_gateways, key_of, neighbours, wildcards};
use crate::edit;
use crate::gateway_routes::{oldest_claim, uses_secret};

/// The certificate that a Secret must have.
#[derive(Clone, Debug, PartialEq)]
pub struct WantedCertificate {
    /// Sorted.
    pub hosts: Vec<String>,
    /// Hosts whose Ingress asks an issuer of cert-manager for the Secret, each with that issuer.
    pub issuers: Vec<(String, String)>,
    /// The oldest Ingress that wants it, for events.
    pub ingress: ObjectReference,
    /// Whether cert-manager may be about to make a Certificate for the Secret. With a default
    /// issuer, it acts on `kubernetes.io/tls-acme`, too.
    pub is_contested: bool,
}

/// The certificate that served Ingresses want in a Secret. It has only hosts that are served with
/// this Secret, so that no namespace gets the key for another's host.
#[must_use]
pub fn wanted_certificate(cache: &Cache, secret: &Key) -> Option<WantedCertificate> {
    if is_left_to_cert_manager(cache, secret) {
        return None;
    }

    let relation = Relation::ServedWith(secret.namespace().to_owned(), secret.name.clone());
    let (mut hosts, mut issuers) = (BTreeSet::new(), Vec::new());
    for ingress in served(cache, &relation) {
        let named =
            References::of(ingress).hosts.into_iter().filter_map(|(host, tls)| Some((host, tls?)));
        let named =
            named.filter(|(_, tls)| tls.is_managed && tls.secret.as_ref() == Some(&secret.name));
        let issuer = issuer_of(ingress).filter(|_| names_secret(ingress, &secret.name));
        for (host, _) in named {
            issuers.extend(issuer.map(|issuer| (host.clone(), issuer.to_owned())));
            hosts.insert(host);
        }
    }
    let certificate = format!("{}/{}", secret.namespace(), secret.name);
    hosts.retain(|host| wildcards::check(cache, secret.namespace(), host).is_ok());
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
    let is_contested = CERT_MANAGER.is_in_charge(cache)
        && served(cache, &relation).any(|ingress| names_secret(ingress, &secret.name));
    let hosts = Vec::from_iter(hosts);
    (!hosts.is_empty()).then_some(WantedCertificate { hosts, issuers, ingress, is_contested })
}

/// Whether only previews are served with a Secret; `None` if nothing is.
#[must_use]
pub fn is_for_previews(cache: &Cache, secret: &Key) -> Option<bool> {
    if uses_secret(cache, secret) {
        return Some(false);
    }
    let relation = Relation::ServedWith(secret.namespace().to_owned(), secret.name.clone());
    served(cache, &relation).map(|ingress| is_of_preview(ingress)).reduce(|all, next| all && next)
}

pub(crate) fn is_of_preview(ingress: &Ingress) -> bool {
    ingress.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL_PREVIEW_OF))
}

/// Whether cert-manager is installed, and a Certificate or an Ingress of any class asks it to fill
/// a Secret.
#[must_use]
pub fn is_left_to_cert_manager(cache: &Cache, secret: &Key) -> bool {
    let (namespace, name) = (secret.namespace(), &secret.name);
    let mut certificates =
        cache.related_entries(&Relation::IssuedInto(namespace.to_owned(), name.clone()));
    let mut ingresses =
        cache.related::<Ingress>(&Relation::ServedWith(namespace.to_owned(), name.clone()));
    CERT_MANAGER.is_in_charge(cache)
        && (certificates.next().is_some()
            || ingresses.any(|ingress| names_issuer(ingress) && names_secret(ingress, name)))
}

/// Whether an Ingress has a Secret as a `secretName`.
pub(crate) fn names_secret(ingress: &Ingress, name: &str) -> bool {
    let mut entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    entries.any(|entry| entry.secret_name.as_deref() == Some(name))
}

/// The Secrets that a changed Certificate of cert-manager names or has named.
pub(super) fn secrets_of_certificate(change: &CacheChange) -> impl Iterator<Item = Key> {
    let names = change.states().filter_map(|state| secret_of_certificate(state));
    names.map(|name| Key::new(resource::SECRETS, change.key.namespace.as_deref(), &name))
}

/// The Secrets whose [`wanted_certificate`] a change may alter, unless cert-manager comes or goes.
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
    let keys = ingresses.into_iter().flat_map(|ingress| secrets_of(ingress));
    let keys: BTreeSet<Key> = keys.chain(secrets_of_certificate(change)).collect();
    keys.into_iter().collect()
}
