//! `/networks`: the networks that containers and services can join, with the built-in ones.

mod bridge_request;
mod connect;
mod create;
mod members;
mod of_workers;
mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use http::{Method, Response, StatusCode};
use pontoon_backoff::Schedule;
use pontoon_cache::Key;
use pontoon_docker_swarm::ClusterAccess;
use pontoon_docker_types::call::{DockerCall, Routed, complete};
use pontoon_docker_types::error::{DockerError, DockerResult, ErrorReason};
use pontoon_docker_types::filters::Filters;
use pontoon_docker_types::respond;
use pontoon_engine::networks::{KnownNetwork, find, find_in, known, remove_bridge};
use pontoon_http::Body;
use pontoon_model::names::ANNOTATION_DOCKER_UPDATED;
use pontoon_model::networks::NetworkUsers;
use pontoon_model::resource::NETWORKS;
use pontoon_model::status::Status;
use pontoon_services::delete;
use serde_json::{Map, Value, json};

use crate::host::OwnNetworkRequest;
use crate::server::DockerServer;
use crate::system::record_prune;
pub(crate) use members::endpoint_id;
pub(crate) use of_workers::handle_network_request;

/// The pauses before a network that a container has just left is deleted again. The attempts end
/// when the pauses reach their maximum.
const MIRROR_BACKOFF: Schedule = Schedule::new(Duration::from_millis(20), Duration::from_secs(2));
const FILTERS: &[&str] = &["dangling", "driver", "id", "label", "name", "scope", "type"];
const PRUNE_FILTERS: &[&str] = &["label", "label!", "until"];

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.as_slice()) {
        (&Method::GET, ["networks"]) => Some(list(server, call).await),
        (&Method::POST, ["networks", "create"]) => Some(create::create(server, call).await),
        (&Method::POST, ["networks", "prune"]) => Some(prune(server, call).await),
        (&Method::GET, ["networks", id]) => Some(inspect(server, id, call).await),
        (&Method::DELETE, ["networks", id]) => Some(remove(server, id).await),
        (&Method::POST, ["networks", id, "connect"]) => {
            Some(connect::connect(server, id, call).await)
        }
        (&Method::POST, ["networks", id, "disconnect"]) => {
            Some(connect::disconnect(server, id, call).await)
        }
        _ => None,
    }
}

async fn list(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    check_values(&filters, "dangling", &["true", "1", "false", "0"])?;
    check_values(&filters, "type", &["builtin", "custom"])?;
    let is_filtered_by_use = filters.values("dangling").next().is_some();
    let used = if is_filtered_by_use { members::used(server).await } else { BTreeSet::new() };
    let (mut networks, _) = known(&server.engine).await;
    networks.retain(|network| matches(network, &filters, &used));
    let views = networks.iter().map(|network| view::describe(network, call.version));
    respond::json(&views.collect::<Vec<_>>())
}

fn check_values(filters: &Filters, name: &str, known: &[&str]) -> DockerResult<()> {
    match filters.values(name).find(|value| !known.contains(value)) {
        Some(value) => Err(DockerError::bad_request(format!("Invalid filter '{name}={value}'"))),
        None => Ok(()),
    }
}

/// Whether a network matches the filters. `used` is the result of [`members::used`].
fn matches(network: &KnownNetwork, filters: &Filters, used: &BTreeSet<(String, String)>) -> bool {
    let is_builtin = network.builtin.is_some();
    let is_dangling = !is_builtin && !is_used(network, used);
    filters.patterns("id", &network.id)
        && filters.patterns("name", &network.name)
        && filters.any("driver", |driver| driver == network.driver())
        && filters.any("scope", |scope| scope == network.scope())
        && filters.any("type", |kind| (kind == "builtin") == is_builtin)
        && filters.any("dangling", |value| ["true", "1"].contains(&value) == is_dangling)
        && filters.labels("label", &view::labels(network))
}

fn is_used(network: &KnownNetwork, used: &BTreeSet<(String, String)>) -> bool {
    let name = network.bridge.as_ref().map_or(&network.meta.name, |bridge| &bridge.id);
    used.contains(&(network.meta.namespace.clone().unwrap_or_default(), name.clone()))
}

async fn inspect(
    server: &DockerServer,
    wanted: &str,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let network = find_in(&server.engine, wanted, call.parameter("scope")).await?;
    let mut view = view::describe(&network, call.version);
    let is_overlay = !network.is_local && network.builtin.is_none();
    let members = if network.is_local || is_overlay {
        members::local_members(server, &network).await
    } else {
        Map::new()
    };
    if !members.is_empty() {
        view["Containers"] = Value::Object(members);
    }
    if is_overlay && let Ok(access) = server.host.cluster().await {
        let cache = access.view.read();
        if view["Containers"].is_object() {
            view["Peers"] = json!(members::peers(&cache, &network));
        }
        if call.flag("verbose") {
            view["Services"] = Value::Object(members::services(&cache, &network));
        }
    }
    respond::json(&view)
}

