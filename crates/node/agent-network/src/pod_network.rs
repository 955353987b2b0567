//! The pod network and the additional networks, as traits, so that pod workers can be tested
//! without them. They replace CNI plugins.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_network::{Netns, NetworkError, TransportProtocol};
use thiserror::Error;

use crate::host_ports::PodPort;
use crate::ipam::IpamError;
use crate::ipv6::NodeIpv6;
use crate::membership::NetworkPod;

/// A host port that is taken: `80/tcp is in use at 192.0.2.1 by nginx (process 7)`.
#[derive(Debug, PartialEq, Eq)]
pub struct PortConflict {
    pub port: u16,
    pub protocol: TransportProtocol,
    /// `None` for all addresses.
    pub address: Option<Ipv4Addr>,
    /// A program or a Service, in words.
    pub holder: String,
}

impl fmt::Display for PortConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { port, protocol, address, holder } = self;
        let at = address.map_or_else(String::new, |address| format!(" at {address}"));
        write!(f, "{port}/{protocol} is in use{at} by {holder}")
    }
}

/// Why a pod could not be connected.
#[derive(Debug, Error)]
pub enum PodNetworkError {
    #[error("the node has no pod range yet")]
    NoRange,
    #[error("the node waits for its NetworkPolicies, which it gets from a manager")]
    NoPolicies,
    #[error(transparent)]
    Address(#[from] IpamError),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("host port {0}")]
    PortInUse(PortConflict),
    #[error("host port {address}/{protocol} cannot be opened: {source}")]
    PortNotOpened { address: SocketAddrV6, protocol: TransportProtocol, source: io::Error },
    /// The node finds no free port for this port of a task.
    #[error("host port for {target} cannot be chosen: {source}")]
    NoFreePort { target: u16, source: io::Error },
    /// An additional network, with its namespace: `default/back`.
    #[error("network {network}: {problem}")]
    Joined { network: String, problem: String },
    #[error("the container whose network it shares is not running")]
    SharedIsGone,
    /// The task that connects the pod has panicked.
    #[error("internal error in Pontoon, please report it: {0}")]
    Fault(String),
}

/// Allocates pod addresses and connects pods.
pub trait PodNetwork: Send + Sync + 'static {
    /// The bridge's address, on which the node's DNS server listens; `None` until the node has a
    /// pod range.
    fn gateway(&self) -> Option<Ipv4Addr>;
    /// With dual stack, once the node gives new pods an IPv6 address.
    fn ipv6(&self) -> Option<NodeIpv6> {
        None
    }
    /// The MTU of an overlay outside of the tunnel; `None` until the node has a pod range.
    fn mtu(&self) -> Option<u32>;
    /// Allocates the pod's address, or returns the one it has.
    fn allocate(&self, uid: &str) -> Result<Ipv4Addr, PodNetworkError>;
    /// Fails if a program of the host uses one of these host ports.
    fn check_ports<'a>(
        &'a self,
        ports: &'a [PodPort],
    ) -> BoxFuture<'a, Result<(), PodNetworkError>>;
    /// Connects the pod by a veth pair.
    fn attach<'a>(
        &'a self,
        netns: PathBuf,
        uid: &'a str,
        ip: Ipv4Addr,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>>;
    /// Takes over a pod that an earlier daemon has connected.
    fn recover(&self, _netns: PathBuf, _uid: &str, _ip: Ipv4Addr, _ipv6: Option<Ipv6Addr>) {}
    /// Disconnects the pod and releases its address.
    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()>;
}

/// Connects pods to the additional networks that they have joined.
pub trait PodMembership: Send + Sync + 'static {
    /// Announces the networks of a pod, so that the node begins to set them up. `None` for a pod
    /// without additional networks.
    fn join(&self, uid: &str, pod: Option<NetworkPod>);
    /// Connects a pod to the announced networks, and disconnects it from all others.
    fn connect<'a>(
        &'a self,
        uid: &'a str,
        netns: PathBuf,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>>;
    /// Disconnects a pod, whose address in the pod network will be reused.
    fn leave<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()>;

    /// The network namespace of one of Docker's pods, for another one that shares it.
    fn namespace_of(&self, _uid: &str) -> Option<Arc<Netns>> {
        None
    }
}
