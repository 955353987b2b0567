//! Asks a node to bring back the Docker containers of a lost node.

use http::Method;
use pontoon_cluster::dialer::Reader;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_data_wire::backup::containers::{ContainersAnswer, ContainersRequest, PATH};
use pontoon_http::full;
use pontoon_volumes::{AccessIssuer, VolumeCoordinator};

/// Sends the request. The connection's pings notice the node's death.
pub(super) async fn request(
    volumes: &VolumeCoordinator,
    node: &str,
    request: &ContainersRequest,
) -> Result<ContainersAnswer, RpcError> {
    let access = AccessIssuer::new(volumes)
        .lend_snapshot(node, &request.repository, &request.snapshot)
        .await?;
    let request = ContainersRequest { repository: access.repository.clone(), ..request.clone() };

    let body = full(serde_json::to_vec(&request).expect("plain data becomes JSON"));
    let response = volumes.dialer.send(node, Method::POST, PATH, body, Reader::MayStall).await?;
    match response.status().is_success() {
        true => read_json(response.into_body()).await,
        false => Err(read_json(response.into_body()).await?),
    }
}
