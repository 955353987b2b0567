//! `docker swarm` and `docker node`: changes of the node's membership, join tokens and roles.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::StatusCode;
use jiff::Timestamp;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::records::TokenRequest;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::RequestedRanges;
use pontoon_docker_swarm::{
    ClusterAccess, JoinTokens, SwarmHost, SwarmInit, SwarmJoin, SwarmMembership,
};
use pontoon_docker_types::error::{DockerError, HostFuture};
use pontoon_engine::{EngineHost, OwnPodRequest};
use pontoon_join::host;
use pontoon_join::trial::NetworkCheck;
use pontoon_rbac::{Identity, MASTERS};

use super::error::docker_error;
use super::host::DockerNode;
use crate::admin;

/// The default of `--listen-addr`, which clients send.
const DEFAULT_LISTEN: &str = "0.0.0.0:2377";

/// How long a request waits until a manager that has just started knows all objects.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

impl SwarmHost for DockerNode {
    fn cluster(&self) -> HostFuture<'_, ClusterAccess> {
        Box::pin(async move {
            let refusal = || self.membership().not_a_manager();
            let member = self.member().await.map_err(|_| refusal())?;
            let manager = member.manager().map_err(|_| refusal())?;
            let synced = manager.view.wait_until_synced();
            tokio::time::timeout(SYNC_TIMEOUT, synced).await.map_err(|_| refusal())?;
            let view = manager.view.clone();
            let user = Identity::new("pontoon:docker", [MASTERS.to_owned()]);
            Ok(ClusterAccess { objects: manager.objects.as_user(user.into()), view })
        })
    }

    fn swarm_membership(&self) -> SwarmMembership {
        self.membership()
    }

    fn init_swarm(&self, init: SwarmInit) -> HostFuture<'_, ()> {
        Box::pin(async move {
            let manager_port = self.listen_port(init.listen.as_deref())?;
            let overlay = u32::from(self.lifecycle.config.cluster_ports().vxlan);
            if let Some(port) = init.data_path_port.filter(|port| *port != overlay) {
                return Err(DockerError::bad_request(format!(
                    "--data-path-port {port}: this daemon uses {overlay}; start it with --vxlan-port {port}"
                )));
            }
            let advertise = self.advertised(init.advertise.as_deref(), manager_port).await?;
            let ranges = RequestedRanges::default();
            let lifecycle = self.lifecycle.clone();
            let change = async move { lifecycle.init(advertise, manager_port, ranges).await };
            self.lifecycle.run_to_completion(change).await.map(drop).map_err(docker_error)
        })
    }

    fn join_swarm(&self, join: SwarmJoin) -> HostFuture<'_, ()> {
        Box::pin(async move {
            let manager_port = self.listen_port(join.listen.as_deref())?;
            let advertise = self.advertised(join.advertise.as_deref(), manager_port).await?;
            let lifecycle = self.lifecycle.clone();
            let change = async move {
                let mut result = Err(RpcError::bad_request("name a manager"));
                let check = NetworkCheck::unless(false);
                for manager in &join.managers {
                    result = lifecycle
                        .join(Some(join.token.as_str()), manager, advertise, manager_port, check)
                        .await
                        .map(drop);
                    // The next manager would repeat a refusal, but may be up while this one is not.
                    let is_unavailable = result.as_ref().is_err_and(|error| {
                        error.status == StatusCode::SERVICE_UNAVAILABLE.as_u16()
                    });
                    if !is_unavailable {
                        break;
                    }
                }
                result
            };
            self.lifecycle.run_to_completion(change).await.map_err(docker_error)
        })
    }

    fn leave_swarm(&self, force: bool) -> HostFuture<'_, ()> {
        Box::pin(async move {
            let lifecycle = self.lifecycle.clone();
            // Docker always kills the containers at once.
            let grace = if force { Duration::ZERO } else { lifecycle.config.shutdown_grace_period };
            let change = async move { lifecycle.leave(force, grace).await.map(drop) };
            self.lifecycle.run_to_completion(change).await.map_err(docker_error)
        })
    }

    fn set_availability<'a>(&'a self, availability: &'a str) -> HostFuture<'a, ()> {
        Box::pin(async move {
            // New nodes are active.
            if availability == "active" {
                return Ok(());
            }
            let request = OwnPodRequest::LimitAvailability(availability.to_owned());
            self.ask_manager(request).await.map(drop)
        })
    }

    fn join_tokens(&self) -> HostFuture<'_, JoinTokens> {
        Box::pin(async move {
            let worker = self.token(NodeRole::Worker, TokenRequest::Reuse).await?;
            let manager = self.token(NodeRole::Manager, TokenRequest::Reuse).await?;
            Ok(JoinTokens { worker, manager })
        })
    }

    fn rotate_token(&self, is_manager: bool) -> HostFuture<'_, ()> {
        Box::pin(async move {
            self.token(role(is_manager), TokenRequest::Rotate { ttl: None }).await.map(drop)
        })
    }

    fn change_role<'a>(&'a self, node: &'a str, is_manager: bool) -> HostFuture<'a, ()> {
        Box::pin(async move {
            let member = admin::member(&self.lifecycle).await.map_err(docker_error)?;
            let changed = pontoon_admin::set_role(&member, node, role(is_manager)).await;
            changed.map(drop).map_err(docker_error)
        })
    }

    fn remove_node<'a>(&'a self, node: &'a str, force: bool) -> HostFuture<'a, ()> {
        Box::pin(async move {
            let member = admin::member(&self.lifecycle).await.map_err(docker_error)?;
            pontoon_admin::remove_node(&member, "docker", node, force)
                .await
                .map(drop)
                .map_err(docker_error)
        })
    }
}

