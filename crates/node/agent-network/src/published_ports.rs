//! Conflicts between node ports and other users of the same ports on this node. Pods keep their
//! host ports. Programs of the host may listen on node ports outside of the usual range, such as
//! 80: the node binds a socket to those, so that no program can listen there later. If a program
//! listens there already, the node does not publish the port. The ports of load balancers at the
//! nodes' addresses count as node ports.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::is_docker_container;
use pontoon_model::docker::docker_name;
use pontoon_model::names::NODE_PORTS;
use pontoon_network::{ServicePortKey, TransportProtocol, VirtualService};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use tokio::time::Instant;
use tracing::debug;

use crate::host_ports::{PodPort, PodPorts};
use crate::pod_network::{PodNetwork, PodNetworkError};
use crate::program_ports::ProgramPorts;
use crate::service_ports::ports_on_node;

/// How long a program's port must have been free before a load balancer gets it, so that the
/// program can restart.
const RESTART_TIME: Duration = Duration::from_secs(60);

type ServicePortMap = OrdMap<ServicePortKey, Arc<VirtualService>>;

/// The pods that have host ports, by port. Each is described, as in `the container web`.
pub(crate) type PortHolders = BTreeMap<(TransportProtocol, u16), String>;

/// The Services that have TCP ports at this node's addresses, apart from the usual node ports. Each
/// is described, as in `the Service default/traefik`.
pub(crate) type PortOwners = BTreeMap<u16, String>;

/// A node port that something else on this node has, so that clients do not reach the Service here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TakenPort {
    pub(crate) service: ServicePortKey,
    /// Who has the port, and what to do.
    pub(crate) message: String,
    /// Whether a program of the host has it, rather than a pod.
    by_program: bool,
}

/// The node ports that conflict with other users of the same port, or may do so later.
#[derive(Default)]
pub(crate) struct PublishedPorts {
    /// Those of the last update.
    services: ServicePortMap,
    /// The sockets that reserve the ports. They get no connections, because nftables redirects the
    /// packets first.
    claims: BTreeMap<(TransportProtocol, u16), OwnedFd>,
    /// The ports that programs of the host or pods have.
    taken: BTreeMap<(TransportProtocol, u16), TakenPort>,
    /// The node ports that a load balancer has: the controller grants it a port only if it is
    /// older.
    outranked: BTreeMap<(TransportProtocol, u16), TakenPort>,
    /// The Services with TCP ports outside of the usual range.
    owners: PortOwners,
    /// Since when the ports of programs that load balancers wait for are free.
    free_since: ByPort<Instant>,
    programs: ProgramPorts,
}

impl PublishedPorts {
    /// Keeps the ports that programs had before this start free for a while.
    pub(crate) fn load(data_dir: &Path) -> Self {
        Self { programs: ProgramPorts::load(data_dir), ..Self::default() }
    }

    /// Claims the ports of these Services, and releases all others. Returns the newly found ports
    /// that programs of the host or pods have.
    pub(crate) async fn update(
        &mut self,
        network: &dyn PodNetwork,
        services: &ServicePortMap,
        pods: &PortHolders,
    ) -> Vec<TakenPort> {
        self.services = services.clone();
        let usual = NODE_PORTS.0..=NODE_PORTS.1;
        let (mut published, outranked) = owners(services);
        published.retain(|port, _| !usual.contains(&port.1) || pods.contains_key(port));
        let unusual = published.iter().filter(|((protocol, number), _)| {
            *protocol == TransportProtocol::Tcp && !usual.contains(number)
        });
        self.owners = unusual.map(|((_, number), key)| (*number, describe_service(key))).collect();
        self.claims.retain(|port, _| published.contains_key(port));
        let mut taken = BTreeMap::new();
        let free_since = std::mem::take(&mut self.free_since);
        for (port, service) in published {
            let (protocol, number) = port;
            let pod = pods.get(&port).map(|pod| format!("{number}/{protocol} is in use by {pod}"));
            let by_program = pod.is_none();
            let known =
                self.taken.get(&port).filter(|old| old.by_program && old.service == *service);
            let is_balancer =
                services.get(service).is_some_and(|one| one.external.on_node && one.port == number);
            if let Some(known) = known.filter(|_| by_program && is_balancer)
                && program_at(network, protocol, number).await.is_none()
            {
                let since = free_since.get(&port).copied().unwrap_or_else(Instant::now);
                if since.elapsed() < RESTART_TIME {
                    self.free_since.insert(port, since);
                    taken.insert(port, known.clone());
                    continue;
                }
            }
            let holder = if by_program { self.claim(network, port).await } else { pod };
            if let Some(holder) = holder {
                taken.insert(port, TakenPort::new(service, &holder, by_program));
            }
        }
        let of_programs = taken.iter().filter(|(_, taken)| taken.by_program);
        let of_programs = Vec::from_iter(of_programs.map(|(port, _)| *port));
        self.programs.save(of_programs).await;

        let mut new = Vec::new();
        for (known, now) in [(&mut self.taken, taken), (&mut self.outranked, outranked)] {
            let is_new = |(port, taken): &(&_, &TakenPort)| known.get(*port) != Some(*taken);
            new.extend(now.iter().filter(is_new).map(|(_, taken)| taken.clone()));
            *known = now;
        }
        new
    }

