//! The desired state of a node's services, as plain data.

use imbl::OrdMap;
use ipnet::IpNet;
use pontoon_ip_family::IpFamily;
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The transport protocol of a service.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum TransportProtocol {
    Tcp,
    Udp,
}

impl TransportProtocol {
    /// The protocol number in the IP header.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}

impl fmt::Display for TransportProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

/// Identifies one port of a service. Chains are named after it, so the three parts have at most 200
/// bytes together, of letters, digits, `-`, `_` and `.`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServicePortKey {
    pub namespace: String,
    pub name: String,
    /// The port's name, or its number if it has none.
    pub port: String,
}

impl fmt::Display for ServicePortKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.namespace, self.name, self.port)
    }
}

/// One port of a service. Connections to its virtual address are distributed over the backends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VirtualService {
    pub ip: IpAddr,
    pub protocol: TransportProtocol,
    /// The port. 0 matches all protocols and ports of `ip` that no other service uses. The backends
    /// then have port 0, too, and the destination port stays unchanged.
    pub port: u16,
    /// The node port, which is open on every address of the node and on 127.0.0.1.
    pub node_port: Option<u16>,
    /// All backends. Without any, connections are refused.
    pub backends: Vec<SocketAddr>,
    /// Whether connections wait while there is no backend: their first packet is dropped instead,
    /// and the client sends it again.
    pub awaits_backend: bool,
    /// The backends on this node; used only by `Local` policies.
    pub local_backends: Vec<SocketAddr>,
    /// `externalTrafficPolicy: Local`: the node port leads external clients only to backends on
    /// this node, which see the client's address. Without local backends their packets are dropped.
    pub external_local: bool,
    /// `internalTrafficPolicy: Local`: the cluster IP leads only to backends on this node. Without
    /// local backends connections to it are refused. The node port is not affected.
    pub internal_local: bool,
    /// Whether backends on other nodes see the address of external clients, too: their connections
    /// are not masqueraded. This needs the return paths of
    /// [`crate::Network::set_return_paths`] on all nodes. A service with a backend outside of the
    /// pods' range masquerades nevertheless. Pods that use the node port are masqueraded, since the
    /// backends may refuse connections from other pods ([`crate::segments::PodGuard`]).
    pub keep_client_address: bool,
    /// `sessionAffinity: ClientIP`: a client keeps its backend until it has been idle for this long
    /// (1 s to 86,400 s).
    pub affinity: Option<Duration>,
    pub external: ExternalAccess,
    /// If set, TCP connections to backends with any other address are reset at once, even
    /// established ones. A backend in this set keeps its connections while it gets no new ones.
    pub exclusive_addresses: Option<BTreeSet<IpAddr>>,
}

/// Where clients outside of the cluster reach a service's port, beside its node port.
/// [`VirtualService::external_local`] applies to all of it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExternalAccess {
    /// Whether the port is open as a node port is, for a load balancer.
    pub on_node: bool,
    /// The load balancer's own address. Its ports without a service are refused.
    pub pool_address: Option<IpAddr>,
    /// The load balancer's addresses that another program announces.
    pub foreign_addresses: Vec<IpAddr>,
    /// The clients of the load balancer; `None`: all. The packets of others are dropped.
    pub source_ranges: Option<Vec<IpNet>>,
    /// Whether a program on the node with `pool_address` gets its connections, and no backend.
    pub to_host: bool,
    /// More addresses with the port, for all clients.
    pub addresses: Vec<IpAddr>,
}

impl VirtualService {
    /// The backends on this node.
    pub(super) fn backends_on_node(&self) -> Vec<SocketAddr> {
        let local = self.local_backends.iter().filter(|backend| self.backends.contains(backend));
        local.copied().collect()
    }

    /// The backends of the cluster IP.
    pub(super) fn cluster_ip_backends(&self) -> Vec<SocketAddr> {
        if self.internal_local { self.backends_on_node() } else { self.backends.clone() }
    }
}

/// A host port, which is forwarded to a pod.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HostPortForward {
    /// The host IP. `None` is any, including 127.0.0.1, but not those in the pods' range, where
    /// pods query DNS.
    pub host_ip: Option<IpAddr>,
    pub protocol: TransportProtocol,
    pub port: u16,
    pub target: SocketAddr,
}

/// A port at which a node accepts connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodePort {
    pub protocol: TransportProtocol,
    pub port: u16,
    /// `None` for all addresses of the node.
    pub address: Option<IpAddr>,
}

