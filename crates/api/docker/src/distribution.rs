//! `GET /distribution/IMAGE/json`: what the registry says about an image. With the digest, clients
//! make all tasks of a service run the same image. A loaded image has no digest there, and clients
//! send its name, which is the same image on all nodes.

use http::{Method, Response};
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::{registry_auth, respond};
use pontoon_http::Body;
use pontoon_image::{ImagePlatform, ImageReference, RegistryConfig};
use serde_json::{Value, json};

use crate::server::DockerServer;

/// How many pushes are remembered.
const PUSHES_MAX: usize = 64;

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    // Names of images have slashes.
    match (&call.method, call.segments.as_slice()) {
        (&Method::GET, [first, name @ .., last])
            if first == "distribution" && last == "json" && !name.is_empty() =>
        {
            Some(describe(server, call, &name.join("/")).await)
        }
        _ => None,
    }
}

async fn describe(
    server: &DockerServer,
    call: &DockerCall,
    name: &str,
) -> DockerResult<Response<Body>> {
    let reference: ImageReference =
        name.parse().map_err(|_| DockerError::bad_request("invalid reference format"))?;
    if server.host.is_loaded_image(&reference).await? && !was_pushed(server, &reference) {
        let why = format!("{reference} was loaded into the cluster, and is not in a registry");
        return Err(DockerError::not_found(why));
    }
    let mut keychain = registry_auth::keychain(&call.headers, &reference)?;
    let configured = server.host.registries();
    keychain.extend(configured.keychain.clone());
    let config = RegistryConfig { keychain, ..(*configured).clone() };
    let store = server.host.image_store();
    let image = store.describe_remote(&reference, &config).await?;
    let platforms: Vec<Value> = image.platforms.iter().map(platform).collect();
    respond::json(&json!({
        "Descriptor": {
            "mediaType": image.media_type,
            "digest": image.digest.to_string(),
            "size": image.size,
        },
        "Platforms": platforms,
    }))
}

/// Notes that the registry has this node's image of a name. buildx asks for its digest next.
pub(crate) fn note_push(server: &DockerServer, reference: &ImageReference) {
    let Some(image) = server.host.image_store().get_any_platform(reference) else { return };

    let mut pushes = server.last_pushes.lock();
    pushes.push_front((image.reference.clone(), image.digest));
    pushes.truncate(PUSHES_MAX);
}

fn was_pushed(server: &DockerServer, reference: &ImageReference) -> bool {
    let image = server.host.image_store().get_any_platform(reference);
    let pushes = server.last_pushes.lock();
    image.is_some_and(|image| pushes.contains(&(image.reference.clone(), image.digest)))
}

fn platform(platform: &ImagePlatform) -> Value {
    let ImagePlatform { architecture, os, variant } = platform;
    let mut view = json!({"architecture": architecture, "os": os});
    if let Some(variant) = variant.as_ref().filter(|variant| !variant.is_empty()) {
        view["variant"] = json!(variant);
    }
    view
}
