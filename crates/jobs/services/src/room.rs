//! Refuses a service for whose tasks a network has no addresses. They would be missing without a
//! word to Docker's clients, since a task that has no pod is not listed.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Cache, Key};
use pontoon_docker_types::error::{DockerResult, invalid};
use pontoon_docker_types::names::shown_name;
use pontoon_docker_types::spec::ServiceObjects;
use pontoon_model::names::{ANNOTATION_NETWORKS, NAMESPACE_DEFAULT};
use pontoon_model::networks::{OverlayNetwork, parse_requests};
use pontoon_model::resource::NETWORKS;

/// The addresses of a subnet that no member gets: the first, the last and the gateway.
const RESERVED: u64 = 3;

/// Checks that the replicated services of each network of a service still fit into it. A change
/// that needs no more addresses than before always passes.
pub(crate) fn check_room(objects: &ServiceObjects, cache: &Cache) -> DockerResult<()> {
    let (meta, spec) = (&objects.workload["metadata"], &objects.workload["spec"]);
    let Some(replicas) = spec["replicas"].as_u64() else { return Ok(()) };
    let namespace = meta["namespace"].as_str().unwrap_or(NAMESPACE_DEFAULT);
    // The tasks of the others and their virtual IPs, and the present tasks of this service.
    let (mut others, mut present) = (BTreeMap::<String, u64>::new(), BTreeMap::new());
    let deployments = cache.list::<Deployment>(Some(namespace));
    for deployment in deployments.filter(|one| one.metadata.deletion_timestamp.is_none()) {
        let spec = &deployment.spec;
        let tasks = u64::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
        let annotations = spec.template.metadata.as_ref().and_then(|own| own.annotations.as_ref());
        let text = annotations.and_then(|all| all.get(ANNOTATION_NETWORKS));
        let name = deployment.metadata.name.as_deref().unwrap_or_default();
        let service = cache.get::<Service>(Some(namespace), name).and_then(|own| own.spec.as_ref());
        let has_address = service.is_some_and(|own| own.cluster_ip.as_deref() != Some("None"));
        for network in networks(text.map(String::as_str)) {
            if meta["name"] == name {
                present.insert(network, tasks);
            } else {
                *others.entry(network).or_default() += tasks + u64::from(has_address);
            }
        }
    }
    let has_address =
        objects.service.as_ref().is_some_and(|own| own["spec"]["clusterIP"] != "None");
    let text = spec["template"]["metadata"]["annotations"][ANNOTATION_NETWORKS].as_str();
    for name in networks(text) {
        let Some(entry) = cache.entry(&Key::new(NETWORKS, Some(namespace), &name)) else {
            continue;
        };
        let network = entry.object.typed::<OverlayNetwork>().ok();
        let Some(subnet) = network.and_then(|network| network.spec.range()) else { continue };
        let has = (1_u64 << (32 - subnet.prefix_len())).saturating_sub(RESERVED);
        let needs = others.get(&name).unwrap_or(&0) + replicas + u64::from(has_address);
        if needs > has && present.get(&name).is_none_or(|before| replicas > *before) {
            // With room for as many again.
            let prefix = 32_u32.saturating_sub((2 * needs).next_power_of_two().ilog2()).max(9);
            return Err(invalid(format!(
                "the network {} has {has} addresses, and its services and their tasks need \
                 {needs}; recreate it with a larger subnet: to pick any free subnet, use \
                 `--subnet 0.0.0.0/{prefix}`, or in a stack `ipam: {{config: [{{subnet: \
                 0.0.0.0/{prefix}}}]}}`",
                shown_name(entry.meta())
            )));
        }
    }
    Ok(())
}

/// The networks of the own namespace in an annotation.
fn networks(annotation: Option<&str>) -> impl Iterator<Item = String> {
    let requests = annotation.and_then(|text| parse_requests(text).ok()).unwrap_or_default();
    requests.into_iter().filter(|request| request.namespace.is_none()).map(|request| request.name)
}
