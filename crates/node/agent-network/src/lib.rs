//! The agent's networking, which is the part of kube-proxy, CoreDNS and a CNI plugin. It decides
//! from the node's assignments what the kernel and the proxy must do. `pontoon_network` and
//! `pontoon_proxy` do it, and know no objects.
//!
//! The agent holds a [`Networking`]. Pod workers see only [`PodNetwork`] and [`PodMembership`], and
//! publish their [`PodPorts`].

mod admission;
mod bridges;
mod config;
mod cures;
mod direct_routes;
mod docker_networks;
mod egress;
mod external_access;
mod firewall;
mod firewalld;
mod host_ports;
mod ingress;
mod ipam;
mod ipv6;
mod local_networking;
mod membership;
mod network;
mod networking;
mod networks;
mod node_set;
mod open_requests;
mod pair_links;
mod paths;
mod pod_network;
mod policies;
mod pool_holder;
mod ports;
mod program_ports;
mod published_ports;
mod rehearsal;
pub mod relay;
pub mod resolv_conf;
mod routing;
mod service_ports;
mod services;
mod stored_border;
mod topology;
mod tunnel;

pub use admission::{ExceptionError, Exceptions, PortAdmission};
pub use config::NetworkConfig;
pub use firewall::{
    BuildNetwork, DEFAULT_BRIDGE, FIREWALL_ADVICE, SITE_PORTS, describe_missing, firewall_finding,
};
pub use host_ports::{PodPort, PodPorts, all_host_ports, host_ports};
pub use ipam::IpamError;
pub use ipv6::NodeIpv6;
pub use local_networking::{Bridge, BridgeEndpoint, LocalNetworking, gateway_endpoint};
pub use membership::{
    DockerNetworking, InterfaceNames, NetworkPod, has_embedded_name_server, name_servers,
};
pub use networking::{NetworkRun, Networking, NetworkingError};
pub use open_requests::OpenRequests;
pub use paths::{HostAddresses, PathMonitor};
pub use pod_network::{PodMembership, PodNetwork, PodNetworkError, PortConflict};
pub use pontoon_traffic::NodeTraffic;
pub use pontoon_tunnel::TunnelState;
pub use rehearsal::RehearsalState;
pub use tunnel::TunnelTrial;
