//! Requests that are not supported, such as builds and plugins. Each error says what to use
//! instead. Requests to list or prune such objects succeed with an empty result.

use http::Method;
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::error::DockerError;
use pontoon_docker_types::respond;
use serde_json::json;

use crate::server::DockerServer;
use crate::system::record_prune;

const BUILD: &str = "this node does not build images itself: install the plugin buildx, which runs a builder in a \
     container, and use `docker buildx build --load`; or build elsewhere, and push or load the image";
const PLUGINS: &str =
    "Docker's plugins are not supported; overlay networks and local volumes need none";
const CHECKPOINTS: &str =
    "checkpoints are not supported; `docker pause` suspends a container and keeps its memory";
const COMMIT: &str = "`docker commit` is not supported; copy files out with `docker cp`, or build an image elsewhere";

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    let path = call.path();
    let refused = |reason: &str| Some(Err(DockerError::unsupported(reason)));
    match (&call.method, path.as_slice()) {
        // `docker system prune` sends this request, too.
        (&Method::POST, ["build", "prune"]) => {
            record_prune(server, "builder", 0);
            Some(respond::json(&json!({"CachesDeleted": [], "SpaceReclaimed": 0})))
        }
        (_, ["build" | "session" | "grpc", ..]) => refused(BUILD),
        (&Method::GET, ["plugins"]) => Some(respond::json(&json!([]))),
        // `docker inspect` looks for a plugin if nothing else has the name.
        (&Method::GET, ["plugins", name @ .., "json"]) if !name.is_empty() => {
            let name = name.join("/");
            Some(Err(DockerError::not_found(format!("plugin {name:?} not found"))))
        }
        (_, ["plugins", ..]) => refused(PLUGINS),
        (_, ["containers", _, "checkpoints", ..]) => refused(CHECKPOINTS),
        (&Method::POST, ["commit"]) => refused(COMMIT),
        _ => None,
    }
}
