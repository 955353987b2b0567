//! `GET /system/df`: the disk space of images, containers, volumes and the build cache.

use http::Response;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_http::Body;
use serde_json::{Value, json};

use crate::build::cache;
use crate::server::DockerServer;

/// The values of the parameter `type`.
const TYPES: [&str; 4] = ["build-cache", "container", "image", "volume"];

/// Combines the lists of images, containers and volumes. Lists that were not requested are null.
pub(super) async fn disk_usage(
    server: &DockerServer,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let wanted: Vec<&str> = call.query.all("type").map(String::as_str).collect();
    if let Some(unknown) = wanted.iter().find(|kind| !TYPES.contains(kind)) {
        return Err(DockerError::bad_request(format!("unknown object type: {unknown}")));
    }
    let is_wanted = |kind: &str| wanted.is_empty() || wanted.contains(&kind);
    let (mut images, mut containers, mut volumes) = (Value::Null, Value::Null, Value::Null);
    if is_wanted("image") {
        images = server.get_json("/images/json?shared-size=1").await?;
    }
    if is_wanted("container") {
        containers = server.get_json("/containers/json?all=1&size=1").await?;
    }
    if is_wanted("volume") {
        // `usage` is an internal parameter: clients get the sizes of volumes only here.
        volumes = server.get_json("/volumes?usage=1").await?;
    }
    let build_cache =
        if is_wanted("build-cache") { cache::usage(server).await? } else { json!([]) };

    respond::json(&json!({
        "LayersSize": layers_size(&images),
        "Images": images,
        "Containers": containers,
        "Volumes": volumes["Volumes"].take(),
        "BuildCache": build_cache,
    }))
}

/// The size of all layers. Shared layers count once. The total is at least the size of the largest
/// image.
fn layers_size(images: &Value) -> i64 {
    let all = images.as_array().map(Vec::as_slice).unwrap_or_default();
    let size = |image: &Value, field: &str| image[field].as_i64().unwrap_or(0).max(0);
    let unique: i64 = all.iter().map(|image| size(image, "Size") - size(image, "SharedSize")).sum();
    unique + all.iter().map(|image| size(image, "SharedSize")).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_layers_count_once() {
        let images = json!([
            {"Size": 100, "SharedSize": 60},
            {"Size": 70, "SharedSize": 60},
            {"Size": 5, "SharedSize": -1},
        ]);
        assert_eq!(layers_size(&images), 40 + 10 + 5 + 60);
        assert_eq!(layers_size(&json!([])), 0);
    }
}