    /// The Service ports of the last update.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &ServicePortKey> {
        self.services.keys()
    }

    /// The Services that have TCP ports outside of the usual range.
    pub(crate) fn owners(&self) -> &PortOwners {
        &self.owners
    }

    /// Claims a port, unless that was done before. Returns the program that has it, if any.
    async fn claim(
        &mut self,
        network: &dyn PodNetwork,
        port: (TransportProtocol, u16),
    ) -> Option<String> {
        if self.claims.contains_key(&port) {
            return None;
        }
        let (protocol, number) = port;
        if self.programs.is_reserved(port) {
            let waiting = || format!("{number}/{protocol} is kept for a program that may restart");
            return Some(program_at(network, protocol, number).await.unwrap_or_else(waiting));
        }
        match claim(protocol, number) {
            Ok(socket) => {
                self.claims.insert(port, socket);
                None
            }
            // A program that only listens on a loopback address does not conflict, nor does the
            // Ingress proxy. The next update tries again.
            Err(error) => {
                debug!(%error, %protocol, number, "cannot claim a published port");
                program_at(network, protocol, number).await
            }
        }
    }

    /// Removes the node ports that programs of the host or load balancers have. Those that pods
    /// have can stay: the service table prefers host ports.
    pub(crate) fn served(&self, services: &ServicePortMap) -> ServicePortMap {
        let mut served = services.clone();
        if self.taken.is_empty() && self.outranked.is_empty() {
            return served;
        }
        for (key, service) in self.keys().filter_map(|key| services.get_key_value(key)) {
            let has_program = |number| {
                self.taken.get(&(service.protocol, number)).is_some_and(|taken| taken.by_program)
            };
            let node_port = service.node_port.filter(|number| {
                !has_program(*number) && !self.outranked.contains_key(&(service.protocol, *number))
            });
            let on_node = service.external.on_node && !has_program(service.port);
            if (node_port, on_node) != (service.node_port, service.external.on_node) {
                let mut service = VirtualService::clone(service);
                (service.node_port, service.external.on_node) = (node_port, on_node);
                served.insert(key.clone(), Arc::new(service));
            }
        }
        served
    }

    /// Whether no program can listen on this port, on any address.
    pub(crate) fn is_claimed(&self, port: &(TransportProtocol, u16)) -> bool {
        self.claims.contains_key(port)
    }

    /// Describes the ports at which clients do not reach the Services, if any.
    pub(crate) fn problem(&self) -> Option<String> {
        let taken = self.taken.values().chain(self.outranked.values());
        let messages: Vec<&str> = taken.map(|taken| taken.message.as_str()).collect();
        (!messages.is_empty()).then(|| messages.join("; "))
    }
}

impl TakenPort {
    /// `holder` is a sentence such as `80/tcp is in use by nginx (process 7)`.
    fn new(service: &ServicePortKey, holder: &str, by_program: bool) -> Self {
        let message = format!(
            "{holder}: on this node, clients reach that instead of {}; stop it, or publish another \
             port",
            describe_service(service)
        );
        Self { service: service.clone(), message, by_program }
    }
}

/// Something for each port of the node.
type ByPort<T> = BTreeMap<(TransportProtocol, u16), T>;

