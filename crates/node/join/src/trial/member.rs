//! A node's part in a trial: it listens for the server's datagrams, and sends its own.
//!
//! It sends only to an address that the server has shown to have: the source of its connection to
//! the manager, or of its datagrams.

use std::net::SocketAddr;
use std::time::Duration;

use pontoon_agent_network::firewall_finding;
use pontoon_cluster::rpc::RpcError;
use pontoon_network::{Firewall, Opener, PortTap, PortTraffic, TransportProtocol};

use super::addresses::{OWN_PREFIX, host_addresses};
use super::messages::{Exchange, FirewallFindings, Observation};
use crate::host;

/// The path in the node API, for managers.
pub const PATH: &str = "/join-trial";
/// The pause between two datagrams.
pub(super) const TICK: Duration = Duration::from_millis(20);
/// How long a node listens. Ticks are counted, so a node that stalls listens for longer.
const TICKS: usize = 40;
/// For how many ticks a datagram may arrive after the node's response.
pub(super) const LATE_TICKS: u32 = 25;
/// How long a manager waits for that response.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// How many datagrams answer one that has arrived.
const COPIES: usize = 4;
/// The first of the dynamic ports.
const DYNAMIC_PORTS: u16 = 0xc000;

/// Returns as soon as a datagram of the server has arrived.
///
/// # Errors
/// When this node cannot listen.
pub async fn exchange(request: Exchange) -> Result<Observation, RpcError> {
    let Exchange { mark, node, server, seen_as, is_symmetric } = request;
    let tap = PortTap::open(node).map_err(|error| RpcError::internal(&error))?;
    let send = |target| tap.send(source_port(node, is_symmetric, mark), target, !mark);

    let (mut target, mut source) = ((server.ip() == seen_as).then_some(server), None);
    for _ in 0..TICKS {
        target.into_iter().for_each(send);
        tokio::time::sleep(TICK).await;
        source = tap.receive().into_iter().find(|(found, _)| *found == mark).map(|(_, from)| from);
        if source.is_some() {
            break;
        }
    }

    // WireGuard answers to the source, and VXLAN to the advertised address.
    match source {
        Some(source) if is_symmetric => target = Some(source),
        Some(source) if source.ip() == server.ip() => target = Some(server),
        _ => {}
    }
    target.into_iter().cycle().take(COPIES).for_each(send);

    let (remote, opener) = match (is_symmetric, server.ip() == seen_as) {
        (false, _) => (server, Opener::Both),
        (true, true) => (server, Opener::Local),
        (true, false) => (source.unwrap_or((seen_as, server.port()).into()), Opener::Remote),
    };
    Ok(Observation {
        heard_from: source.map(|source| source.ip()),
        has_sent: target.is_some(),
        firewall: judge_firewall(TransportProtocol::Udp, node, remote, opener)
            .await
            .unwrap_or_default(),
        other_addresses: match source {
            None if !is_symmetric => host_addresses(node.ip(), None).await?.offered,
            _ => Vec::new(),
        },
    })
}

/// WireGuard sends from its own port. VXLAN does not, so no firewall takes its packets for replies.
pub(super) fn source_port(local: SocketAddr, is_symmetric: bool, mark: u64) -> u16 {
    if is_symmetric { local.port() } else { DYNAMIC_PORTS | mark as u16 }
}

/// Evaluates this host's firewall; `None` for IPv6, or if the rules cannot be read.
pub(super) async fn judge_firewall(
    protocol: TransportProtocol,
    local: SocketAddr,
    remote: SocketAddr,
    opener: Opener,
) -> Option<FirewallFindings> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let (firewall, network) = (Firewall::new(OWN_PREFIX).ok()?, host::host_network().ok()?);

    let traffic = PortTraffic { protocol, local, remote, link: None, opener };
    let rulings = firewall.judge_port(&network, traffic).await.ok()?;
    Some(FirewallFindings {
        inbound: firewall_finding(rulings.inbound),
        outbound: firewall_finding(rulings.outbound),
    })
}
