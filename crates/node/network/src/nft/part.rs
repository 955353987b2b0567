//! Compiles one service or port to the elements and chains that it adds to the table, as plain
//! data.

mod external;

use super::element::{Data, address_pair, destination, protocol_port, target};
use super::schema::{
    ADDRESSES, DESTINATIONS, HAIRPIN, HOST_PORTS, HOST_PORTS_AT, KEPT_PORTS, REFUSED,
    REFUSED_ADDRESSES,
};
use super::shared::{BACKEND_MAPS, Placement, SHARED};
use super::table::{HostPortForward, ServicePortKey, TransportProtocol, VirtualService};
use crate::conntrack::Frontend;
use crate::{NetworkError, Result};
use ipnet::IpNet;
use pontoon_ip_family::octets;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

/// The longest key. It leaves room for a prefix in a chain's name.
const MAX_KEY_BYTES: usize = 200;
/// The limits of session affinity: a second to a day.
const AFFINITY_SECONDS: std::ops::RangeInclusive<u64> = 1..=86_400;
/// The most backends of a service, far below the kernel's limit.
const MAX_BACKENDS: usize = 20_000;

/// The content of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ChainBody {
    /// Round robin over the backends.
    Balance {
        backends: Vec<SocketAddr>,
        affinity: Option<SessionAffinity>,
        keep_client_address: bool,
    },
    /// A node port with `externalTrafficPolicy: Local`: external clients get local backends, and
    /// other clients continue in `chain_of_all`, the chain for all backends.
    External {
        chain_of_all: String,
        local_backends: Vec<SocketAddr>,
        affinity: Option<SessionAffinity>,
    },
    /// A load balancer with source ranges: their clients continue in the chain `next`, or without
    /// one reach the host. The packets of others are dropped.
    Admit { sources: Vec<IpNet>, next: Option<String> },
    /// Drops the first packet of each connection, which leaves no conntrack entry.
    Drop,
    /// DNAT to this backend, which adds the client to its set.
    Backend { backend: SocketAddr, affinity: SessionAffinity },
}

/// Session affinity: each backend has a chain and a set of clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SessionAffinity {
    key: String,
    pub(super) seconds: u32,
}

impl SessionAffinity {
    fn of(key: &ServicePortKey, service: &VirtualService) -> Option<Self> {
        let seconds = service.affinity?.as_secs();
        Some(Self { key: key.to_string(), seconds: u32::try_from(seconds).unwrap_or(u32::MAX) })
    }

    /// The name of a backend's set of clients. It contains the timeout, which cannot be changed on
    /// an existing set.
    pub(super) fn clients(&self, backend: SocketAddr) -> String {
        let Self { key, seconds } = self;
        format!("clients-{seconds}-{key}-{}", backend_name(backend))
    }

    /// The name of a backend's chain.
    pub(super) fn chain(&self, backend: SocketAddr) -> String {
        format!("backend-{}-{}", self.key, backend_name(backend))
    }
}

/// A backend in a name, where `nft` allows no colon. The longest name has 255 bytes, so an IPv6
/// address has only its digits.
fn backend_name(backend: SocketAddr) -> String {
    match backend {
        SocketAddr::V4(backend) => format!("{}-{}", backend.ip(), backend.port()),
        SocketAddr::V6(backend) => format!("{:x}-{}", backend.ip().to_bits(), backend.port()),
    }
}

/// An element: its set and its key.
pub(super) type Element = (&'static str, Vec<u8>);

/// What one service or port adds to the table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Part {
    pub(super) elements: BTreeMap<Element, Data>,
    /// Where clients connect to, with the backends.
    pub(super) frontends: BTreeMap<Frontend, Vec<SocketAddr>>,
    pub(super) chains: BTreeMap<String, ChainBody>,
    /// Sets of clients, which rules update: name and timeout in seconds.
    pub(super) clients: BTreeSet<(String, u32)>,
    /// Why the service or port is not served. Then the other fields are empty.
    pub(super) problem: Option<String>,
}

impl Part {
    pub(super) fn of_service(
        key: &ServicePortKey,
        service: &VirtualService,
        placement: Placement,
    ) -> Self {
        let mut part = Self::default();
        match check(key, service) {
            Ok(()) if placement == Placement::Shared => part.add_shared(service),
            Ok(()) => part.add_service(key, service),
            Err(error) => part.problem = Some(error.to_string()),
        }
        part
    }

