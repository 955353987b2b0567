//! The backend of a database that has a standby: the recorded primary's pod, and never another.
//! The record decides alone. A lost node or a failing health check may only be the leader's view,
//! and removing the only endpoint couldn't help any client.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Service};
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::docker::{self, ContainerSettings};
use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::{Backend, PostgresPair, Seat};
use pontoon_model::resource;

use super::{ServiceBackend, selector};

/// A Service whose backend a pair chooses, instead of its selector.
#[derive(Clone, Copy)]
pub(crate) struct PairRoute<'c> {
    pair: &'c PostgresPair,
    cache: &'c Cache,
}

impl<'c> PairRoute<'c> {
    /// `None` unless the Service is the database's, or selects nothing but its servers. Also while
    /// the database's own pod serves as an ordinary one, before the pair has formed or after its end.
    pub(crate) fn of(service: &Service, cache: &'c Cache) -> Option<Self> {
        let pairs = cache.list::<PostgresPair>(service.metadata.namespace.as_deref());
        let mut routes = pairs.map(|pair| Self { pair, cache });
        routes.find(|route| {
            route.pair.backend() != Backend::Seat(&route.pair.spec.home) && route.is_for(service)
        })
    }

    fn is_for(self, service: &Service) -> bool {
        let Some(labels) = selector(service) else { return false };
        let namespace = self.pair.metadata.namespace.as_deref();
        let own = self.cache.get::<Service>(namespace, &self.pair.spec.client_service);
        if own.is_some_and(|own| selector(own) == Some(labels)) {
            return true;
        }

        let pods = self.cache.pods_labelled(namespace.unwrap_or_default(), labels);
        let mut pods = pods.filter(|pod| !pod.is_finished()).peekable();
        pods.peek().is_some() && pods.all(|pod| self.pair.seat_of_pod(pod).is_some())
    }

    /// The primary's pod. It is listed even while it accepts no clients, so that a short wait for a
    /// manager doesn't cost them their connections.
    pub(super) fn pods(self) -> Vec<&'c Arc<Pod>> {
        self.pods_of(self.pair.primary_seat())
    }

    fn pods_of(self, seat: &Seat) -> Vec<&'c Arc<Pod>> {
        let pods = self.cache.pods_on(&seat.node);
        pods.filter(|pod| self.pair.seat_of_pod(pod) == Some(seat)).collect()
    }

    /// Whether a record is in force, so that no fallback applies.
    pub(crate) fn is_recorded(self) -> bool {
        !matches!(self.pair.backend(), Backend::Seat(_))
    }

    pub(super) fn set_conditions(self, backend: &mut ServiceBackend) {
        if self.is_recorded() {
            backend.ready = self.pair.serving_pod() == Some(backend.uid());
            backend.serving = backend.ready;
        }
    }

    /// The names of the database's own container, which clients may use instead of its service's.
    /// They lead to the Service, whose address can be cached. `None` while there is no such pod.
    pub(crate) fn container_names(self, service: &Service) -> Option<BTreeSet<String>> {
        if service.metadata.name.as_ref() != Some(&self.pair.spec.client_service) {
            return Some(BTreeSet::new());
        }
        let pod = self.pods_of(&self.pair.spec.home).into_iter().next()?;
        let settings: ContainerSettings =
            docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)
                .unwrap_or_default();

        let hostname = settings.hostname.filter(|_| !settings.templates);
        let hostname = hostname.or_else(|| pod.spec.as_ref()?.hostname.clone());
        let compose = settings.compose.unwrap_or_default();
        let container = compose.default_name(&pod.metadata).or(compose.container_name);
        Some(hostname.into_iter().chain(container).filter(|name| !name.is_empty()).collect())
    }
}

/// The Services whose backend may depend on this pair or pod, other than by their selectors.
pub(super) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let namespace = change.key.namespace.as_deref();
    let is_relevant = if change.key.is(resource::POSTGRES_PAIRS) {
        // Most changes are reports of positions.
        change.old.as_ref().and_then(routing_of) != change.new.as_ref().and_then(routing_of)
    } else {
        cache.list::<PostgresPair>(namespace).any(|pair| {
            let mut pods = change.states().filter_map(|state| state.get::<Pod>());
            pods.any(|pod| pair.seat_of_pod(pod).is_some())
        })
    };
    if !is_relevant {
        return Vec::new();
    }
    cache.entries(resource::SERVICES, namespace).map(|(key, _)| key.clone()).collect()
}

fn routing_of(entry: &Arc<CachedObject>) -> Option<(&str, &Seat, Backend<'_>)> {
    let pair = entry.get::<PostgresPair>()?;
    Some((pair.spec.client_service.as_str(), pair.primary_seat(), pair.backend()))
}
