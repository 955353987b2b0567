//! Reads the defaults that an image has for its containers.

use pontoon_docker_types::error::DockerResult;
use pontoon_engine::containers::ContainerConfig;
use pontoon_go_compat::json as go_json;
use pontoon_image::Image;

use crate::images;
use crate::server::DockerServer;

/// The defaults in an image's configuration.
pub(super) async fn image_defaults(
    server: &DockerServer,
    image: &Image,
) -> DockerResult<ContainerConfig> {
    let last_image = &server.last_image;
    let last = last_image.lock().clone();
    if let Some((id, config)) = last
        && id == image.id
    {
        return Ok(config);
    }
    let document = images::document(server, image).await?;
    let config: ContainerConfig =
        go_json::decode(&mut document["config"].clone()).unwrap_or_default();
    let newest = Some((image.id, config.clone()));
    *last_image.lock() = newest;
    Ok(config)
}