    pub(super) fn of_host_port(port: &HostPortForward, cluster: IpNet) -> Self {
        let mut part = Self::default();
        if port.host_ip.is_some_and(|ip| ip.is_loopback() && ip != Ipv4Addr::LOCALHOST) {
            part.problem =
                Some("of the loopback addresses, only 127.0.0.1 can have host ports".into());
            return part;
        }
        if port.host_ip.is_some_and(|ip| cluster.contains(&ip)) {
            part.problem = Some("addresses in the pods' range cannot have host ports".into());
            return part;
        }
        let address = port.host_ip.filter(|ip| !ip.is_unspecified());
        let element = match address {
            Some(ip) => (HOST_PORTS_AT, destination(ip, port.protocol, port.port)),
            None => (HOST_PORTS, protocol_port(port.protocol, port.port)),
        };
        part.elements.insert(element, Data::Value(target(port.target)));
        part.add_hairpin(port.target);
        let frontend = Frontend { address, protocol: port.protocol, port: port.port };
        part.frontends.insert(frontend, vec![port.target]);
        part
    }

    /// The part of a port on which a host process listens at 127.0.0.1.
    pub(super) fn of_kept_port(protocol: TransportProtocol, port: u16) -> Self {
        let element = (KEPT_PORTS, protocol_port(protocol, port));
        Self { elements: BTreeMap::from([(element, Data::Member)]), ..Self::default() }
    }

    fn add(&mut self, set: &'static str, key: Vec<u8>, data: Data) {
        self.elements.insert((set, key), data);
    }

    fn add_service(&mut self, key: &ServicePortKey, service: &VirtualService) {
        let chain = format!("service-{key}");
        self.add_external(key, service, &chain);
        if service.backends.is_empty() && service.awaits_backend {
            self.chains.insert(chain.clone(), ChainBody::Drop);
            return self.lead_to(service, chain);
        }
        if service.backends.is_empty() {
            return self.refuse(service);
        }
        self.add_frontends(service);
        let affinity = SessionAffinity::of(key, service);
        self.add_cluster_ip(key, service, &chain);
        for backend in &service.backends {
            self.add_hairpin(*backend);
        }
        if let Some(affinity) = &affinity {
            for backend in &service.backends {
                self.clients.insert((affinity.clients(*backend), affinity.seconds));
                let body = ChainBody::Backend { backend: *backend, affinity: affinity.clone() };
                self.chains.insert(affinity.chain(*backend), body);
            }
        }
        let (backends, keep_client_address) =
            (service.backends.clone(), service.keep_client_address);
        self.chains.insert(chain, ChainBody::Balance { backends, affinity, keep_client_address });
    }

    fn add_shared(&mut self, service: &VirtualService) {
        let destination = destination(service.ip, service.protocol, service.port);
        for (map, backend) in BACKEND_MAPS.iter().zip(&service.backends) {
            self.add(map, destination.clone(), Data::Value(target(*backend)));
            self.add_hairpin(*backend);
        }
        self.add(SHARED, destination, Data::Member);
        self.add_frontends(service);
    }

    fn add_frontends(&mut self, service: &VirtualService) {
        let (address, protocol, port) = (Some(service.ip), service.protocol, service.port);
        let all_protocols = [TransportProtocol::Tcp, TransportProtocol::Udp];
        for protocol in all_protocols.into_iter().filter(|one| port == 0 || *one == protocol) {
            let cluster_ip = Frontend { address, protocol, port };
            self.frontends.insert(cluster_ip, service.cluster_ip_backends());
        }
    }

    /// The cluster IP leads to all backends, or to the local ones (`internalTrafficPolicy: Local`).
    fn add_cluster_ip(
        &mut self,
        key: &ServicePortKey,
        service: &VirtualService,
        chain_of_all: &str,
    ) {
        let backends = service.cluster_ip_backends();
        if backends.is_empty() {
            return self.refuse(service);
        }
        let mut chain = chain_of_all.to_owned();
        if service.internal_local {
            chain = format!("internal-{key}");
            let affinity = SessionAffinity::of(key, service);
            let body = ChainBody::Balance { backends, affinity, keep_client_address: false };
            self.chains.insert(chain.clone(), body);
        }
        self.lead_to(service, chain);
    }

    /// Leads connections to the service's address to a chain.
    fn lead_to(&mut self, service: &VirtualService, chain: String) {
        let (set, destination) = match service.port {
            0 => (ADDRESSES, octets(service.ip)),
            port => (DESTINATIONS, destination(service.ip, service.protocol, port)),
        };
        self.add(set, destination, Data::Goto(chain));
    }

    /// Refuses connections to the service's address.
    fn refuse(&mut self, service: &VirtualService) {
        let (set, destination) = match service.port {
            0 => (REFUSED_ADDRESSES, octets(service.ip)),
            port => (REFUSED, destination(service.ip, service.protocol, port)),
        };
        self.add(set, destination, Data::Member);
    }

    /// A pod that connects to itself through a service must be masqueraded. Otherwise it would
    /// reply to itself directly.
    fn add_hairpin(&mut self, backend: SocketAddr) {
        self.add(HAIRPIN, address_pair(backend.ip(), backend.ip()), Data::Member);
    }
}

