//! The attachment of a network namespace (a pod's or a local machine's) to a bridge by a veth pair.

use ipnet::Ipv4Net;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

/// A pod's attachment to a bridge, as it should be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The pod's network namespace: `/proc/<pid>/ns/net`, or a file on which it is bind-mounted.
    pub netns: PathBuf,
    /// Name of the host's veth end, 1 to 15 bytes and unique on the host.
    pub host_ifname: String,
    /// Name of the pod's veth end, such as `eth0`.
    pub ifname: String,
    /// The pod's address. It is configured as a /32 whatever the prefix: all traffic, even to a pod
    /// on the same bridge, goes through the gateway, so that NAT on the node sees both directions.
    pub address: Ipv4Net,
    /// With dual stack, the address that is derived from it. It works after
    /// [`crate::Network::set_ipv6_pods`].
    pub ipv6: Option<Ipv6Addr>,
    /// The bridge's address.
    pub gateway: Ipv4Addr,
    /// The MTU.
    pub mtu: u32,
    /// The bridge of which the host's end is a port.
    pub bridge: String,
    /// An opaque tag, at most 200 bytes (a pod's uid), returned by [`crate::Network::attachments`].
    pub tag: String,
}

/// An attachment found in the kernel, for recovery after a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// Interface index of the host's end.
    pub index: u32,
    pub host_ifname: String,
    pub tag: String,
}

/// The attachment of a local machine. Unlike a pod it has the subnet's prefix, like a machine on a
/// switch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineLink {
    /// The machine's network namespace: `/proc/<pid>/ns/net`, or a file on which it is
    /// bind-mounted.
    pub netns: PathBuf,
    /// Name of the host's veth end, 1 to 15 bytes and unique on the host.
    pub host_ifname: String,
    /// Name of the machine's veth end, such as `eth0`.
    pub ifname: String,
    /// The machine's address with the prefix of the bridge's subnet.
    pub address: Ipv4Net,
    /// Its default gateway, if any.
    pub gateway: Option<Ipv4Addr>,
    /// The MTU.
    pub mtu: u32,
    /// The bridge of which the host's end is a port.
    pub bridge: String,
}

/// The network namespace of an attached pod, and the addresses that the pod was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodNamespace {
    pub path: PathBuf,
    pub address: Ipv4Addr,
    pub ipv6: Option<Ipv6Addr>,
}

/// Those of all pods, by the tags of their attachments.
pub type PodNamespaces = std::collections::BTreeMap<String, PodNamespace>;
