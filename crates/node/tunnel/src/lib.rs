//! WireGuard between the nodes. The [`Tunnel`] keeps this node's key and device, and chooses the
//! path to each other node. It knows nodes, but neither pods nor Services.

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
