//! How messages name a pod for Docker's clients: as its container or task.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::Cache;
use pontoon_model::names::LABEL_DOCKER_SERVICE;

use crate::id::node_id;
use crate::local::{LocalContainer, containers};

/// The first container of a pod, which represents the pod. `node_id` is the Swarm id of its node.
pub fn main_container(pod: &Arc<Pod>, node_id: &str) -> Option<LocalContainer> {
    let name = &pod.spec.as_ref()?.containers.first()?.name;
    containers(pod, node_id).into_iter().find(|container| container.container == *name)
}

/// Names a pod: `container web`, or `task web.1.ID` for that of a service.
pub fn describe_pod(cache: &Cache, pod: &Arc<Pod>) -> String {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    let node = node.and_then(|name| cache.get::<Node>(None, name));
    let node_id = node.and_then(|node| node_id(node)).unwrap_or_default();
    let container = main_container(pod, &node_id).map(|container| container.name);
    format!("{} {}", if is_task(pod) { "task" } else { "container" }, container.unwrap_or_default())
}

/// Whether the pod belongs to a service.
pub fn is_task(pod: &Pod) -> bool {
    pod.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL_DOCKER_SERVICE))
}
