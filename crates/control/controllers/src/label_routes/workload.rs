//! Reads the labels of a workload, and those of its pods.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use pontoon_cache::{CachedObject, config_use};
use pontoon_model::docker::{self, ContainerSettings};
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_DOCKER_LABELS, LABEL_DOCKER_SERVICE};
use pontoon_model::resource::{self, Resource};
use pontoon_model::stack::LABEL_PREVIEW_OF;
use pontoon_routes::ingress::own::names::PREFIX;

use super::{Labels, traefik};

pub(super) const WORKLOADS: [&Resource; 3] =
    [resource::DEPLOYMENTS, resource::STATEFUL_SETS, resource::DAEMON_SETS];

pub(super) fn template_annotations(workload: &CachedObject) -> Option<&Labels> {
    config_use::template(workload)?.metadata.as_ref()?.annotations.as_ref()
}

/// The JSON with Docker's labels of the service, and that with those of its containers.
pub(super) fn label_texts(workload: &CachedObject) -> impl Iterator<Item = &String> {
    let of_service = workload.meta().annotations.get(ANNOTATION_DOCKER_LABELS);
    let of_containers =
        template_annotations(workload).and_then(|all| all.get(ANNOTATION_CONTAINER));
    of_service.into_iter().chain(of_containers)
}

/// Whether Docker's labels may have this text. This decodes nothing.
pub(super) fn mentions(workload: &CachedObject, text: &str) -> bool {
    label_texts(workload).any(|labels| labels.contains(text))
}

/// Whether a workload may have labels of Traefik.
pub(super) fn names_traefik(workload: &CachedObject) -> bool {
    mentions(workload, traefik::PREFIX)
}

/// Pontoon's routes and options, from the labels of the service and the workload's annotations.
pub(super) fn own_labels(workload: &CachedObject) -> Labels {
    let annotations = &workload.meta().annotations;
    let is_own = |name: &String| name.starts_with(PREFIX) || name == LABEL_ROUTES;
    let labels = mentions(workload, PREFIX)
        .then(|| docker::annotation::<Labels>(Some(annotations), ANNOTATION_DOCKER_LABELS));
    let labels = labels.flatten().unwrap_or_default();
    let own = labels.iter().chain(annotations).filter(|(name, _)| is_own(name));
    own.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The labels of the service. If none is Traefik's, those of its containers: that is where files
/// for `docker compose` have them.
pub(super) fn traefik_labels(workload: &CachedObject) -> Labels {
    let annotations = Some(&workload.meta().annotations);
    let mut labels: Labels =
        docker::annotation(annotations, ANNOTATION_DOCKER_LABELS).unwrap_or_default();
    let settings: ContainerSettings =
        docker::annotation(template_annotations(workload), ANNOTATION_CONTAINER)
            .unwrap_or_default();
    if !labels.keys().any(|name| name.starts_with(traefik::PREFIX)) {
        labels = settings.labels;
    }
    if let Some(port) = settings.compose.and_then(|compose| compose.default_port) {
        add_default_port(&mut labels, port);
    }
    labels
}

/// Gives a port to Traefik's services that lack one, and a service to routers that lack one.
fn add_default_port(labels: &mut Labels, port: u16) {
    const SERVICES: &str = "traefik.http.services.";
    let names = labels
        .keys()
        .filter_map(|label| Some(label.strip_prefix(SERVICES)?.split('.').next()?.to_owned()));
    let mut names = Vec::from_iter(names);
    if names.is_empty() && labels.keys().any(|label| label.starts_with("traefik.http.routers.")) {
        names.push("default".to_owned());
    }
    for name in names {
        let label = format!("{SERVICES}{name}.loadbalancer.server.port");
        if !labels.keys().any(|own| own.eq_ignore_ascii_case(&label)) {
            labels.insert(label, port.to_string());
        }
    }
}

/// The stack in whose preview the workload is.
pub(super) fn previewed_stack(workload: &CachedObject) -> Option<String> {
    let annotations = Some(&workload.meta().annotations);
    docker::annotation::<Labels>(annotations, ANNOTATION_DOCKER_LABELS)?.remove(LABEL_PREVIEW_OF)
}

/// The labels by which a Service finds the pods of a workload.
pub(super) fn pod_selector(workload: &CachedObject) -> Option<Labels> {
    let labels = config_use::template(workload)?.metadata.as_ref()?.labels.as_ref()?;
    if let Some((name, value)) = labels.get_key_value(LABEL_DOCKER_SERVICE) {
        return Some(Labels::from([(name.clone(), value.clone())]));
    }
    let selector = (workload.get::<Deployment>().map(|deployment| &deployment.spec.selector))
        .or_else(|| workload.get::<StatefulSet>().map(|set| &set.spec.selector))
        .or_else(|| workload.get::<DaemonSet>().map(|set| &set.spec.selector))?;
    // Services have no expressions.
    let is_plain = selector.match_expressions.as_ref().is_none_or(Vec::is_empty);
    Some(selector.match_labels.as_ref().filter(|_| is_plain).unwrap_or(labels).clone())
}
