//! Creates, removes and restores the bridge networks of this node, with their devices.

use std::fs;
use std::io;
use std::sync::Arc;

use http::StatusCode;
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::Agent;
use pontoon_agent_network::{Bridge, LocalNetworking};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::networks::already_exists;
use pontoon_docker_types::networks::builtin;
use pontoon_files::spare;

use super::addresses::{check_subnet, free_subnet};
use super::bridge_table::{BridgeNetwork, BridgeTable, DEFAULT_ID};
use crate::engine::Engine;

/// The most bridge networks of a node.
const NETWORKS_MAX: usize = 256;

/// Creates a network and its device. Without a `subnet` it gets a free one, for which `describe`
/// returns the network.
pub async fn create_bridge(
    engine: &Engine,
    subnet: Option<Ipv4Net>,
    describe: impl FnOnce(Ipv4Net) -> DockerResult<BridgeNetwork> + Send,
) -> DockerResult<Arc<BridgeNetwork>> {
    let _guard = engine.bridges.changing.lock().await;
    if engine.bridges.all().len() >= NETWORKS_MAX {
        let why = format!("a node can have {NETWORKS_MAX} bridge networks at most");
        return Err(DockerError::bad_request(why));
    }
    let used = engine.bridges.with_subnets(engine.host.used_subnets().await?);
    let is_default = false;
    let network = describe(subnet.map_or_else(|| free_subnet(&used, is_default), Ok)?)?;
    if engine.bridges.get(&network.name).is_some() {
        return Err(already_exists(&network.name));
    }
    check_subnet(network.subnet(), &used)?;
    let overlaps = |other: &&Arc<BridgeNetwork>| {
        let both = other.bridge.ipv6.zip(network.bridge.ipv6);
        both.is_some_and(|(one, other)| one.contains(&other) || other.contains(&one))
    };
    if let Some(other) = engine.bridges.all().iter().find(overlaps) {
        let why = format!("the IPv6 subnet overlaps with that of the network {}", other.name);
        return Err(DockerError::new(StatusCode::FORBIDDEN, why));
    }
    add(engine, network).await
}

/// The network of containers that name none. It is created for the first of them.
pub async fn default_network(engine: &Engine) -> DockerResult<Arc<BridgeNetwork>> {
    if let Some(network) = engine.bridges.get(DEFAULT_ID) {
        return Ok(network);
    }
    let _guard = engine.bridges.changing.lock().await;
    if let Some(network) = engine.bridges.get(DEFAULT_ID) {
        return Ok(network);
    }
    let used = engine.bridges.with_subnets(engine.host.used_subnets().await?);
    let is_default = true;
    let subnet = free_subnet(&used, is_default)?;
    add(engine, BridgeNetwork::new(DEFAULT_ID.to_owned(), builtin::BRIDGE.name, subnet)).await
}

/// Creates the device, and then stores the network. If the daemon dies in between, the next one
/// deletes the device. The caller holds the lock `changing`.
async fn add(engine: &Engine, network: BridgeNetwork) -> DockerResult<Arc<BridgeNetwork>> {
    let (table, network) = (&engine.bridges, Arc::new(network));
    let device = &network.bridge.device;
    if let Some(other) = table.all().iter().find(|other| other.bridge.device == *device) {
        let why = format!("the network {} has the bridge {device} already", other.name);
        return Err(DockerError::new(StatusCode::FORBIDDEN, why));
    }
    let cannot_write = |error| DockerError::internal(format!("cannot write the network: {error}"));
    fs::create_dir_all(&table.directory).map_err(cannot_write)?;
    let (path, bytes) = (table.path(&network.id), serde_json::to_vec(&*network));
    let create = async {
        let bridges = devices(table).into_iter().chain([network.bridge.clone()]).collect();
        if let Some(why) = engine.host.set_bridges(bridges).await?.get(device) {
            return Err(DockerError::bad_request(format!(
                "cannot create the bridge {device}: {why}"
            )));
        }
        let written = pontoon_blocking::spawn(move || spare::write(&path, &bytes?)).await;
        written.map_err(DockerError::internal)?.map_err(cannot_write)
    };
    if let Err(error) = create.await {
        // If this fails too, the agent tries again.
        drop(engine.host.set_bridges(devices(table)).await);
        return Err(error);
    }
    table.lock().insert(network.id.clone(), network.clone());
    Ok(network)
}

