//! Tries a single port of a member, in ways to which a busy daemon makes no difference.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures::future::select_ok;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_network::PortTap;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::member::{self, LATE_TICKS, NODE_TIMEOUT, TICK};
use super::messages::{Exchange, Observation};

/// When the attempts begin. They overlap, so neither losses nor a long round trip fail them all.
const DELAYS_MS: [u64; 4] = [0, 400, 800, 1200];
/// Long enough for TCP's first retry of the last attempt.
const TIMEOUT: Duration = Duration::from_millis(2500);
const STEPS: u32 = 10;

/// How a port has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortState {
    Open,
    /// A firewall may be the cause, but also a daemon that is down, or a fault of this host.
    Failing,
    /// Packets are dropped or rejected on their way.
    Blocked,
}

/// Connects, and closes the connection at once.
pub async fn knock(address: SocketAddr) -> PortState {
    let attempt = |delay| async move {
        sleep(Duration::from_millis(delay)).await;
        match TcpStream::connect(address).await {
            Ok(_) => Ok(PortState::Open),
            Err(error) if error.kind() == ErrorKind::HostUnreachable => Err(error),
            Err(_) => Ok(PortState::Failing),
        }
    };
    let mut attempts = select_ok(DELAYS_MS.map(attempt).map(Box::pin));

    // Steps are counted, so a daemon that stalls waits for longer.
    for _ in 0..STEPS {
        if let Ok(result) = timeout(TIMEOUT / STEPS, &mut attempts).await {
            return result.map_or(PortState::Blocked, |(state, _)| state);
        }
    }
    PortState::Blocked
}

/// Exchanges datagrams between a port of this manager and one of a node. Returns the states of the
/// node's port and of this manager's, or `None` if the node takes no part.
pub async fn knock_udp(
    dialer: &NodeDialer,
    own: SocketAddr,
    name: &str,
    node: SocketAddr,
) -> Option<[PortState; 2]> {
    let (tap, mark) = (PortTap::open(own).ok()?, rand::random());
    let request = Exchange { mark, node, server: own, seen_as: own.ip(), is_symmetric: true };
    let mut call = pin!(dialer.post(name, member::PATH, &request, NODE_TIMEOUT));
    let observation: Observation = loop {
        tap.send(own.port(), node, mark);
        if let Ok(response) = timeout(TICK, &mut call).await {
            break response.ok()?;
        }
    };

    sleep(TICK * LATE_TICKS).await;
    let hears_node = tap.receive().iter().any(|(found, _)| *found == !mark);
    let state = |has_arrived| if has_arrived { PortState::Open } else { PortState::Blocked };
    Some([observation.heard_from.is_some(), hears_node].map(state))
}
