//! `/containers`: the containers of `docker run`, which are stored on this node, and the containers
//! of all other pods on this node. A manager forwards requests about containers on other nodes to
//! these nodes.

mod archive;
mod attach;
mod commit;
mod create;
mod defaults;
mod detach;
mod inspect;
mod list;
mod logs;
mod mounts;
mod network_options;
mod options;
mod other_nodes;
mod ports;
mod prune;
mod refused;
mod request;
mod sizes;
mod stats;
mod status;
mod task_host;
mod top;
mod update;
mod users;
mod view;
mod wait;

use http::{Method, Response, StatusCode};
use pontoon_container::WindowSize;
use pontoon_docker_types::call::{DockerCall, Routed, complete};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_engine::containers::{
    ContainerConfig, FoundContainer, HostConfig, access_error, find, kill, remove, restart,
    running_key, set_paused, signal_number, start, stop, wait_for_records,
};
use pontoon_engine::events::record_event;
use pontoon_http::Body;
use serde_json::{Map, Value};

use crate::server::DockerServer;
pub(crate) use attach::{WantedStreams, copy_input, copy_output};
pub(crate) use commit::commit;
pub(crate) use detach::DetachKeys;
pub(crate) use mounts::check_volume_name;
pub(crate) use other_nodes::node_of;
pub(crate) use users::{ImageUser, image_users};

/// Checks a `HostConfig` alone, as far as that needs no image and no other container.
pub(crate) fn check_host_config(sent: &Value) -> DockerResult<()> {
    let host = HostConfig::parse(&mut request::with_defaults(sent))?;
    create::check_host(&host)?;
    options::check(&ContainerConfig::default(), &host)
}

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    if path.first() == Some(&"containers") {
        wait_for_records(&server.engine).await;
    }
    match (&call.method, path.as_slice()) {
        (&Method::GET, ["containers", "json"]) => Some(list::list(server, call).await),
        (&Method::POST, ["containers", "create"]) => Some(create::create(server, call).await),
        (&Method::POST, ["containers", "prune"]) => {
            let pruned = prune::prune(server, call.parameter("filters")).await;
            Some(pruned.and_then(|pruned| respond::json(&pruned)))
        }
        (&Method::DELETE, ["containers", ..]) if call.flag("link") => {
            let why = "removing a link is not supported; create the container again without it";
            Some(Err(DockerError::unsupported(why)))
        }
        (_, ["containers", id]) if call.method == Method::DELETE => {
            Some(of_container(server, call, id, "remove").await)
        }
        (&Method::GET, ["containers", _, "attach", "ws"]) => Some(Err(DockerError::unsupported(
            "attaching over a WebSocket is not supported; use POST /containers/{id}/attach",
        ))),
        (method, ["containers", id, action]) if is_action(method, action) => {
            Some(of_container(server, call, id, action).await)
        }
        _ => None,
    }
}

/// Whether requests about one container have this method and path.
fn is_action(method: &Method, action: &str) -> bool {
    let actions: &[&str] = match *method {
        Method::GET => &["archive", "changes", "export", "json", "logs", "stats", "top"],
        Method::HEAD | Method::PUT => &["archive"],
        Method::POST => &[
            "attach", "kill", "pause", "rename", "resize", "restart", "start", "stop", "unpause",
            "update", "wait",
        ],
        _ => &[],
    };
    actions.contains(&action)
}

async fn of_container(
    server: &DockerServer,
    call: &mut DockerCall,
    id: &str,
    action: &str,
) -> DockerResult<Response<Body>> {
    let found = match find(&server.engine, id).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => {
            if action == "logs"
                && let Some(log) = logs::LogFile::of_previous_run(server, id).await
            {
                return logs::logs(call, log);
            }
            // If the request was forwarded, the container is on this node or does not exist.
            let node = if call.is_forwarded { None } else { node_of(server, id).await };
            return match node {
                Some(node) => server.forward(&node, call).await,
                None if action == "kill" => Err(DockerError::not_found(format!(
                    "Cannot kill container: {id}: {}",
                    error.message
                ))),
                None => Err(error),
            };
        }
        found => found?,
    };
    if !outlasts_client(&call.method, action) {
        return Box::pin(act(server, call, &found, id, action)).await;
    }
    let (server, mut call) = (server.clone(), call.take());
    let (id, action) = (id.to_owned(), action.to_owned());
    complete(async move {
        let acted = act(&server, &mut call, &found, &id, &action).await;
        if acted.is_err() {
            call.discard_body().await;
        }
        acted
    })
    .await
}

/// Whether an action is completed although its client disconnects, as in Docker: a container that
/// is being restarted must not stay stopped.
fn outlasts_client(method: &Method, action: &str) -> bool {
    let is_change = !matches!(*method, Method::GET | Method::HEAD);
    is_change && !["attach", "resize", "wait"].contains(&action)
}

