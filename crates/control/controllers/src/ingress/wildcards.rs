//! A wildcard certificate is valid for every host below it, so a namespace gets none that covers
//! another namespace's host. As for hosts, the older claim wins: a new host never ends the renewal
//! of an existing wildcard.

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_model::names::{ANNOTATION_SHARE_HOSTS, NAMESPACE_SYSTEM};
use pontoon_routes::ingress::{References, age_on};
use pontoon_routes::table::wildcard_of;

use super::served::{owner_of, served};
use crate::{existing_sites, gateway_routes};

/// Why a namespace gets no certificate for a wildcard.
#[derive(Debug, thiserror::Error)]
#[error(
    "no certificate is ordered for {wildcard}, because it would be valid for {host} of the \
     namespace {owner}; list your hosts instead, or have that namespace share the host by the \
     annotation {}",
    ANNOTATION_SHARE_HOSTS
)]
pub(crate) struct CoversOtherHost {
    wildcard: String,
    host: String,
    owner: String,
}

/// Checks that a namespace may get a certificate for a host, which may be a wildcard.
pub(crate) fn check(cache: &Cache, namespace: &str, wildcard: &str) -> Result<(), CoversOtherHost> {
    // Only administrators write to `kube-system`.
    if !wildcard.starts_with("*.") || namespace == NAMESPACE_SYSTEM {
        return Ok(());
    }
    let is_own = |ingress: &Ingress| ingress.metadata.namespace.as_deref() == Some(namespace);
    let own = served(cache, &Relation::Host(wildcard.to_owned())).filter(|one| is_own(one));
    let own_age = own.map(|ingress| age_on(ingress, wildcard)).min();
    if existing_sites::is_exempt(cache, own_age.and_then(|(since, _)| since)) {
        return Ok(());
    }

    let others = cache.list::<Ingress>(None).filter(|ingress| !is_own(ingress));
    let of_ingresses = others.flat_map(|ingress| References::of(ingress).hosts.into_keys());
    let gateways = gateway_routes::all_keys(cache).filter_map(|key| cache.entry(key)?.gateway());
    let of_gateways = gateways.flat_map(|object| object.hosts().into_iter().cloned());
    for host in of_ingresses.chain(of_gateways) {
        let is_covered = wildcard_of(&host).is_some_and(|covering| covering == wildcard);
        let Some(owner) = is_covered.then(|| owner_of(cache, &host, None)).flatten() else {
            continue;
        };
        let is_older = own_age.is_none_or(|own| (owner.since, owner.uid.as_str()) < own);
        if is_older && !owner.admits(namespace, None) {
            let wildcard = wildcard.to_owned();
            return Err(CoversOtherHost { wildcard, host, owner: owner.namespace });
        }
    }
    Ok(())
}
