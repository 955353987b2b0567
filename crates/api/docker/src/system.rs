//! Requests about the engine itself: `/_ping`, `/version`, `/info`, `/events`, `/system/df` and
//! `/auth`.

mod auth;
pub(crate) mod cgroups;
mod disk_usage;
mod events;
mod info;

use http::header::{CACHE_CONTROL, CONTENT_TYPE, PRAGMA};
use http::{HeaderName, HeaderValue, Method, Response};
use pontoon_agent::Facts;
use pontoon_docker_swarm::{SwarmMembership, SwarmState};
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::engine::{
    API_VERSION, API_VERSION_MIN, PONTOON_VERSION, engine_version, image_architecture,
};
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::respond;
use pontoon_http::Body;
use serde_json::json;

use crate::server::DockerServer;
pub(crate) use events::{moment, record_prune};

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.as_slice()) {
        (&Method::GET | &Method::HEAD, ["_ping"]) => Some(Ok(ping(server))),
        (&Method::GET, ["version"]) => Some(version()),
        (&Method::GET, ["info"]) => Some(info::info(server).await),
        (&Method::GET, ["events"]) => Some(events::stream(server, call)),
        (&Method::GET, ["system", "df"]) => Some(disk_usage::disk_usage(server, call).await),
        (&Method::POST, ["auth"]) => Some(auth::check(server, call).await),
        _ => None,
    }
}

/// Responds without waiting for the node: clients time out after two seconds.
fn ping(server: &DockerServer) -> Response<Body> {
    let mut response = Response::new(pontoon_http::full("OK"));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store, must-revalidate"));
    headers.insert(PRAGMA, HeaderValue::from_static("no-cache"));
    // Docker 20.10 then uses `POST /build` as it always did. Later clients use buildx if they have it.
    headers.insert("builder-version", HeaderValue::from_static("1"));
    // Clients hide the commands that this node would refuse.
    let swarm = HeaderName::from_static("swarm");
    headers.insert(swarm, HeaderValue::from_static(swarm_header(&server.host.swarm_membership())));
    response
}

fn swarm_header(membership: &SwarmMembership) -> &'static str {
    match (membership.state, membership.is_manager) {
        (SwarmState::Inactive, _) => "inactive",
        (SwarmState::Pending, _) => "pending",
        (SwarmState::Error, _) => "error",
        (SwarmState::Active, true) => "active/manager",
        (SwarmState::Active, false) => "active/worker",
    }
}

fn version() -> DockerResult<Response<Body>> {
    let kernel = Facts::kernel_release();
    let architecture = image_architecture();
    let version = engine_version(PONTOON_VERSION);
    let details = json!({
        "ApiVersion": API_VERSION,
        "Arch": architecture,
        "BuildTime": "",
        "Experimental": "false",
        "GitCommit": "",
        "GoVersion": "",
        "KernelVersion": kernel,
        "MinAPIVersion": API_VERSION_MIN,
        "Os": "linux",
    });
    respond::json(&json!({
        "Platform": {"Name": "Pontoon"},
        // Some programs take an engine without a component of this name for Podman.
        "Components": [
            {"Name": "Engine", "Version": version, "Details": details},
            {"Name": "Pontoon", "Version": PONTOON_VERSION, "Details": {}},
        ],
        "Version": version,
        "ApiVersion": API_VERSION,
        "MinAPIVersion": API_VERSION_MIN,
        "GitCommit": "",
        "GoVersion": "",
        "Os": "linux",
        "Arch": architecture,
        "KernelVersion": kernel,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_tells_which_commands_work() {
        let header = |state, is_manager| {
            swarm_header(&SwarmMembership { state, is_manager, ..SwarmMembership::default() })
        };
        assert_eq!(header(SwarmState::Inactive, false), "inactive");
        assert_eq!(header(SwarmState::Active, true), "active/manager");
        assert_eq!(header(SwarmState::Active, false), "active/worker");
        assert_eq!(header(SwarmState::Pending, true), "pending");
    }
}
