//! Finds the workloads that expect a Traefik which the cluster does not have.

use k8s_openapi::api::core::v1::{ObjectReference, Service};
use pontoon_cache::{Cache, CachedObject, config_use};
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_model::load_balancer::INGRESS_SERVICE;
use pontoon_model::settings::{INGRESS, INGRESS_TRAEFIK_LABELS};

use super::traefik;
use super::workload::{WORKLOADS, names_traefik, own_labels, traefik_labels};
use crate::edit;

/// What to tell their users.
pub const TRAEFIK_HINT: &str = "Traefik's labels have no effect, since no Traefik of the cluster \
    serves port 80; `pontoon settings set ingress-traefik-labels=true` makes the nodes serve them";
const HTTP_PORT: i32 = 80;

/// The workloads whose only routes are in labels of Traefik that nothing reads.
#[must_use]
pub fn with_unread_traefik_labels(cache: &Cache) -> Vec<ObjectReference> {
    let settings = cache.setting_annotations();
    if INGRESS_TRAEFIK_LABELS.is_on(settings) || !INGRESS.is_on(settings) {
        return Vec::new();
    }
    let workloads = || WORKLOADS.into_iter().flat_map(|kind| cache.entries(kind, None));
    let mut labelled = workloads().filter(|(_, workload)| names_traefik(workload)).peekable();
    if labelled.peek().is_none()
        || workloads().any(|(_, workload)| may_be_traefik(workload))
        || cache.list::<Service>(None).any(|service| publishes_http(service))
    {
        return Vec::new();
    }
    let unread = labelled.filter(|(_, workload)| {
        !own_labels(workload).contains_key(LABEL_ROUTES)
            && traefik::is_enabled(&traefik_labels(workload))
    });
    unread.map(|(key, _)| edit::object_reference(cache, key)).collect()
}

/// In the host's network, Traefik need not declare its port, so its image counts, too.
fn may_be_traefik(workload: &CachedObject) -> bool {
    let pod = config_use::template(workload).and_then(|template| template.spec.as_ref());
    pod.iter().flat_map(|pod| &pod.containers).any(|container| {
        let image = container.image.as_deref().unwrap_or_default();
        let name = image.rsplit('/').next().and_then(|last| last.split([':', '@']).next());
        let mut ports = container.ports.iter().flatten();
        name == Some("traefik") || ports.any(|port| port.host_port == Some(HTTP_PORT))
    })
}

fn publishes_http(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    let is_balanced = spec.type_.as_deref() == Some("LoadBalancer")
        && service.metadata.name.as_deref() != Some(INGRESS_SERVICE)
        && !pontoon_routes::gateway::is_of_gateway(service);
    let mut ports = spec.ports.iter().flatten();
    ports.any(|port| port.node_port == Some(HTTP_PORT) || (is_balanced && port.port == HTTP_PORT))
}
