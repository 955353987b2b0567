//! Keeps serving the routes that were written for Traefik while a real Traefik is being installed.
//!
//! Only what the proxy already serves is kept, as its status or its generated Ingresses show. Both
//! are removed once Traefik has taken over, so a route never returns when Traefik restarts.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Container, Service};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::relations::{Relation, has_foreign_status};
use pontoon_cache::{Cache, CacheChange, CachedObject, config_use};
use pontoon_model::load_balancer::{is_served, status_addresses};
use pontoon_model::resource::{DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS};
use pontoon_model::traefik::LABEL_GENERATED;

use super::traefik_class::is_installed;
use super::{key_of, listed_addresses};

const NAME: &str = "traefik";

/// The container of a workload that runs Traefik. k3s calls its image `mirrored-library-traefik`.
pub(crate) fn traefik_container(workload: &CachedObject) -> Option<&Container> {
    config_use::template(workload)?.spec.as_ref()?.containers.iter().find(|container| {
        let image = container.image.as_deref().unwrap_or_default();
        let name = image.rsplit('/').next().and_then(|last| last.split([':', '@']).next());
        name.is_some_and(|name| name.ends_with(NAME))
    })
}

fn is_ready_traefik(workload: &CachedObject) -> bool {
    let deployment = || workload.get::<Deployment>()?.status.as_ref()?.ready_replicas;
    let stateful_set = || workload.get::<StatefulSet>()?.status.as_ref()?.ready_replicas;
    let daemon_set = || Some(workload.get::<DaemonSet>()?.status.as_ref()?.number_ready);
    traefik_container(workload).is_some()
        && deployment().or_else(stateful_set).or_else(daemon_set).is_some_and(|ready| ready > 0)
}

fn is_traefik_ready(cache: &Cache) -> bool {
    let kinds = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS].into_iter();
    kinds.flat_map(|kind| cache.entries(kind, None)).any(|(_, entry)| is_ready_traefik(entry))
}

fn is_traefik_balancer(service: &Service) -> bool {
    let selector = service.spec.iter().flat_map(|spec| spec.selector.iter().flatten());
    is_served(service) && selector.map(|(_, value)| value).any(|value| value.contains(NAME))
}

fn is_pending_traefik_balancer(service: &Service) -> bool {
    is_traefik_balancer(service) && status_addresses(service).next().is_none()
}

/// Whether this is the load balancer of a Traefik that can serve its routes.
pub(crate) fn leads_to_ready_traefik(cache: &Cache, service: &Service) -> bool {
    is_traefik_balancer(service) && is_installed(cache) && is_traefik_ready(cache)
}

/// Whether clients can reach a ready Traefik.
fn has_taken_over(cache: &Cache) -> bool {
    let mut balancers = cache.related::<Service>(&Relation::Balanced);
    is_traefik_ready(cache) && !balancers.any(|service| is_pending_traefik_balancer(service))
}

/// Whether a change may alter when Traefik takes over.
pub(super) fn is_changed_by(change: &CacheChange) -> bool {
    let [old, new] = [&change.old, &change.new].map(|state| {
        state.as_ref().is_some_and(|entry| match entry.get::<Service>() {
            Some(service) => is_pending_traefik_balancer(service),
            None => is_ready_traefik(entry),
        })
    });
    old != new
}

/// Whether the source with this UID keeps its generated Ingresses although Traefik is installed.
pub(crate) fn keeps_routers(cache: &Cache, uid: &str) -> bool {
    let mut dependents = cache.dependents(uid);
    dependents.any(|(_, entry)| entry.meta().labels.contains_key(LABEL_GENERATED))
        && !has_taken_over(cache)
}

/// Whether an Ingress of Traefik's class is still served.
pub(super) fn keeps_ingress(cache: &Cache, ingress: &Ingress) -> bool {
    listed_addresses(ingress).next().is_some()
        && is_installed(cache)
        && cache.entry(&key_of(ingress)).is_some_and(|entry| !has_foreign_status(entry))
        && !has_taken_over(cache)
}
