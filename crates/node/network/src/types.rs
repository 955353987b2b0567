//! The links, addresses and routes of a node, desired and actual.

use ipnet::{IpNet, Ipv4Net};
use pontoon_ip_family::Ipv6Prefix;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The pods' bridge. Pods' veths are its ports, and its address is their gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    /// Interface name, 1 to 15 bytes.
    pub name: String,
    /// The node's address on the bridge, with the prefix of the node's pod subnet
    /// (`10.244.1.1/24`).
    pub address: Ipv4Net,
    /// The MTU; pods' veths should have the same.
    pub mtu: u32,
}

/// The VXLAN device, through which the pods of other nodes are reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vxlan {
    /// Interface name, 1 to 15 bytes.
    pub name: String,
    /// VXLAN network identifier, 24 bits.
    pub vni: u32,
    /// This node's underlay address.
    pub local: Ipv4Addr,
    /// UDP port, the same on all nodes (4789).
    pub port: u16,
    /// This node's pod subnet. The device has its network address, and a MAC derived from that.
    pub subnet: Ipv4Net,
    /// The MTU: the underlay's less [`Vxlan::OVERHEAD`].
    pub mtu: u32,
}

impl Vxlan {
    /// Bytes that VXLAN over IPv4 adds to a packet.
    pub const OVERHEAD: u32 = 50;
}

/// The devices that carry IPv6 with dual stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipv6Links {
    pub prefix: Ipv6Prefix,
    pub bridge: String,
    /// The bridge's IPv4 address, in the node's range.
    pub gateway: Ipv4Net,
    pub vxlan: String,
    /// The IPv4 ranges of all pods and of Services.
    pub ranges: [Ipv4Net; 2],
}

/// Another node of the cluster, as a peer of the overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OverlayPeer {
    /// Its underlay address, to which VXLAN packets are sent.
    pub underlay: Ipv4Addr,
    /// Its pod subnet.
    pub subnet: Ipv4Net,
}

/// What [`crate::Network::set_peers`] has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerChange {
    /// Peers that are new, or whose underlay address changed.
    pub added: usize,
    /// Peers that were removed.
    pub removed: usize,
}

/// The kind of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkKind {
    Bridge,
    Veth,
    Vxlan,
    /// Hardware, virtio and loopback devices, which have no kind.
    Device,
    /// Any other kind, by its name in the kernel.
    Other(String),
}

/// A network interface as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub kind: LinkKind,
    pub mtu: u32,
    /// Administratively up; there may be no carrier.
    pub up: bool,
    pub loopback: bool,
    /// Index of the bridge of which it is a port.
    pub master: Option<u32>,
    pub mac: Option<[u8; 6]>,
    /// The alias; on our links it begins with the owner given to [`crate::Network::new`].
    pub alias: Option<String>,
}

/// A unicast IPv4 route of the main table as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub destination: Ipv4Net,
    pub gateway: Option<Ipv4Addr>,
    /// Index of the outgoing interface.
    pub link: u32,
    pub metric: u32,
    /// The preferred source address.
    pub source: Option<Ipv4Addr>,
}

/// An address of this host, with its interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress<N = Ipv4Net> {
    pub address: N,
    pub link: String,
    /// The interface's MTU.
    pub mtu: u32,
}

/// Where something other than a node has enabled forwarding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostForwarding {
    /// On the whole host (`net.ipv4.ip_forward`): it is a router.
    All,
    /// For packets that arrive by these links, by interface index.
    Links(BTreeSet<u32>),
}

/// A range of the cluster's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterRange {
    pub whole: IpNet,
    /// The subnets that are in use, which do not overlap.
    pub parts: BTreeSet<IpNet>,
}

impl ClusterRange {
    /// The parts that `outer` contains.
    pub(crate) fn parts_in(&self, outer: IpNet) -> impl Iterator<Item = &IpNet> {
        self.parts.range(outer..).take_while(move |part| outer.contains(*part))
    }

    /// The part that contains `inner`.
    pub(crate) fn part_around(&self, inner: IpNet) -> Option<IpNet> {
        self.parts.range(..=inner).next_back().copied().filter(|part| part.contains(&inner))
    }
}

/// The IPv4 addresses and routes that Pontoon has not created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignNetworks {
    pub addresses: Vec<Ipv4Net>,
    /// The destinations of unicast routes, in all tables.
    pub routes: Vec<Ipv4Net>,
}

/// A route of the host, for its user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRoute {
    pub destination: IpNet,
    /// The name of its interface, if it has exactly one.
    pub link: Option<String>,
    /// In the words of `ip route`.
    pub text: String,
}
