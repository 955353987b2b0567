//! Requests that are not supported, such as checkpoints and plugins. Each error says what to use
//! instead. Requests to list such objects succeed with an empty result.

use http::Method;
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::error::DockerError;
use pontoon_docker_types::respond;
use serde_json::json;

use crate::server::DockerServer;

const PLUGINS: &str =
    "Docker's plugins are not supported; overlay networks and local volumes need none";
const CHECKPOINTS: &str =
    "checkpoints are not supported; `docker pause` suspends a container and keeps its memory";

pub(crate) async fn route(_: &DockerServer, call: &mut DockerCall) -> Routed {
    let path = call.path();
    let refused = |reason: &str| Some(Err(DockerError::unsupported(reason)));
    match (&call.method, path.as_slice()) {
        (&Method::GET, ["plugins"]) => Some(respond::json(&json!([]))),
        // `docker inspect` looks for a plugin if nothing else has the name.
        (&Method::GET, ["plugins", name @ .., "json"]) if !name.is_empty() => {
            let name = name.join("/");
            Some(Err(DockerError::not_found(format!("plugin {name:?} not found"))))
        }
        (_, ["plugins", ..]) => refused(PLUGINS),
        (_, ["containers", _, "checkpoints", ..]) => refused(CHECKPOINTS),
        _ => None,
    }
}
