//! `POST /networks/create`. An overlay network connects all nodes. A network with the driver
//! `bridge` connects only containers of this node.

use std::sync::Arc;

use http::{Response, StatusCode};
use pontoon_docker_swarm::SwarmState;
use pontoon_docker_types::call::{DockerCall, complete};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::check_name;
use pontoon_docker_types::networks::{
    NewNetworkBody, already_exists, builtin, check_supported, is_overlay, object,
};
use pontoon_docker_types::{id, respond};
use pontoon_engine::networks::{create_bridge, known};
use pontoon_http::Body;
use pontoon_model::names::NAMESPACE_DEFAULT;
use serde_json::json;

use super::bridge_request;
use super::connect::record;
use crate::server::DockerServer;

/// The longest name of a network with the driver `bridge`, which can have any characters.
const NAME_MAX: usize = 255;

pub(super) async fn create(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let body: Arc<NewNetworkBody> = Arc::new(call.json().await?);
    let is_overlay = is_overlay(&body)?;
    check_supported(&body)?;
    check_network_name(&body.name, is_overlay)?;
    let id = if is_overlay {
        create_overlay(server, &body).await?
    } else {
        check_free(server, &body.name).await?;
        let (server, body) = (server.clone(), Arc::clone(&body));
        complete(async move {
            let subnet = bridge_request::chosen_subnet(&body)?;
            let describe = |subnet| bridge_request::describe(&body, id::random(), subnet);
            Ok(create_bridge(&server.engine, subnet, describe).await?.id.clone())
        })
        .await?
    };
    if !is_overlay {
        record(server, "create", &id, &[("name", &body.name), ("type", "bridge")]);
    }
    respond::json_with(StatusCode::CREATED, &json!({"Id": id, "Warning": ""}))
}

async fn check_free(server: &DockerServer, name: &str) -> DockerResult<()> {
    let is_taken = known(&server.engine).await.0.iter().any(|network| network.name == name);
    if is_taken || builtin::is_reserved(name) { Err(already_exists(name)) } else { Ok(()) }
}

/// Creates a `Network` of the cluster. Returns its ID.
async fn create_overlay(server: &DockerServer, body: &NewNetworkBody) -> DockerResult<String> {
    server.require_quorum()?;
    let membership = server.host.swarm_membership();
    let is_worker = membership.state == SwarmState::Active && !membership.is_manager;
    let cluster = server.host.cluster().await;
    let access = cluster.map_err(|error| if is_worker { not_on_workers() } else { error })?;
    if body.ingress {
        return Err(DockerError::conflict(format!(
            "rpc error: code = AlreadyExists desc = ingress network ({}) is already present",
            builtin::INGRESS.swarm_id()
        )));
    }
    check_free(server, &body.name).await?;
    let network = object(body)?;
    let created =
        pontoon_services::networks::create(&access, NAMESPACE_DEFAULT, network, &body.name).await?;
    Ok(id::from_uid(&created.meta.uid).unwrap_or_default())
}

fn check_network_name(name: &str, is_overlay: bool) -> DockerResult<()> {
    if is_overlay {
        return check_name(name);
    }
    if name.trim().is_empty() || name.len() > NAME_MAX {
        return Err(DockerError::bad_request(format!("invalid name: {name}")));
    }
    Ok(())
}

fn not_on_workers() -> DockerError {
    let message = "Cannot create a multi-host network from a worker node. Please create the network from a manager node.";
    DockerError::new(StatusCode::FORBIDDEN, message)
}