/// Checks names and sizes against the kernel's limits.
fn check(key: &ServicePortKey, service: &VirtualService) -> Result<()> {
    let name = key.to_string();
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_./".contains(&b);
    if name.len() > MAX_KEY_BYTES || !name.bytes().all(is_allowed) {
        return Err(NetworkError::BadName(name, "a service's port"));
    }
    if service.backends.len() > MAX_BACKENDS {
        let problem = format!("{name} has {}, more than {MAX_BACKENDS}", service.backends.len());
        return Err(NetworkError::Invalid { field: "backends", problem });
    }
    if service.backends.iter().any(|backend| (backend.port() == 0) != (service.port == 0)) {
        let problem = format!("port 0 of {name} or of its backends: both have it, or neither");
        return Err(NetworkError::Invalid { field: "port", problem });
    }
    if service.port == 0 && service.node_port.is_some() {
        let problem = format!("{name} is for all ports, and so cannot have a node port");
        return Err(NetworkError::Invalid { field: "node_port", problem });
    }
    match service.affinity {
        Some(time) if !AFFINITY_SECONDS.contains(&time.as_secs()) => {
            let problem = format!("{} s of {name} are not in 1 to 86400", time.as_secs());
            Err(NetworkError::Invalid { field: "affinity", problem })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{ChainBody, Part, Placement};
    use crate::nft::schema::{
        ADDRESSES, DESTINATIONS, DROPPED_PORTS, HAIRPIN, NODE_PORTS, REFUSED, REFUSED_ADDRESSES,
        REFUSED_PORTS,
    };
    use crate::nft::table::VirtualService;
    use crate::nft::table::tests::{key, service};
    use std::time::Duration;

    /// The part of a service named `a`.
    fn part(service: &VirtualService) -> Part {
        Part::of_service(&key("a"), service, Placement::OwnChain)
    }

    /// The number of elements that a part adds to a set.
    fn count(part: &Part, set: &str) -> usize {
        part.elements.keys().filter(|(name, _)| *name == set).count()
    }

    #[test]
    fn without_backends_the_cluster_ip_and_the_node_port_refuse() {
        let mut empty = service("10.96.0.1:80", &[]);
        empty.node_port = Some(30_080);
        let part = part(&empty);
        let counts = [REFUSED, REFUSED_PORTS, DESTINATIONS].map(|set| count(&part, set));
        assert_eq!(counts, [1, 1, 0]);
        assert!(part.chains.is_empty());
    }

    #[test]
    fn external_traffic_policy_local_has_its_own_chain() {
        let mut local = service("10.96.0.1:80", &["10.244.1.2:80", "10.244.2.2:80"]);
        local.node_port = Some(30_080);
        local.external_local = true;
        let without_local = part(&local);
        assert_eq!(without_local.chains.len(), 2, "for the cluster IP, and for the node port");
        assert_eq!(count(&without_local, DROPPED_PORTS), 1);
        local.local_backends = vec!["10.244.1.2:80".parse().unwrap()];
        let with_local = part(&local);
        assert_eq!((count(&with_local, DROPPED_PORTS), count(&with_local, NODE_PORTS)), (0, 1));
        let external = &with_local.chains["external-default/a/80"];
        let ChainBody::External { chain_of_all, local_backends, .. } = external else {
            panic!("{external:?}");
        };
        assert_eq!((chain_of_all.as_str(), local_backends.len()), ("service-default/a/80", 1));
    }

    #[test]
    fn a_service_for_all_ports_has_backends_with_their_address_alone() {
        let all = part(&service("10.0.1.2:0", &["10.0.1.5:0", "10.0.1.6:0"]));
        let counts = [ADDRESSES, DESTINATIONS, HAIRPIN].map(|set| count(&all, set));
        assert_eq!((counts, all.chains.len(), all.frontends.len()), ([1, 0, 2], 1, 2));
        let refused = part(&service("10.0.1.2:0", &[]));
        assert_eq!((count(&refused, REFUSED_ADDRESSES), refused.elements.len()), (1, 1));
        for (ip, backend) in [("10.0.1.2:0", "10.0.1.5:80"), ("10.0.1.2:80", "10.0.1.5:0")] {
            assert!(part(&service(ip, &[backend])).problem.is_some(), "{ip}");
        }
        let mut with_node_port = service("10.0.1.2:0", &["10.0.1.5:0"]);
        with_node_port.node_port = Some(30_080);
        assert!(part(&with_node_port).problem.is_some());
    }

    #[test]
    fn services_with_invalid_names_or_timeouts_are_not_served() {
        let valid = service("10.96.0.1:80", &["10.244.1.2:80"]);
        for name in ["a b", &"a".repeat(200)] {
            assert!(
                Part::of_service(&key(name), &valid, Placement::OwnChain).problem.is_some(),
                "{name}"
            );
        }
        let invalid =
            VirtualService { affinity: Some(Duration::from_secs(90_000)), ..valid.clone() };
        assert!(part(&invalid).problem.is_some() && part(&invalid).chains.is_empty());
        assert!(part(&valid).problem.is_none());
    }
}
