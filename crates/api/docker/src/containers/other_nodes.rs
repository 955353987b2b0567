//! Finds the node of a container that is not on this one.

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_docker_types::id::node_id;
use pontoon_docker_types::local::{self, is_docker_container};
use pontoon_docker_types::lookup::{self, LookupCandidate};

use crate::server::DockerServer;

/// The number of digits of an ID that `docker ps` shows.
const SHORT_ID: usize = 12;

/// The other node that has the container, by a manager's objects. `wanted` is an id as `docker ps`
/// shows it, or the name of a task. Nothing else may match: `docker rm --force db` must not remove
/// a container of another node that has the same name, or this ID prefix.
pub(crate) async fn node_of(server: &DockerServer, wanted: &str) -> Option<String> {
    let is_id = wanted.len() >= SHORT_ID && wanted.bytes().all(|byte| byte.is_ascii_hexdigit());
    // The names of tasks and of Kubernetes' containers have one of these.
    if !is_id && !wanted.contains(['.', '_']) {
        return None;
    }
    let access = server.cluster_now().await?;
    let own_name = server.engine.node_name();
    let cache = access.view.read();
    let candidates = cache.list::<Pod>(None).flat_map(|pod| {
        let name = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
        let name = name.filter(|name| *name != own_name).unwrap_or_default();
        let node =
            cache.get::<Node>(None, &name).and_then(|node| node_id(node)).unwrap_or_default();
        let containers = if name.is_empty() { Vec::new() } else { local::containers(pod, &node) };
        containers.into_iter().map(move |container| LookupCandidate {
            id: if is_id { container.id } else { String::new() },
            // Names of `docker run` are unique only on their node.
            name: if is_docker_container(&container.pod) { String::new() } else { container.name },
            object: name.clone(),
        })
    });
    lookup::find("container", wanted, candidates).ok()
}
