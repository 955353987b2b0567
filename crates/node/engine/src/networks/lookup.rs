//! Finds the networks that clients of this node can name: those of the cluster, the node's own, and
//! the built-in ones.

use std::time::Duration;

use http::StatusCode;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::lookup::{self, LookupCandidate};
use pontoon_docker_types::networks::builtin;

use super::bridge_table::DEFAULT_ID;
use super::bridges::default_network;
use super::known::KnownNetwork;
use crate::engine::Engine;

/// How long the managers may take to list their networks. Without them, those of the node work.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(3);

/// All networks that clients of this node can name. If those of the cluster are missing, the error
/// says why.
pub async fn known(engine: &Engine) -> (Vec<KnownNetwork>, Option<DockerError>) {
    let node = engine.host.node_name();
    let silent = |_| DockerError::unavailable("no manager answers");
    let listed = tokio::time::timeout(MANAGER_TIMEOUT, engine.cluster.networks(&node)).await;
    let (mut networks, error) = match listed.map_err(silent).flatten() {
        Ok(networks) => (networks, None),
        Err(error) => (Vec::new(), Some(error)),
    };
    networks.retain(|network| network.builtin != Some(builtin::BRIDGE));
    let bridges = engine.bridges.all().into_iter();
    networks.extend(bridges.map(|bridge| KnownNetwork::of_bridge(bridge, &node)));
    for builtin in builtin::LOCAL {
        if !networks.iter().any(|network| network.builtin == Some(builtin)) {
            networks.push(KnownNetwork::built_in(builtin, Some(&node)));
        }
    }
    (networks, error)
}

/// Finds a network by its id, its name or a prefix of its id.
///
/// # Errors
/// 404 if the node has no such network, 400 if several match, and 503 if only a manager could tell.
pub async fn find(engine: &Engine, wanted: &str) -> DockerResult<KnownNetwork> {
    let any_scope = None;
    look_up(engine, wanted, any_scope).await.map_err(|(error, cause)| match cause {
        Some(cause) => DockerError::unavailable(format!("network {wanted}: {}", cause.message)),
        None => error,
    })
}

/// Finds a network of the scope `local` or `swarm`. For services, `bridge` and `host` are networks
/// of the cluster.
pub async fn find_in(
    engine: &Engine,
    wanted: &str,
    scope: Option<&str>,
) -> DockerResult<KnownNetwork> {
    // Compose creates a network of the node after a 404, also while no manager answers.
    look_up(engine, wanted, scope).await.map_err(|(error, _)| error)
}

/// If the network is not found, the second error says why those of the cluster are unknown.
async fn look_up(
    engine: &Engine,
    wanted: &str,
    scope: Option<&str>,
) -> Result<KnownNetwork, (DockerError, Option<DockerError>)> {
    let (node, may_be_local) = (engine.host.node_name(), scope.is_none_or(|one| one == "local"));
    let is_default = builtin::BRIDGE.is_local(wanted, &node);
    let own = match is_default {
        _ if !may_be_local => None,
        // Clients ask for its gateway before they start a container.
        true => default_network(engine).await.ok(),
        false => engine.bridges.get(wanted).filter(|bridge| bridge.id != DEFAULT_ID),
    };
    if let Some(bridge) = own {
        return Ok(KnownNetwork::of_bridge(bridge, &node));
    }
    let (mut networks, cause) = known(engine).await;
    let of_services = [builtin::BRIDGE, builtin::HOST];
    let of_services = of_services.map(|network| KnownNetwork::built_in(network, None));
    let is_wanted = |network: &KnownNetwork| scope == Some("swarm") || network.id == wanted;
    networks.extend(of_services.into_iter().filter(is_wanted));
    networks.retain(|network| scope.is_none_or(|scope| scope == network.scope()));
    let candidate = |network: KnownNetwork| LookupCandidate {
        id: network.id.clone(),
        name: network.name.clone(),
        object: network,
    };
    lookup::find("network", wanted, networks.into_iter().map(candidate)).map_err(|error| {
        let cause = cause.filter(|_| error.status == StatusCode::NOT_FOUND);
        (error, cause)
    })
}
