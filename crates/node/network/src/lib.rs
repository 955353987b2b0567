//! Configures the kernel's network by netlink: namespaces, bridges, veth pairs, VXLAN, addresses,
//! routes and nftables. It knows addresses, but neither Pod nor Service objects.
//!
//! A netlink socket belongs to the namespace of the thread that opened it. So [`Network`] and
//! [`ServiceRules`] act on the namespace in which they were created, whatever thread calls them
//! later. Code for another namespace runs on a short-lived thread of its own ([`Netns::run`]).

// An IPv6 address is the cluster's prefix followed by the IPv4 address, so nothing more is
// allocated or sent, and one setting turns on dual stack. In return IPv6 adds no addresses, and
// pods can't be IPv6-only. Neighbors have permanent entries, so no pod can answer for another.
// Nodes with only IPv4 and with only IPv6 can't share a cluster, because managers would need two
// addresses.

mod attachment;
pub mod bridges;
mod challenge;
mod connections;
mod conntrack;
mod direct;
mod error;
mod firewall;
mod links;
mod listeners;
mod mac;
mod metrics;
mod name_server;
mod netlink;
mod netns;
mod network;
mod nft;
mod peer_path;
mod port_tap;
mod probe_endpoint;
mod rtnl;
pub mod segments;
mod source_address;
mod sysctl;
pub mod tun_offloads;
mod types;
mod watch;
pub mod wireguard;

pub use attachment::{Attached, Attachment, MachineLink, PodNamespace, PodNamespaces};
pub use connections::{InboundConnection, inbound_connections};
pub use direct::{
    DIRECT_PEERS_MAX, DIRECT_PROBE_TOS, DirectObstacle, DirectPeer, DirectRoutes, OuterLink,
    PeerMac,
};
pub use error::NetworkError;
pub use firewall::{
    Allowance, BlockedTraffic, Certainty, Firewall, FirewallCommand, FirewallRule, MissingRule,
    NodeDevices, Opener, PortRulings, PortTraffic, RequiredTraffic, Ruling, Tool as FirewallTool,
};
pub use firewall::{Connection, InputRules, OpenedDevices, Prediction};
pub use links::is_link_down;
pub use listeners::{Listener, ListenerLookup, PROXY_UID, tcp_listeners};
pub use metrics::write_metrics;
pub use name_server::{EMBEDDED_DNS, NameServerSockets};
pub use netns::Netns;
pub use network::Network;
pub use nft::redirect_to_listeners;
pub use nft::{AdmissionGuard, AdmissionRules, AdmissionSets, NodePort, OpenPort, PortGroup};
pub use nft::{ClientGate, MssClamp, NarrowPaths, PodLink};
pub use nft::{
    DirectBorder, DockerUser, Enclosure, ExternalAccess, ForwardGuard, ForwardingSettings,
    HostPortForward, Masquerade, OverlayGuard, Partitions, PortGuard, ReplicationGuard,
    ServicePortKey, ServiceRules, ServiceTable, SyncResult, TransportProtocol, TunnelGuard,
    TunnelRules, VirtualService,
};
pub use nft::{PolicyDirection, PolicyGuard, PolicyPeers, PolicyPorts, PolicyRule, PolicyTable};
pub use peer_path::{IPV6_MTU_MIN, PeerPath, PeerPaths};
pub use port_tap::PortTap;
pub use probe_endpoint::ProbeEndpoint;
pub use source_address::{bind_source, use_dummy_source};
pub use types::{
    Bridge, ClusterRange, ForeignNetworks, HostAddress, HostForwarding, HostRoute, Ipv6Links, Link,
    LinkKind, OverlayPeer, PeerChange, Route, Vxlan,
};
pub use watch::{FirewallWatch, NetworkWatch};

/// The result of this crate's functions.
pub type Result<T, E = NetworkError> = std::result::Result<T, E>;

#[cfg(test)]
mod world;
#[cfg(test)]
mod world_tests;
