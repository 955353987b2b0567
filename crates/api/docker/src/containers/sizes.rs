//! The disk space of containers.

use pontoon_agent::{ContainerDirectory, layer_size};
use pontoon_engine::containers::DockerContainer;

use super::view::ContainerView;
use crate::server::DockerServer;

/// The size of a container's writable layer.
pub(super) async fn of_layer(container: &DockerContainer) -> u64 {
    measure(container.directory.clone()).await
}

/// The size of the writable layer of a `docker run` container; 0 for others.
pub(super) async fn of_view(server: &DockerServer, view: &ContainerView) -> u64 {
    match ContainerDirectory::new(&server.engine.data_dir(), &view.id) {
        Some(directory) => measure(directory).await,
        None => 0,
    }
}

async fn measure(directory: ContainerDirectory) -> u64 {
    let measure = move || layer_size(&directory.layer());
    pontoon_blocking::spawn(measure).await.unwrap_or_default()
}