fn role(is_manager: bool) -> NodeRole {
    if is_manager { NodeRole::Manager } else { NodeRole::Worker }
}

impl DockerNode {
    async fn token(&self, role: NodeRole, request: TokenRequest) -> Result<String, DockerError> {
        let records = self.lifecycle.records().await.map_err(docker_error)?;
        let now = Timestamp::now().as_second();
        let (token, _) = records.token(role, request, now).await.map_err(docker_error)?;
        Ok(token.to_swarm_token())
    }

    /// The port of `--listen-addr`, unless it is the daemon's. Only the daemon chooses an address.
    fn listen_port(&self, listen: Option<&str>) -> Result<Option<u16>, DockerError> {
        let Some(listen) = listen.filter(|listen| *listen != DEFAULT_LISTEN) else {
            return Ok(None);
        };
        let (host, port) = split_port(listen);
        let chosen = port.filter(|port| ![0, self.lifecycle.config.ports.manager].contains(port));
        self.check_port("--listen-addr", port, chosen)?;
        match host.parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => Ok(chosen),
            Ok(address) if address == self.lifecycle.config.listen_ip() => Ok(chosen),
            Ok(address) => Err(DockerError::unsupported(format!(
                "--listen-addr: the daemon chooses its address when it starts; run `pontoon install --listen-addr {address}` first"
            ))),
            Err(_) => Err(DockerError::bad_request(
                "listen address must be an IP address or network interface (with optional port number)",
            )),
        }
    }

    /// Checks that the port in an option is the manager port. That is `chosen` if `--listen-addr`
    /// names one, and otherwise the daemon's.
    fn check_port(
        &self,
        option: &str,
        port: Option<u16>,
        chosen: Option<u16>,
    ) -> Result<(), DockerError> {
        let own = self.lifecycle.config.with_manager_port(chosen).ports.manager;
        match port.filter(|port| *port != own) {
            None => Ok(()),
            Some(port) => Err(DockerError::bad_request(format!(
                "{option}: this daemon uses port {own}, not {port}; start it with --manager-port {port}"
            ))),
        }
    }

    /// The address of `--advertise-addr`, which may also name a network device.
    async fn advertised(
        &self,
        text: Option<&str>,
        manager_port: Option<u16>,
    ) -> Result<Option<IpAddr>, DockerError> {
        let Some(text) = text else { return Ok(None) };
        let (host, port) = split_port(text);
        self.check_port("--advertise-addr", port, manager_port)?;
        if let Ok(address) = host.parse::<IpAddr>()
            && !address.is_unspecified()
        {
            return Ok(Some(address));
        }
        let all = host::local_addresses().await.map_err(docker_error)?;
        let found = all.iter().find(|address| address.link == host);
        let invalid = || {
            DockerError::bad_request(
                "advertise address must be a non-zero IP address or network interface (with optional port number)",
            )
        };
        let found = found.ok_or_else(invalid)?;
        Ok(Some(IpAddr::V4(found.address.addr())))
    }
}

/// Splits `HOST:PORT`; the port is optional.
fn split_port(text: &str) -> (String, Option<u16>) {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return (address.ip().to_string(), Some(address.port()));
    }
    match text.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') => match port.parse() {
            Ok(port) => (host.to_owned(), Some(port)),
            Err(_) => (text.to_owned(), None),
        },
        _ => (text.to_owned(), None),
    }
}

#[cfg(test)]
mod tests {
    use super::split_port;

    #[test]
    fn ports_are_optional() {
        for (text, host, port) in [
            ("0.0.0.0:2377", "0.0.0.0", Some(2377)),
            ("192.0.2.1", "192.0.2.1", None),
            ("eth0:2377", "eth0", Some(2377)),
            ("eth0", "eth0", None),
            ("[2001:db8::1]:2377", "2001:db8::1", Some(2377)),
            ("2001:db8::1", "2001:db8::1", None),
        ] {
            assert_eq!(split_port(text), (host.to_owned(), port));
        }
    }
}
