//! WireGuard between the nodes. The [`Tunnel`] keeps this node's key and device, and chooses the
//! path to each other node. It knows nodes, but neither pods nor Services.

// VXLAN stays inside WireGuard, because return paths depend on its MACs and networks on its VNIs,
// and packets are dropped rather than sent in plain text if the device is missing. The two headers
// cost 130 bytes. Tunnel addresses come from class E, which networks rarely use. Joins and requests
// to managers stay outside, so the tunnel doesn't depend on itself. Keys are in the nodes' records,
// since in gossip any node can speak for another. Paths are probed with ICMP, which kernels answer
// while a daemon is down. A relay can read what it forwards, so only managers relay: a second layer
// would cost 80 more bytes.

mod batch;
mod control;
mod device;
mod echo;
mod keys;
mod mesh;
mod process;
mod reconciler;
mod tun;
mod udp;

use std::io;

pub use mesh::{Contact, PathHints};
use pontoon_network::NetworkError;
pub use process::run_if_tunnel;
pub use reconciler::{Tunnel, TunnelConfig, TunnelState, Wanted};

/// Why the tunnel cannot be set up or removed.
#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("cannot save the key: {0}")]
    Key(#[source] io::Error),
    #[error("the kernel has no WireGuard, and the process in its place fails: {0}")]
    Process(#[source] io::Error),
    #[error("the managers have not recorded this node's key; the daemon's log says why")]
    NotRecorded,
    #[error("cannot open a socket for ICMP: {0}")]
    Echo(#[source] io::Error),
}