/// The Service that has each port of the node, and the node ports that load balancers have.
fn owners(services: &ServicePortMap) -> (ByPort<&ServicePortKey>, ByPort<TakenPort>) {
    let (mut owners, mut outranked) = (ByPort::new(), ByPort::new());
    for (key, service) in services {
        for port in ports_on_node(service) {
            let is_balancer = service.external.on_node && service.port == port.1;
            let other: &ServicePortKey = owners.entry(port).or_insert(key);
            if other != key {
                let (winner, loser) = if is_balancer { (key, other) } else { (other, key) };
                owners.insert(port, winner);
                let (protocol, number) = port;
                let holder =
                    format!("{number}/{protocol} is in use by {}", describe_service(winner));
                outranked.insert(port, TakenPort::new(loser, &holder, false));
            }
        }
    }
    (owners, outranked)
}

fn describe_service(key: &ServicePortKey) -> String {
    format!("the Service {}/{}", key.namespace, key.name)
}

/// Finds the pods that have host ports. As for programs, ports at loopback addresses do not
/// conflict.
pub(crate) fn port_holders(pod_ports: &PodPorts, assignments: &Assignments) -> PortHolders {
    let mut holders = PortHolders::new();
    for pod in assignments.pods.values() {
        let ports = pod.metadata.uid.as_ref().and_then(|uid| pod_ports.get(uid));
        let is_reached = |port: &&PodPort| port.host_ip.is_none_or(|ip| !ip.is_loopback());
        for port in ports.into_iter().flatten().filter(is_reached) {
            let holder = holders.entry((port.protocol, port.host_port));
            holder.or_insert_with(|| describe(pod));
        }
    }
    holders
}

pub(crate) fn describe(pod: &Pod) -> String {
    let meta = &pod.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    if is_docker_container(pod) {
        return format!("the container {}", docker_name(name, meta.annotations.as_ref()));
    }
    format!("the pod {}/{name}", meta.namespace.as_deref().unwrap_or_default())
}

/// Binds a socket to the port, without listening.
fn claim(protocol: TransportProtocol, port: u16) -> rustix::io::Result<OwnedFd> {
    let kind = match protocol {
        TransportProtocol::Tcp => SocketType::STREAM,
        TransportProtocol::Udp => SocketType::DGRAM,
    };
    let socket = socket_with(AddressFamily::INET, kind, SocketFlags::CLOEXEC, None)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port))?;
    Ok(socket)
}

