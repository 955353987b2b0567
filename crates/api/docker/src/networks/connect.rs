//! `POST /networks/{id}/connect` and `…/disconnect`. A container of `docker run` can be connected
//! while it runs: the pod's annotation lists its networks.

use http::{Response, StatusCode};
use pontoon_docker_types::call::{DockerCall, complete};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::events::DockerEvent;
use pontoon_docker_types::respond;
use pontoon_engine::containers::{find_for_network, join, leave};
use pontoon_engine::networks::{KnownNetwork, find};
use pontoon_http::Body;
use serde::Deserialize;
use serde_json::Value;

use crate::server::DockerServer;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ConnectBody {
    container: String,
    endpoint_config: Value,
    force: bool,
}

pub(super) async fn connect(
    server: &DockerServer,
    wanted: &str,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let body: ConnectBody = call.json().await?;
    let container = find_for_network(&server.engine, &body.container).await?;
    let network = find(&server.engine, wanted).await?;
    check_network(&network)?;
    let (id, known) = (container.id.clone(), network.clone());
    // Otherwise its next start has the event.
    let is_active = container.read(|record| record.run.is_active());
    let (own, endpoint) = (server.clone(), body.endpoint_config);
    complete(async move { join(&own.engine, &container, &known, endpoint).await }).await?;
    if is_active {
        record_member(server, "connect", &network, &id);
    }
    Ok(respond::empty(StatusCode::OK))
}

pub(super) async fn disconnect(
    server: &DockerServer,
    wanted: &str,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let body: ConnectBody = call.json().await?;
    let container = match find_for_network(&server.engine, &body.container).await {
        Err(error) if body.force && error.status == StatusCode::NOT_FOUND => {
            return Err(DockerError::not_found(format!("endpoint {} not found", body.container)));
        }
        found => found?,
    };
    let network = match find(&server.engine, wanted).await {
        Ok(network) => check_network(&network).map(|()| Some(network))?,
        // It may be gone, or its managers.
        Err(_) if body.force => None,
        Err(error) => return Err(error),
    };
    let (id, known, own) = (container.id.clone(), network.clone(), server.clone());
    let wanted = wanted.to_owned();
    complete(async move { leave(&own.engine, &container, &wanted, known.as_ref()).await }).await?;
    if let Some(network) = network {
        record_member(server, "disconnect", &network, &id);
    }
    Ok(respond::empty(StatusCode::OK))
}

fn check_network(network: &KnownNetwork) -> DockerResult<()> {
    if network.builtin.is_none() || network.bridge.is_some() {
        return Ok(());
    }
    let why = format!(
        "a container cannot join or leave the network {} later; choose it with `docker run --network`",
        network.name
    );
    Err(DockerError::new(StatusCode::FORBIDDEN, why))
}

/// Records an event of a network of this node.
pub(super) fn record(
    server: &DockerServer,
    action: &'static str,
    id: &str,
    attributes: &[(&str, &str)],
) {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let attributes = attributes.iter().map(owned).collect();
    server.engine.events.record(DockerEvent::local("network", action, id, attributes));
}

fn record_member(
    server: &DockerServer,
    action: &'static str,
    network: &KnownNetwork,
    container: &str,
) {
    let attributes =
        [("container", container), ("name", &*network.name), ("type", network.driver())];
    record(server, action, &network.id, &attributes);
}
