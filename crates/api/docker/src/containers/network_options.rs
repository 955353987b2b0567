//! Checks the network options of a new container.

use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_engine::containers::{
    CONTAINER_MODE, ContainerRequest, is_default, requested_endpoints,
};
use pontoon_engine::networks::EndpointBody;
use serde_json::json;

use crate::server::DockerServer;

/// Checks the network settings of a new container, as far as they do not depend on what exists when
/// it starts, and completes them as Docker does.
pub(super) fn check(server: &DockerServer, request: &mut ContainerRequest) -> DockerResult<()> {
    let (config, host, node) = (request.config(), request.host(), &server.engine.node_name());
    // A container that names its networks is in no other.
    let mut named = request.endpoints.keys();
    request.has_left |= is_default(&host.network_mode, node)
        && !request.endpoints.is_empty()
        && !named.any(|name| is_default(name, node));
    // The other container may get another name.
    for (option, mode) in [("NetworkMode", &host.network_mode), ("PidMode", &host.pid_mode)] {
        let other = mode.strip_prefix(CONTAINER_MODE);
        if let Some(other) = other.and_then(|other| server.engine.containers.get(other)) {
            request.host[option] = json!(format!("{CONTAINER_MODE}{}", other.id));
        }
    }
    if host.network_mode.starts_with(CONTAINER_MODE) {
        let conflicts = [
            (!config.hostname.is_empty(), "hostname and the network mode"),
            (!host.links.is_empty(), "container type network can't be used with links"),
            (!host.dns.is_empty(), "dns and the network mode"),
            (!host.extra_hosts.is_empty(), "custom host-to-IP mapping and the network mode"),
            (!config.mac_address.is_empty(), "mac-address and the network mode"),
            (
                host.publish_all_ports || !host.port_bindings.is_empty(),
                "port publishing and the container type network mode",
            ),
        ];
        if let Some((_, what)) = conflicts.into_iter().find(|(is_met, _)| *is_met) {
            return Err(DockerError::bad_request(format!("conflicting options: {what}")));
        }
    }
    // Older clients send the MAC address of the first endpoint here.
    let first = requested_endpoints(request, node).into_iter().next();
    if let Some((name, _)) = first.filter(|_| !config.mac_address.is_empty()) {
        let endpoint = request.endpoints.entry(name).or_default();
        if endpoint.is_null() || endpoint.is_object() {
            endpoint["MacAddress"] = json!(config.mac_address);
        }
    }
    for (name, endpoint) in &request.endpoints {
        if EndpointBody::parse(endpoint)?.address()?.is_some() && is_default(name, node) {
            let why = "user specified IP address is supported on user defined networks only";
            return Err(DockerError::bad_request(why));
        }
    }
    Ok(())
}
