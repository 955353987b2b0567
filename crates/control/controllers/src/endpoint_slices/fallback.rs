//! Sends a Compose service's traffic to its running replicas while none of them is ready. Under
//! Compose, health never blocks traffic, and some services only become healthy once they have a
//! client.

use pontoon_cache::Cache;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::pod_state::PodExt;

use crate::service_backends::{BackendsByPorts, ServiceBackend};

/// As with `publishNotReadyAddresses`, the endpoints become `ready` but not `serving`.
pub(super) fn use_running_replicas(backends: &mut BackendsByPorts, cache: &Cache) {
    if backends.values().flatten().any(|backend| backend.ready || backend.serving) {
        return;
    }
    for backend in backends.values_mut().flatten() {
        backend.ready = is_running_replica(backend, cache);
    }
}

fn is_running_replica(backend: &ServiceBackend, cache: &Cache) -> bool {
    backend.pod.is_running_unready()
        && !backend.terminating
        && !backend.node.as_deref().is_some_and(|node| cache.is_lost(node))
        && ComposeSettings::of(&backend.pod.metadata).is_some()
}
