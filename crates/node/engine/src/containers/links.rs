//! `docker run --link` in the default network, where containers have no names: lines in
//! `/etc/hosts` and variables. In other networks a link is only an alias.

use std::net::Ipv4Addr;

use pontoon_agent::Agent;
use pontoon_agent_network::LocalNetworking;
use pontoon_docker_types::error::{DockerError, DockerResult};

use super::find::find;
use super::found::FoundContainer;
use super::request::{ContainerConfig, HostConfig};
use crate::engine::Engine;
use crate::networks::DEFAULT_ID;

/// What a container gets from its links.
#[derive(Default)]
pub(super) struct Linked {
    /// Lines of `/etc/hosts`.
    pub hosts: Vec<String>,
    pub env: Vec<String>,
}

/// Splits `CONTAINER:ALIAS`, `CONTAINER`, or `/CONTAINER:/OWNER/ALIAS`.
pub(super) fn parse(link: &str) -> (&str, &str) {
    let (container, alias) = link.split_once(':').unwrap_or((link, link));
    (container.trim_start_matches('/'), alias.rsplit('/').next().unwrap_or(alias))
}

/// The links of the container with this name to running ones.
pub(super) async fn resolve(
    engine: &Engine,
    agent: &Agent,
    name: &str,
    host: &HostConfig,
) -> DockerResult<Linked> {
    let mut linked = Linked::default();
    for (wanted, alias) in host.links.iter().map(|link| parse(link)) {
        let found = find(engine, wanted).await.map_err(|error| {
            DockerError::bad_request(format!(
                "could not get container for {wanted}: {}",
                error.message
            ))
        })?;
        let FoundContainer::Own(other) = found else {
            let why = format!("cannot link to {wanted}: it belongs to a service; join its network");
            return Err(DockerError::bad_request(why));
        };
        let (other, path) = (other.record(), format!("/{name}/{alias}"));
        let refused =
            |why: &str| DockerError::conflict(format!("{why}: /{} AS {path}", other.name));
        let running = engine.containers.live(agent).into_iter().find(|(one, _)| *one == other.name);
        let (_, pod) = running.ok_or_else(|| refused("Cannot link to a non running container"))?;
        let bridges = LocalNetworking::of(&pod).unwrap_or_default().bridges;
        let endpoint = bridges.iter().find(|endpoint| endpoint.network == DEFAULT_ID);
        let address = endpoint
            .ok_or_else(|| {
                refused("Cannot link to a container that is not in the default network, or has not restarted since an upgrade")
            })?
            .address;
        let config = other.request.config();
        let own_name = if alias == other.name { "" } else { &other.name };
        linked
            .hosts
            .push(format!("{address} {alias} {} {own_name}", config.hostname).trim().to_owned());
        linked.env.extend(variables(&path, address, &config));
    }
    Ok(linked)
}

/// The variables about a container with this address. `path` is `/OWNER/ALIAS`.
fn variables(path: &str, address: Ipv4Addr, config: &ContainerConfig) -> Vec<String> {
    let alias = path.rsplit('/').next().unwrap_or_default().to_uppercase().replace('-', "_");
    let ports = config.exposed_ports.keys().filter_map(|port| {
        let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        Some((protocol != "tcp", protocol, number.parse::<u16>().ok()?))
    });
    let mut ports: Vec<_> = ports.collect();
    ports.sort_unstable();
    let mut all = Vec::new();
    for (index, (_, protocol, number)) in ports.into_iter().enumerate() {
        let url = format!("{protocol}://{address}:{number}");
        if index == 0 {
            all.push(format!("{alias}_PORT={url}"));
        }
        let prefix = format!("{alias}_PORT_{number}_{}", protocol.to_uppercase());
        all.extend([
            format!("{prefix}={url}"),
            format!("{prefix}_ADDR={address}"),
            format!("{prefix}_PORT={number}"),
            format!("{prefix}_PROTO={protocol}"),
        ]);
    }
    all.push(format!("{alias}_NAME={path}"));
    let own = config.env.iter().filter_map(|variable| variable.split_once('='));
    let own = own.filter(|(name, _)| !["HOME", "PATH"].contains(name));
    all.extend(own.map(|(name, value)| format!("{alias}_ENV_{name}={value}")));
    all
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn a_link_tells_of_ports_and_variables() {
        assert_eq!(
            ["db", "db:sql", "/db:/web/sql"].map(parse),
            [("db", "db"), ("db", "sql"), ("db", "sql")]
        );
        let config = ContainerConfig {
            exposed_ports: ["53/udp", "5432/tcp"].map(|port| (port.to_owned(), Value::Null)).into(),
            env: vec!["PATH=/bin".to_owned(), "USER=a=b".to_owned()],
            ..ContainerConfig::default()
        };
        let all = variables("/web/my-db", Ipv4Addr::new(172, 17, 0, 2), &config);
        for expected in [
            "MY_DB_PORT=tcp://172.17.0.2:5432",
            "MY_DB_PORT_53_UDP_ADDR=172.17.0.2",
            "MY_DB_NAME=/web/my-db",
            "MY_DB_ENV_USER=a=b",
        ] {
            assert!(all.iter().any(|one| one == expected), "{expected}: {all:?}");
        }
        assert_eq!(all.len(), 11, "no PATH");
    }
}