/// The program that would lose clients, as in `80/tcp is in use by nginx (process 7)`.
async fn program_at(
    network: &dyn PodNetwork,
    protocol: TransportProtocol,
    port: u16,
) -> Option<String> {
    // The target does not matter for this check.
    let target = Ipv4Addr::UNSPECIFIED;
    let port = PodPort {
        host_ip: None,
        host_port: port,
        protocol,
        pod_ip: target,
        pod_port: port,
        is_dual_stack: false,
    };
    match network.check_ports(&[port]).await {
        Err(PodNetworkError::PortInUse(conflict)) => Some(conflict.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use pontoon_discovery::services::{ObjectMap, ServiceIndex};
    use pontoon_model::names::LABEL_DOCKER_CONTAINER;
    use pontoon_network::{Netns, Network};
    use serde_json::json;

    use super::*;
    use crate::config::NetworkConfig;
    use crate::network::NodeNetwork;
    use crate::networks::tests::FakeNetwork;
    use crate::service_ports::ServicePorts;
    use crate::services::tests::{can_run, in_namespace};

    /// The ports of a Service with these node ports.
    fn service_ports(node_ports: &[u16]) -> ServicePortMap {
        let port = |port: &u16| json!({"name": format!("p{port}"), "port": port, "nodePort": port});
        let ports: Vec<_> = node_ports.iter().map(port).collect();
        let service = json!({"metadata": {}, "spec": {"clusterIP": "10.96.0.10", "ports": ports}});
        let key = ("default".to_owned(), "web".to_owned());
        let service = Arc::new(serde_json::from_value(service).unwrap());
        let services: ObjectMap<_> = [(key, service)].into_iter().collect();
        let mut index = ServiceIndex::default();
        let changed = index.update(&services, &ObjectMap::new());
        let mut ports = ServicePorts::new("n1", pontoon_ip_family::IpFamily::V4);
        ports.update(&index, &changed);
        ports.by_key
    }

    fn served_ports(ports: &PublishedPorts, services: &ServicePortMap) -> Vec<u16> {
        ports.served(services).values().filter_map(|port| port.node_port).collect()
    }

    #[test]
    fn who_has_a_port_first_keeps_it() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let Some(ip) = pontoon_test_support::find_program("ip") else { return };
        let check = async || {
            let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
            let network = NodeNetwork::new(Network::new("test").unwrap(), config).unwrap();
            let services = service_ports(&[22, 80, 443, 30080]);
            let mut ports = PublishedPorts::default();
            let listen = |address: Ipv4Addr, port: u16| TcpListener::bind((address, port));
            let ssh = listen(Ipv4Addr::UNSPECIFIED, 22).unwrap();
            // It has no clients from outside.
            let _local = listen(Ipv4Addr::LOCALHOST, 443).unwrap();
            let no_pods = PortHolders::new();
            let new = ports.update(&network, &services, &no_pods).await;
            assert_eq!(new.len(), 1, "{new:?}");
            assert!(new[0].message.starts_with("22/tcp is in use by "), "{new:?}");
            assert_eq!(ports.problem().as_ref(), Some(&new[0].message));
            assert_eq!(served_ports(&ports, &services), [30080, 443, 80]);
            assert!(listen(Ipv4Addr::UNSPECIFIED, 80).is_err(), "the Service has it");
            assert_eq!(Vec::from_iter(ports.owners().keys()), [&22, &80, &443]);
            assert_eq!(ports.owners()[&80], "the Service default/web");
            listen(Ipv4Addr::UNSPECIFIED, 30080).unwrap();
            assert_eq!(ports.update(&network, &services, &no_pods).await, [], "it was reported");
            drop(ssh);
            ports.update(&network, &services, &no_pods).await;
            assert_eq!((ports.problem(), served_ports(&ports, &services).len()), (None, 4));
            ports.update(&network, &service_ports(&[]), &no_pods).await;
            listen(Ipv4Addr::UNSPECIFIED, 80).unwrap();
        };
        // In a new network namespace, no other program uses these ports.
        let in_namespace = || {
            let up = std::process::Command::new(&ip).args(["link", "set", "lo", "up"]).status();
            assert!(up.unwrap().success());
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(check());
        };
        Netns::create().unwrap().run(in_namespace).unwrap();
    }

    #[test]
    fn a_program_that_restarts_keeps_its_port_from_a_load_balancer() {
        if !can_run() {
            return;
        }
        in_namespace(async || {
            let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
            let network = NodeNetwork::new(Network::new("test").unwrap(), config).unwrap();
            let (key, published) = service_ports(&[2222]).get_min().cloned().unwrap();
            let mut balancer = VirtualService { node_port: None, ..(*published).clone() };
            balancer.external.on_node = true;
            let services = ServicePortMap::unit(key.clone(), Arc::new(balancer));
            let mut ports = PublishedPorts::default();
            let mut is_served_after = async |time| {
                tokio::time::advance(time).await;
                ports.update(&network, &services, &PortHolders::new()).await;
                ports.served(&services)[&key].external.on_node
            };
            tokio::time::pause();
            for _ in 0..2 {
                let ssh = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 2222)).unwrap();
                assert!(!is_served_after(RESTART_TIME).await);
                // A child process of another test may have a copy of the socket for a moment.
                rustix::net::shutdown(&ssh, rustix::net::Shutdown::Both).unwrap();
                drop(ssh);
                assert!(!is_served_after(RESTART_TIME).await, "it is found free");
                assert!(!is_served_after(RESTART_TIME / 2).await);
            }
            assert!(is_served_after(RESTART_TIME).await);
        });
    }

    #[test]
    fn a_program_keeps_its_port_if_the_daemon_starts_first_after_a_reboot() {
        if !can_run() {
            return;
        }
        in_namespace(async || {
            let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
            let network = NodeNetwork::new(Network::new("test").unwrap(), config).unwrap();
            let directory = tempfile::tempdir().unwrap();
            let services = service_ports(&[2222, 8080]);
            let no_pods = PortHolders::new();
            let ssh = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 2222)).unwrap();
            PublishedPorts::load(directory.path()).update(&network, &services, &no_pods).await;
            // A child process of another test may have a copy of the socket for a moment.
            rustix::net::shutdown(&ssh, rustix::net::Shutdown::Both).unwrap();
            drop(ssh);

            tokio::time::pause();
            let mut ports = PublishedPorts::load(directory.path());
            // The Services may arrive after the first update.
            ports.update(&network, &service_ports(&[]), &no_pods).await;
            ports.update(&network, &services, &no_pods).await;
            assert_eq!(served_ports(&ports, &services), [8080]);
            assert!(!ports.is_claimed(&(TransportProtocol::Tcp, 2222)));

            tokio::time::advance(crate::program_ports::START_TIME).await;
            ports.update(&network, &services, &no_pods).await;
            assert_eq!(served_ports(&ports, &services), [2222, 8080]);
        });
    }

    #[tokio::test]
    async fn a_load_balancer_has_its_port_before_a_node_port() {
        let mut services = service_ports(&[30080]);
        let (key, published) = services.get_min().cloned().unwrap();
        let mut balancer = VirtualService { port: 30080, node_port: None, ..(*published).clone() };
        balancer.external.on_node = true;
        for name in ["after-web", "zebra"] {
            let key = ServicePortKey { name: name.to_owned(), ..key.clone() };
            services.insert(key.clone(), Arc::new(balancer.clone()));
            let mut ports = PublishedPorts::default();
            let new = ports.update(&FakeNetwork, &services, &PortHolders::new()).await;
            let expected = format!("30080/tcp is in use by the Service default/{name}: ");
            assert!(new[0].service.name == "web" && new[0].message.starts_with(&expected));
            assert_eq!(served_ports(&ports, &services), [0; 0]);
            assert!(ports.served(&services)[&key].external.on_node);
            services.remove(&key);
        }
    }

    #[test]
    fn pods_are_named_by_their_host_ports() {
        let pod = |name: &str, labels: serde_json::Value| {
            let metadata =
                json!({"name": name, "namespace": "default", "uid": name, "labels": labels});
            let pod: Pod = serde_json::from_value(json!({"metadata": metadata})).unwrap();
            (("default".to_owned(), name.to_owned()), Arc::new(pod))
        };
        let container = pod("db", json!({LABEL_DOCKER_CONTAINER: "true"}));
        let pods = [container, pod("local", json!({})), pod("web", json!({}))];
        let assignments =
            Assignments { pods: pods.into_iter().collect(), ..Assignments::default() };
        let port = |host_ip: Option<Ipv4Addr>, host_port| PodPort {
            is_dual_stack: false,
            host_ip,
            host_port,
            protocol: TransportProtocol::Tcp,
            pod_ip: Ipv4Addr::new(10, 244, 1, 2),
            pod_port: 80,
        };
        let pod_ports = PodPorts::from([
            ("db".to_owned(), vec![port(None, 5432)]),
            ("local".to_owned(), vec![port(Some(Ipv4Addr::LOCALHOST), 81)]),
            ("web".to_owned(), vec![port(Some(Ipv4Addr::new(192, 0, 2, 1)), 80)]),
        ]);
        let expected = PortHolders::from([
            ((TransportProtocol::Tcp, 80), "the pod default/web".to_owned()),
            ((TransportProtocol::Tcp, 5432), "the container db".to_owned()),
        ]);
        assert_eq!(port_holders(&pod_ports, &assignments), expected);
    }

    #[tokio::test]
    async fn a_service_is_told_which_pod_has_its_port() {
        let services = service_ports(&[30080]);
        let port = (TransportProtocol::Tcp, 30080);
        let holders = PortHolders::from([(port, "the container web".to_owned())]);
        let mut ports = PublishedPorts::default();
        let new = ports.update(&FakeNetwork, &services, &holders).await;
        let expected = "30080/tcp is in use by the container web: on this node, clients reach that \
                        instead of the Service default/web; stop it, or publish another port";
        assert_eq!(new.iter().map(|taken| &*taken.message).collect::<Vec<_>>(), [expected]);
        assert_eq!(ports.problem().as_deref(), Some(expected));
        assert_eq!(served_ports(&ports, &services), [30080], "other addresses may reach it");
        assert_eq!(ports.update(&FakeNetwork, &services, &holders).await, [], "it was reported");
        ports.update(&FakeNetwork, &services, &PortHolders::new()).await;
        assert_eq!(ports.problem(), None);
    }
}
