//! How an overlay reaches a peer if the usual way does not work.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The kernel takes IPv6 off a device with a smaller MTU.
pub const IPV6_MTU_MIN: u32 = 1280;

/// What differs on the path to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerPath {
    /// The MTU of the routes to its pods. Those of IPv6 keep at least [`IPV6_MTU_MIN`].
    pub mtu: Option<u32>,
    /// An address in its pod range that keeps the device's MTU, so that probes can try more.
    pub probe: Option<Ipv4Addr>,
    /// Where VXLAN packets go instead of its underlay address.
    pub address: Option<Ipv4Addr>,
}

/// The paths that differ, by the underlay addresses of their peers.
pub type PeerPaths = BTreeMap<Ipv4Addr, PeerPath>;