/// Removes a network that no running container is in, and its device.
pub async fn remove_bridge(engine: &Engine, network: &Arc<BridgeNetwork>) -> DockerResult<()> {
    let table = &engine.bridges;
    // Before the lock, which an agent that starts needs.
    let agent = engine.agent().await;
    let _guard = table.changing.lock().await;
    {
        let _starting = engine.containers.lock_starts();
        let agent = match agent {
            Err(error) if engine.containers.is_any_active() => return Err(error),
            agent => agent.ok(),
        };
        let members = agent.iter().flat_map(|agent| members(engine, agent, &network.id));
        let members: Vec<String> = members.map(|name| format!("container {name}")).collect();
        if !members.is_empty() {
            let BridgeNetwork { name, id, .. } = &**network;
            let why = format!(
                "error while removing network: network {name} id {id} has active endpoints: {}",
                members.join(", ")
            );
            return Err(DockerError::new(StatusCode::FORBIDDEN, why));
        }
        match spare::remove(&table.path(&network.id)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(DockerError::internal(format!("cannot remove the network: {error}")));
            }
            _ => drop(table.lock().remove(&network.id)),
        }
    }
    engine.host.set_bridges(devices(table)).await.map(drop)
}

/// Gives the networks to an agent that has just started.
pub(crate) async fn restore(engine: &Engine, agent: &Agent) {
    let table = &engine.bridges;
    // A node that never had a network leaves the kernel alone.
    if !table.directory.exists() && agent.local_runs().pods().is_empty() {
        return;
    }
    let _guard = table.changing.lock().await;
    // A network whose file cannot be read stays for its running members.
    let networking =
        agent.local_runs().pods().into_iter().filter_map(|pod| LocalNetworking::of(&pod));
    for endpoint in networking.flat_map(|networking| networking.bridges) {
        let network =
            BridgeNetwork::new(endpoint.network, &endpoint.network_name, endpoint.bridge.address);
        let network = BridgeNetwork { bridge: endpoint.bridge, ..network };
        if table.path(&network.id).exists() {
            table.lock().entry(network.id.clone()).or_insert_with(|| Arc::new(network));
        }
    }
    // Another program, such as a Docker engine or a VPN, may have taken the subnet of the default
    // network while the machine started. The next container chooses another one then.
    if let (Some(default), Ok(used)) = (table.get(DEFAULT_ID), agent.bridges().used_subnets().await)
        && let Err(error) = check_subnet(default.subnet(), &used)
        && members(engine, agent, DEFAULT_ID).is_empty()
        && spare::remove(&table.path(DEFAULT_ID)).is_ok()
    {
        tracing::warn!(%error, "the default bridge network gets another subnet");
        table.lock().remove(DEFAULT_ID);
    }
    if let Err(error) = agent.bridges().set(devices(table)).await {
        tracing::warn!(%error, "cannot restore the bridge networks; trying again");
    }
}

fn devices(table: &BridgeTable) -> Vec<Bridge> {
    table.lock().values().map(|network| network.bridge.clone()).collect()
}

/// The names of the running containers in the network with this ID.
fn members(engine: &Engine, agent: &Agent, id: &str) -> Vec<String> {
    let is_member = |pod: &Pod| {
        let networking = LocalNetworking::of(pod).unwrap_or_default();
        networking.bridges.iter().any(|endpoint| endpoint.network == id)
    };
    let containers = engine.containers.live(agent);
    let members = containers.iter().filter(|(_, pod)| is_member(pod));
    members.map(|(name, _)| name.clone()).collect()
}
