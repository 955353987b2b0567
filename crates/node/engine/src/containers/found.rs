//! A container that a client has named.

use std::sync::Arc;

use pontoon_agent::ContainerKey;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::local::LocalContainer;

use super::record::{DockerRun, RunPhase};
use super::table::DockerContainer;

/// The name of the container in the pods of `docker run`.
const OWN_CONTAINER: &str = "main";

/// A container of this node.
#[derive(Clone)]
pub enum FoundContainer {
    /// A container of `docker run`.
    Own(Arc<DockerContainer>),
    /// A container of any other pod.
    Other(Box<LocalContainer>),
}

impl FoundContainer {
    pub fn id(&self) -> &str {
        match self {
            Self::Own(container) => &container.id,
            Self::Other(container) => &container.id,
        }
    }

    pub fn name(&self) -> String {
        match self {
            Self::Own(container) => container.read(|record| record.name.clone()),
            Self::Other(container) => container.name.clone(),
        }
    }
}

/// The agent's key for the container of a run; `None` without a pod.
pub fn key_of_run(run: &DockerRun) -> Option<ContainerKey> {
    let pod = run.pod.as_ref().filter(|pod| !pod.uid.is_empty())?;
    Some(key_in_pod(&pod.uid))
}

/// The agent's key for the container of the local pod with this uid.
pub(super) fn key_in_pod(uid: &str) -> ContainerKey {
    ContainerKey { pod: uid.to_owned(), container: OWN_CONTAINER.to_owned() }
}

/// The agent's key for a running container.
///
/// # Errors
/// 409 if it is not running.
pub fn running_key(found: &FoundContainer) -> DockerResult<ContainerKey> {
    let key = match found {
        FoundContainer::Own(container) => container.read(|record| {
            let is_running = record.run.phase == RunPhase::Running;
            key_of_run(&record.run).filter(|_| is_running)
        }),
        FoundContainer::Other(container) => {
            let state = container.status().and_then(|status| status.state.as_ref());
            state.is_some_and(|state| state.running.is_some()).then(|| ContainerKey {
                pod: container.pod.metadata.uid.clone().unwrap_or_default(),
                container: container.container.clone(),
            })
        }
    };
    key.ok_or_else(|| DockerError::conflict(format!("Container {} is not running", found.id())))
}
