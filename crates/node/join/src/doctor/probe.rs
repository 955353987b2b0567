//! A manager's part in `pontoon doctor`: it tries the ports of a server that has a join token, and
//! names the nodes which that server must reach.
//!
//! The manager sends only to the address of the request's own connection. The [`crate::trial`]
//! tries the port of pods in both directions.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use jiff::Timestamp;
use pontoon_cluster::address;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{ClusterPorts, Ports};
use pontoon_store::Read;
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};

pub const PATH: &str = "/v1/probe";
/// The content of a small datagram, and the beginning of a large one.
pub(super) const MARK: &[u8] = b"pontoon doctor";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often each datagram is sent, since one may be lost.
const COPIES: usize = 3;
/// Enough for jumbo frames.
const DATAGRAM_MAX: usize = 9216;

#[derive(Serialize, Deserialize)]
pub struct ProbeRequest {
    pub token: JoinToken,
    /// The ports on which the server listens for the manager; `None` only asks for the response.
    pub ports: Option<Ports>,
    /// The size of the largest datagram that the server's device takes.
    pub datagram_bytes: usize,
}

#[derive(Serialize, Deserialize)]
pub struct ProbeResponse {
    /// The server's address, as the manager sees it.
    pub seen_as: IpAddr,
    /// The role that the token gives.
    pub role: NodeRole,
    /// The manager's clock, in milliseconds since 1970.
    pub time_ms: i64,
    pub cluster_ports: ClusterPorts,
    /// The TCP ports of the server that the manager could not reach.
    pub closed: Vec<u16>,
    pub nodes: Vec<ProbedNode>,
    /// Whether a worker can join from behind NAT.
    #[serde(default)]
    pub is_encrypted: bool,
}

#[derive(Serialize, Deserialize)]
pub struct ProbedNode {
    pub name: String,
    pub address: IpAddr,
    /// The TCP ports on which it listens.
    pub ports: Vec<u16>,
}

/// Handles a request that came from the address `from`.
///
/// # Errors
/// When the token is not valid.
pub async fn handle(
    records: &ClusterRecords,
    request: ProbeRequest,
    from: Option<IpAddr>,
    is_encrypted: bool,
) -> Result<ProbeResponse, RpcError> {
    let cluster = records.cluster().await?;
    let role = cluster.role_of(&request.token, Timestamp::now().as_second());
    let (seen_as, role) = from.zip(role).ok_or_else(|| {
        RpcError::bad_request("this token is not valid; print one with `pontoon join-token worker`")
    })?;
    let mut closed = Vec::new();
    if let Some(ports) = request.ports {
        let mut large = MARK.to_vec();
        large.resize(request.datagram_bytes.clamp(MARK.len(), DATAGRAM_MAX), 0);
        let vxlan = cluster.ports.vxlan;
        for (port, content) in [(ports.gossip, MARK), (vxlan, MARK), (vxlan, &large)] {
            send(SocketAddr::new(seen_as, port), content)
                .await
                .map_err(|e| RpcError::internal(&e))?;
        }
        let tried = try_ports(seen_as, &tcp_ports(role, ports, cluster.ports)).await;
        closed
            .extend(tried.into_iter().filter(|(_, result)| result.is_err()).map(|(port, _)| port));
    }
    let nodes =
        records.nodes(Read::Local).await?.into_iter().filter(|node| !node.is_behind_nat()).map(
            |node| {
                let ports = tcp_ports(node.role, node.ports, cluster.ports);
                ProbedNode { address: node.addresses().public, name: node.name, ports }
            },
        );
    let time_ms = Timestamp::now().as_millisecond();
    Ok(ProbeResponse {
        seen_as,
        role,
        time_ms,
        cluster_ports: cluster.ports,
        closed,
        nodes: nodes.collect(),
        is_encrypted,
    })
}

/// The TCP ports on which a node listens.
pub(super) fn tcp_ports(role: NodeRole, own: Ports, of_cluster: ClusterPorts) -> Vec<u16> {
    let mut ports = vec![own.gossip, own.node_api];
    if role == NodeRole::Manager {
        ports.extend([own.manager, of_cluster.kube]);
    }
    ports
}

async fn send(target: SocketAddr, content: &[u8]) -> std::io::Result<()> {
    let socket = UdpSocket::bind((address::unspecified(target.ip()), 0)).await?;
    // Never in fragments: VXLAN does not get that far.
    sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
    for _ in 0..COPIES {
        // The receiver reports what is missing, also if this host's firewall refuses it.
        drop(socket.send_to(content, target).await);
    }
    Ok(())
}

/// Connects to each port. Returns the round-trip time, or the error.
pub(super) async fn try_ports(host: IpAddr, ports: &[u16]) -> Vec<(u16, Result<Duration, String>)> {
    let connect = |port: u16| async move {
        let start = Instant::now();
        let result = match timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await {
            Ok(Ok(_)) => Ok(start.elapsed()),
            Ok(Err(error)) => Err(error.kind().to_string()),
            Err(_) => Err("no answer".to_owned()),
        };
        (port, result)
    };
    futures::future::join_all(ports.iter().copied().map(connect)).await
}