async fn remove(server: &DockerServer, wanted: &str) -> DockerResult<Response<Body>> {
    let network = find(&server.engine, wanted).await?;
    if network.builtin.is_some() {
        let why = format!("{} is a pre-defined network and cannot be removed", network.name);
        return Err(DockerError::new(StatusCode::FORBIDDEN, why));
    }
    delete_network(server, &network).await?;
    Ok(respond::empty(StatusCode::NO_CONTENT))
}

async fn delete_network(server: &DockerServer, network: &KnownNetwork) -> DockerResult<()> {
    if let Some(bridge) = network.bridge.clone() {
        let server = server.clone();
        complete(async move { remove_bridge(&server.engine, &bridge).await }).await?;
    } else {
        server.require_quorum()?;
        let mut backoff = MIRROR_BACKOFF.start();
        // The mirror of a container follows its end a moment later.
        while let Err(error) = delete_in_cluster(server, network).await {
            let may_end =
                error.reason == Some(ErrorReason::NetworkHasContainer) && !backoff.is_at_max();
            if !may_end || members::has_container(server, network).await {
                return Err(error);
            }
            tokio::time::sleep(backoff.next_exact_delay()).await;
        }
    }
    if network.is_local {
        let attributes = [("name", network.name.as_str()), ("type", network.driver())];
        connect::record(server, "destroy", &network.id, &attributes);
    }
    Ok(())
}

async fn delete_in_cluster(server: &DockerServer, network: &KnownNetwork) -> DockerResult<()> {
    match server.host.cluster().await {
        Ok(access) => delete_object(&access, network).await,
        // A worker can delete its own networks.
        Err(_) if network.is_local => {
            let (name, uid) = (network.meta.name.clone(), network.meta.uid.clone());
            server.host.request_networks(OwnNetworkRequest::Delete { name, uid }).await.map(drop)
        }
        Err(error) => Err(error),
    }
}

async fn delete_object(access: &ClusterAccess, network: &KnownNetwork) -> DockerResult<()> {
    let meta = &network.meta;
    let key = Key::new(NETWORKS, meta.namespace.as_deref(), &meta.name);
    let entry = access.view.read().entry(&key).cloned();
    let Some(entry) = entry else { return Ok(()) };
    delete(access, &entry).await.map_err(|status| deletion_error(access, network, status))
}

fn deletion_error(access: &ClusterAccess, network: &KnownNetwork, status: Status) -> DockerError {
    let Some(users) = NetworkUsers::of(&status) else { return status.into() };
    let (users, has_container) = members::shown_users(&access.view.read(), &users);

    let KnownNetwork { id, name, .. } = network;
    let error = if network.is_local {
        let why = format!(
            "error while removing network: network {name} id {id} has active endpoints: {users}"
        );
        DockerError::new(StatusCode::FORBIDDEN, why)
    } else {
        DockerError::bad_request(format!(
            "rpc error: code = FailedPrecondition desc = network {id} is in use by {users}"
        ))
    };
    if has_container { error.because(ErrorReason::NetworkHasContainer) } else { error }
}

/// Deletes the networks that nothing uses, apart from those that `kubectl` has created.
async fn prune(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), PRUNE_FILTERS)?;
    let is_manager = server.host.swarm_membership().is_manager;
    let used = members::used(server).await;
    let mut deleted = Vec::new();
    for network in known(&server.engine).await.0 {
        let KnownNetwork { meta, builtin, .. } = &network;
        let is_wanted = builtin.is_none()
            && (network.is_local || is_manager)
            && (network.bridge.is_some()
                || meta.annotations.contains_key(ANNOTATION_DOCKER_UPDATED))
            && !is_used(&network, &used)
            && filters.prune(&view::labels(&network), meta.creation_timestamp)?;
        if !is_wanted {
            continue;
        }
        match delete_network(server, &network).await {
            Ok(()) => deleted.push(network.name),
            // It has come into use meanwhile.
            Err(error) => tracing::info!(network = network.name, %error, "cannot prune a network"),
        }
    }
    record_prune(server, "network", 0);
    let deleted = if deleted.is_empty() { Value::Null } else { json!(deleted) };
    respond::json(&json!({"NetworksDeleted": deleted}))
}