async fn act(
    server: &DockerServer,
    call: &mut DockerCall,
    found: &FoundContainer,
    id: &str,
    action: &str,
) -> DockerResult<Response<Body>> {
    // The futures of the actions are large. Box them, so that this future stays small.
    match action {
        "archive" => {
            let response = Box::pin(archive::archive(server, call, found, id)).await?;
            match call.method {
                Method::GET => record_event(&server.engine, found, "archive-path", &[]),
                Method::PUT => record_event(&server.engine, found, "extract-to-dir", &[]),
                _ => {}
            }
            Ok(response)
        }
        "attach" => Box::pin(attach::attach(server, call, found)).await,
        "changes" => archive::changes(found).await,
        "export" => {
            let response = Box::pin(archive::export(server, found)).await?;
            record_event(&server.engine, found, "export", &[]);
            Ok(response)
        }
        "json" => Box::pin(inspect::inspect(server, call, found)).await,
        "logs" => Box::pin(logs::of_container(server, call, found)).await,
        "stats" => stats::stats(server, call, found, found.name()).await,
        "wait" => wait::wait(server, found, call.parameter("condition")).await,
        "top" => {
            let agent = server.engine.access().await?;
            let processes = agent.processes(&running_key(found)?).map_err(access_error)?;
            let processes = top::processes(&processes, call.parameter("ps_args"))?;
            record_event(&server.engine, found, "top", &[]);
            respond::json(&processes)
        }
        "update" | "rename" => {
            let FoundContainer::Own(container) = found else { return Err(not_own(found)) };
            match action {
                "update" => Box::pin(update::update(server, call, container)).await,
                _ => update::rename(server, call, container).await,
            }
        }
        _ => Box::pin(change(server, call, found, id, action)).await,
    }
}

fn not_own(found: &FoundContainer) -> DockerError {
    DockerError::unsupported(format!(
        "the container {} belongs to a service or a pod; change that instead",
        found.name()
    ))
}

/// Starts, stops, signals or removes a container. The response has only a status.
async fn change(
    server: &DockerServer,
    call: &mut DockerCall,
    found: &FoundContainer,
    wanted: &str,
    action: &str,
) -> DockerResult<Response<Body>> {
    let has_changed = match action {
        "remove" => {
            remove(&server.engine, found, call.flag("force"), call.flag("v")).await.map(|()| true)
        }
        "start" => {
            refuse_body(call).await?;
            let FoundContainer::Own(container) = found else { return Err(not_own(found)) };
            start(&server.engine, container).await
        }
        "stop" | "restart" => {
            let grace = integer(call, "t")?.or(integer(call, "timeout")?);
            let signal = call.parameter("signal").map(signal_number).transpose()?;
            match action {
                "restart" => restart(&server.engine, found, grace, signal).await.map(|()| true),
                _ => stop(&server.engine, found, grace, signal).await,
            }
        }
        "kill" => {
            let signal = signal_number(call.parameter("signal").unwrap_or("KILL"))?;
            kill(&server.engine, found, signal).await.map_err(|error| {
                let message = format!("Cannot kill container: {wanted}: {}", error.message);
                DockerError { message, ..error }
            })?;
            Ok(true)
        }
        "pause" | "unpause" => {
            set_paused(&server.engine, found, action == "pause").await.map(|()| true)
        }
        "resize" => return resize(server, call, found).await,
        _ => Err(DockerError::not_found("page not found")),
    };
    let status = if has_changed? { StatusCode::NO_CONTENT } else { StatusCode::NOT_MODIFIED };
    Ok(respond::empty(status))
}

async fn resize(
    server: &DockerServer,
    call: &DockerCall,
    found: &FoundContainer,
) -> DockerResult<Response<Body>> {
    let (size, key) = (window_size(call)?, running_key(found)?);
    // Clients also resize containers without a terminal. dockerd ignores that.
    if logs::has_terminal(found) {
        let agent = server.engine.access().await?;
        agent.resize_terminal(&key, size).await.map_err(access_error)?;
    }
    let [height, width] = [size.rows, size.columns].map(|number| number.to_string());
    record_event(&server.engine, found, "resize", &[("height", &height), ("width", &width)]);
    Ok(respond::empty(StatusCode::OK))
}

/// The size of a terminal in the query.
pub(crate) fn window_size(call: &DockerCall) -> DockerResult<WindowSize> {
    let number = |name| -> DockerResult<u16> {
        let number = integer(call, name)?.unwrap_or(0);
        u16::try_from(number)
            .map_err(|_| DockerError::bad_request(format!("{name}={number} is out of range")))
    };
    Ok(WindowSize { rows: number("h")?, columns: number("w")? })
}

fn integer(call: &DockerCall, name: &str) -> DockerResult<Option<i64>> {
    let parse = |text: &str| {
        text.parse().map_err(|_| {
            DockerError::bad_request(format!("strconv.Atoi: parsing \"{text}\": invalid syntax"))
        })
    };
    call.parameter(name).map(parse).transpose()
}

/// Refuses a host configuration in the start request, which old clients sent there.
async fn refuse_body(call: &mut DockerCall) -> DockerResult<()> {
    let body: Value = call.json_or_default().await?;
    if body.is_null() || body.as_object().is_some_and(Map::is_empty) {
        return Ok(());
    }
    Err(DockerError::bad_request(
        "starting container with non-empty request body was deprecated since API v1.22 and removed in v1.24",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_action_has_its_method() {
        assert!(is_action(&Method::POST, "start") && !is_action(&Method::GET, "start"));
        assert!(is_action(&Method::HEAD, "archive") && !is_action(&Method::POST, "archive"));
        assert!(!is_action(&Method::POST, "exec"), "it is another part of the API");
    }
}
