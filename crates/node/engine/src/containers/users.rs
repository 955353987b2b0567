//! Finds the containers that use a volume, which must then not be removed.

use std::sync::Arc;

use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::spec::TaskMount;

use super::table::DockerContainer;
use crate::engine::Engine;
use crate::host::MemberState;

/// The label of a volume that has a random name.
pub const ANONYMOUS: &str = pontoon_model::names::LABEL_ANONYMOUS_VOLUME;

/// Checks that it is known which pods run, before something is removed that none of them uses.
///
/// # Errors
/// 503 while the node's agent starts: pods may run nevertheless.
pub async fn check_pods_known(engine: &Engine) -> DockerResult<()> {
    if engine.cluster.membership().state == MemberState::Unsettled {
        engine.agent().await?;
    }
    Ok(())
}

/// A container of `docker run` with its volumes.
pub struct ContainerVolumes {
    pub id: String,
    /// The uid of its present pod; empty without one.
    pub pod: String,
    pub volumes: Vec<String>,
}

/// The named volumes of all containers of `docker run`.
pub fn container_volumes(engine: &Engine) -> Vec<ContainerVolumes> {
    let volumes = |container: Arc<DockerContainer>| ContainerVolumes {
        id: container.id.clone(),
        pod: container
            .read(|record| record.run.pod.as_ref().map(|pod| pod.uid.clone()).unwrap_or_default()),
        volumes: volumes_of(&container),
    };
    engine.containers.all().into_iter().map(volumes).collect()
}

/// The named volumes that a container uses.
pub(crate) fn volumes_of(container: &DockerContainer) -> Vec<String> {
    container.read(|record| volumes_in(&record.mounts))
}

/// The named volumes in these mounts.
pub(super) fn volumes_in(mounts: &[TaskMount]) -> Vec<String> {
    let volumes = mounts.iter().filter(|mount| mount.r#type == "volume");
    volumes.map(|mount| mount.source.clone()).collect()
}
