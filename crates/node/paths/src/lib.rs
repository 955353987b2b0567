//! Decides which probes a node sends to the others, and what follows from the answers. Pure: the
//! time and the packets are arguments.

// Gossip uses other ports, sizes and firewall chains than pods, so the pod network can be cut while
// every node is ready. Probes therefore go between endpoints that are attached like pods. Daemons
// send small TCP segments to each other, because joins must cross a narrow path before it's
// measured. Direct routes have their own mark and table, so VXLAN takes over if those are lost.
// Masqueraded connections and node ports stay on VXLAN, since the kernel ends the former when their
// device changes, and firewalls would have to forward the latter. A cut evicts nothing.
//
// A join tries the real port with a raw socket, because VXLAN and WireGuard own their ports and
// answer no stranger. Probes don't find a provider's filter on single ports of a direct route.

mod direct;
mod liveness;
pub mod packet;
mod path;
mod prober;
mod width;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use pontoon_model::paths::MTU_MIN;
pub use prober::Prober;
use serde::{Deserialize, Serialize};

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address of its probe endpoint.
    pub probe: Ipv4Addr,
    /// Addresses at which it may take VXLAN if the advertised address fails, the best first.
    pub alternatives: Vec<Ipv4Addr>,
    /// Whether probes can take a direct route to it.
    pub may_go_direct: bool,
    /// Whether the managers do not hear from it. Its silence is then no fault of the path.
    pub is_lost: bool,
}

/// How this node's traffic to a peer differs from the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Choice {
    /// A lower MTU for pods' packets.
    pub mtu: Option<u32>,
    /// Where to send VXLAN, instead of the advertised address.
    pub address: Option<Ipv4Addr>,
    /// Whether pods' packets go without VXLAN.
    pub is_direct: bool,
    /// Whether VXLAN is cut.
    pub is_unreachable: bool,
}

/// The choices that are not the default, by the names of the peers.
pub type Choices = BTreeMap<String, Choice>;

/// What is known about a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    pub choice: Choice,
    /// `None` before the first answer, and while the path is cut.
    pub round_trip: Option<Duration>,
    /// The largest packet that the path carries; `None` if that is unknown.
    pub mtu: Option<u32>,
}

/// What has been wrong with a path for long enough to report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No probe in VXLAN is answered. The peer's own probes may still arrive.
    Cut { hears_peer: Option<bool> },
    /// Small probes are answered, but none of [`MTU_MIN`] bytes.
    TooNarrow,
}