/// The service table of a node, whose addresses are all of one family. Cheap to clone: copies share
/// what is the same, which also makes their comparison cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceTable {
    /// The pods' address range. Packets that leave it are masqueraded, and so are those from
    /// outside of it to a service.
    pub cluster_cidr: IpNet,
    /// The services' address range. Connections to an address in it without a service are refused.
    pub service_cidr: Option<IpNet>,
    pub services: OrdMap<ServicePortKey, Arc<VirtualService>>,
    /// How many services without special rules get round robin. The others choose backends at
    /// random, and do not add to the kernel's cost of a change.
    pub round_robin_max: usize,
    pub host_ports: BTreeSet<HostPortForward>,
    /// Published ports on which a program of the host already listens at 127.0.0.1. There, they are
    /// not forwarded to pods.
    pub kept_ports: BTreeSet<(TransportProtocol, u16)>,
}

impl ServiceTable {
    pub(super) fn family(&self) -> IpFamily {
        IpFamily::of(self.cluster_cidr.addr())
    }

    /// The ports at which it forwards clients from other machines.
    #[must_use]
    pub fn published_ports(&self) -> BTreeSet<NodePort> {
        let mut ports = BTreeSet::new();
        for service in self.services.values() {
            let VirtualService { protocol, port, external, .. } = &**service;
            let at = |address, port| NodePort { protocol: *protocol, port, address };
            let pool_address = external.pool_address.filter(|_| !external.to_host);
            let addresses = external.addresses.iter().chain(&external.foreign_addresses).copied();
            ports.extend(addresses.chain(pool_address).map(|address| at(Some(address), *port)));
            ports.extend(external.on_node.then(|| at(None, *port)));
            ports.extend(service.node_port.map(|port| at(None, port)));
        }
        for &HostPortForward { host_ip, protocol, port, .. } in &self.host_ports {
            if host_ip.is_none_or(|address| !address.is_loopback()) {
                ports.insert(NodePort { protocol, port, address: host_ip });
            }
        }
        ports
    }

    /// The table for the same address ranges without services and ports.
    pub(super) fn without_services(&self) -> Self {
        Self {
            services: OrdMap::new(),
            host_ports: BTreeSet::new(),
            kept_ports: BTreeSet::new(),
            ..*self
        }
    }
}

/// The result of [`crate::ServiceRules::sync`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SyncResult {
    /// Number of chains and map elements written or deleted; 0 if nothing had changed.
    pub changes: usize,
    /// Changed entries that are not served, and why: an earlier entry has the same address or port,
    /// a host port is for a loopback address other than 127.0.0.1, or the kernel does not accept a
    /// name or a timeout.
    pub not_served: Vec<String>,
    /// Number of deleted conntrack entries of removed backends.
    pub connections_deleted: usize,
}

#[cfg(test)]
pub(super) mod tests {
    use super::{ServicePortKey, ServiceTable, TransportProtocol, VirtualService};
    use std::collections::BTreeSet;
    use std::net::SocketAddr;
    use std::sync::Arc;

    pub(in crate::nft) fn key(name: &str) -> ServicePortKey {
        ServicePortKey {
            namespace: "default".to_owned(),
            name: name.to_owned(),
            port: "80".to_owned(),
        }
    }

    pub(in crate::nft) fn service(frontend: &str, backends: &[&str]) -> VirtualService {
        let frontend: SocketAddr = frontend.parse().unwrap();
        VirtualService {
            ip: frontend.ip(),
            protocol: TransportProtocol::Tcp,
            port: frontend.port(),
            node_port: None,
            backends: backends.iter().map(|b| b.parse().unwrap()).collect(),
            local_backends: Vec::new(),
            external_local: false,
            internal_local: false,
            awaits_backend: false,
            keep_client_address: false,
            affinity: None,
            external: super::ExternalAccess::default(),
            exclusive_addresses: None,
        }
    }

    pub(in crate::nft) fn table<const N: usize>(
        services: [(&str, VirtualService); N],
    ) -> ServiceTable {
        let service = |(name, service)| (key(name), Arc::new(service));
        ServiceTable {
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            service_cidr: Some("10.96.0.0/16".parse().unwrap()),
            round_robin_max: usize::MAX,
            services: services.into_iter().map(service).collect(),
            host_ports: BTreeSet::new(),
            kept_ports: BTreeSet::new(),
        }
    }
}
