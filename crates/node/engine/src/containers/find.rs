//! Finds the container that a client names: one of `docker run`, or one of any other pod.

use std::sync::Arc;

use pontoon_docker_types::compose_names;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::local::{self, LocalContainer, is_docker_container};
use pontoon_docker_types::lookup::{self, LookupCandidate};

use super::found::FoundContainer;
use crate::engine::Engine;

/// Finds a container by its full ID, its name, or a prefix of its ID.
///
/// # Errors
/// 404 if this node does not have it, and 400 if several match.
pub async fn find(engine: &Engine, wanted: &str) -> DockerResult<FoundContainer> {
    let wanted = wanted.strip_prefix('/').unwrap_or(wanted);
    // The usual case does not need the pods.
    if let Some(container) = engine.containers.get(wanted) {
        return Ok(FoundContainer::Own(container));
    }
    let own = engine.containers.all().into_iter().map(|container| LookupCandidate {
        id: container.id.clone(),
        name: container.read(|record| record.name.clone()),
        object: FoundContainer::Own(container),
    });
    let mut others = others(engine).await;
    let is_taken =
        engine.containers.all().iter().any(|own| own.read(|record| record.name == wanted));
    if !is_taken && let Some(index) = compose_names::position(&others, wanted)? {
        return Ok(FoundContainer::Other(Box::new(others.swap_remove(index))));
    }

    let others = others.into_iter().map(|container| LookupCandidate {
        id: container.id.clone(),
        name: container.name.clone(),
        object: FoundContainer::Other(Box::new(container)),
    });
    lookup::find("container", wanted, own.chain(others)).map_err(|error| match error.status {
        http::StatusCode::NOT_FOUND => no_such_container(wanted),
        _ => error,
    })
}

pub fn no_such_container(wanted: &str) -> DockerError {
    DockerError::not_found(format!("No such container: {wanted}"))
}

/// The containers on this node that `docker run` has not created.
pub async fn others(engine: &Engine) -> Vec<LocalContainer> {
    let Ok(agent) = engine.host.agent().await else { return Vec::new() };
    let node = engine.cluster.membership().node_id;
    let pods = agent.pods().into_iter().filter(|pod| !is_docker_container(pod)).map(Arc::new);
    pods.flat_map(|pod| local::containers(&pod, &node)).collect()
}
