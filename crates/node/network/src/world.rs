//! A test network: nodes on a switch, pods on nodes, servers in pods. Each is a real network
//! namespace, which is deleted when its value is dropped.
//!
//! The first node has the address 172.30.0.1, the bridge `br0` at 10.244.1.1, and the VXLAN device
//! `vx0`. Its pod `pod1-2` has the address 10.244.1.2. The others are numbered in the same way.

use crate::{
    Attached, Attachment, Bridge, DirectBorder, DirectPeer, DirectRoutes, ForwardGuard,
    ForwardingSettings, MachineLink, Netns, Network, OverlayPeer, PeerPaths, PortGuard,
    ServicePortKey, ServiceRules, ServiceTable, TransportProtocol, VirtualService, Vxlan,
};
use ipnet::Ipv4Net;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_test_support::{find_program, is_root};
use rustix::net::RecvFlags;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The time after which a request fails.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The port of all servers, TCP and UDP.
pub(crate) const PORT: u16 = 8080;
/// The sysctl that makes a host a router.
pub(crate) const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// The name of each node's services table, and the prefix of its other nftables tables.
pub(crate) const TABLE: &str = "pontoon-test";

/// The number of the pod that stands for a node's probe endpoint.
pub(crate) const PROBE: u8 = 254;

thread_local! {
    /// Whether the nodes of this test have direct routes to each other.
    pub(crate) static ROUTES_DIRECTLY: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn cluster_cidr() -> Ipv4Net {
    "10.244.0.0/16".parse().unwrap()
}

pub(crate) fn service_cidr() -> Ipv4Net {
    "10.96.0.0/16".parse().unwrap()
}

/// A switch (a bridge in its own namespace), the nodes on it, and another host.
pub(crate) struct NetworkWorld {
    pub(crate) switch: Netns,
    pub(crate) network: Network,
    pub(crate) nodes: Vec<WorldNode>,
    /// A host on the switch that is not a node.
    pub(crate) outside: Netns,
}

/// A node: its namespace with a pod bridge, a VXLAN device, the services' table and the usual
/// filters.
pub(crate) struct WorldNode {
    pub(crate) netns: Netns,
    pub(crate) network: Network,
    pub(crate) service_rules: ServiceRules,
    pub(crate) port_guard: PortGuard,
    pub(crate) direct_routes: DirectRoutes,
    border: Option<DirectBorder>,
    pub(crate) underlay: Ipv4Addr,
    pub(crate) subnet: Ipv4Net,
    /// With dual stack.
    pub(crate) ipv6: Option<Ipv6Prefix>,
}

/// The address of [`NetworkWorld::outside`].
pub(crate) const OUTSIDE: Ipv4Addr = Ipv4Addr::new(172, 30, 0, 200);

impl NetworkWorld {
    /// Creates the network with this number of nodes, which are peers in the overlay.
    pub(crate) async fn new(nodes: u8) -> Self {
        let switch = Netns::create().unwrap();
        let network = switch.run(|| Network::new("switch").unwrap()).unwrap();
        let address = "172.30.0.254/24".parse().unwrap();
        let bridge = Bridge { name: "sw0".to_owned(), address, mtu: 1500 };
        network.ensure_bridge(bridge).await.unwrap();
        let outside = Netns::create().unwrap();
        attach_to_switch(&network, &outside, "outside", OUTSIDE).await;
        let mut world = Self { switch, network, nodes: Vec::new(), outside };
        for number in 1..=nodes {
            let node = WorldNode::new(&world.network, number).await;
            world.nodes.push(node);
        }
        world.connect().await;
        if ROUTES_DIRECTLY.get() {
            world.connect_directly().await;
        }
        world
    }

    async fn connect_directly(&mut self) {
        let macs = self.nodes.iter().map(|node| (node.subnet, crate::mac::of(node.underlay)));
        let macs: BTreeMap<_, _> = macs.collect();
        for node in &mut self.nodes {
            // A namespace inherits the host's settings.
            shell(&node.netns, "echo 2 > /proc/sys/net/ipv4/conf/eth0/rp_filter");
            let links = node.network.links().await.unwrap();
            let link = links.iter().find(|link| link.name == "eth0").unwrap().index;
            let (bridge, mut peers) = ("br0".to_owned(), macs.clone());
            peers.remove(&node.subnet);
            node.border = Some(DirectBorder { bridge, range: node.subnet, link, peers });
            node.restrict_forwarding(default_forwarding()).await;
        }

        for node in &self.nodes {
            let peers = self.nodes.iter().filter(|peer| peer.underlay != node.underlay);
            let peers = peers.map(|peer| node.direct_peer(peer)).collect();
            assert!(node.direct_routes.set(peers, false).await.unwrap());
        }
    }

    /// Makes all nodes peers of each other.
    pub(crate) async fn connect(&self) {
        for node in &self.nodes {
            let peers = self.nodes.iter().filter(|peer| peer.underlay != node.underlay);
            let peers =
                peers.map(|p| OverlayPeer { underlay: p.underlay, subnet: p.subnet }).collect();
            node.network.set_peers("vx0", peers, PeerPaths::new()).await.unwrap();
        }
    }

    /// Syncs the same services to every node.
    pub(crate) async fn sync(&self, table: &ServiceTable) {
        for node in &self.nodes {
            node.service_rules.sync(Arc::new(table.clone())).await.unwrap();
        }
    }
}

/// Attaches a namespace to the switch.
async fn attach_to_switch(network: &Network, netns: &Netns, name: &str, address: Ipv4Addr) {
    let link = MachineLink {
        netns: netns.path(),
        host_ifname: name.to_owned(),
        ifname: "eth0".to_owned(),
        address: Ipv4Net::new(address, 24).unwrap(),
        gateway: Some("172.30.0.254".parse().unwrap()),
        mtu: 1500,
        bridge: "sw0".to_owned(),
    };
    network.attach_machine(link).await.unwrap();
}

impl WorldNode {
    async fn new(switch: &Network, number: u8) -> Self {
        let netns = Netns::create().unwrap();
        let underlay = Ipv4Addr::new(172, 30, 0, number);
        attach_to_switch(switch, &netns, &format!("node{number}"), underlay).await;
        let subnet = Ipv4Net::new(Ipv4Addr::new(10, 244, number, 0), 24).unwrap();
        let (network, service_rules) = netns
            .run(|| (Network::new("test").unwrap(), ServiceRules::new(TABLE).unwrap()))
            .unwrap();
        let port_guard = netns.run(|| PortGuard::new(&format!("{TABLE}-ports")).unwrap()).unwrap();
        network.ensure_forwarding().await.unwrap();
        let gateway = Ipv4Net::new(Ipv4Addr::new(10, 244, number, 1), 24).unwrap();
        let bridge = Bridge { name: "br0".to_owned(), address: gateway, mtu: 1450 };
        network.ensure_bridge(bridge).await.unwrap();
        let vxlan = Vxlan {
            name: "vx0".to_owned(),
            vni: 1,
            local: underlay,
            port: 4789,
            subnet,
            mtu: 1500 - Vxlan::OVERHEAD,
        };
        network.ensure_vxlan(vxlan).await.unwrap();
        network.ensure_route(service_cidr(), "br0").await.unwrap();
        let direct_routes = netns.run(|| DirectRoutes::new().unwrap()).unwrap();
        let node = Self {
            netns,
            network,
            service_rules,
            port_guard,
            direct_routes,
            border: None,
            underlay,
            subnet,
            ipv6: None,
        };
        node.restrict_forwarding(default_forwarding()).await;
        node
    }

    /// The direct route to another node.
    pub(crate) fn direct_peer(&self, other: &Self) -> DirectPeer {
        let (link, probe) = (self.border.as_ref().unwrap().link, other.address(PROBE));
        let (address, subnet) = (other.underlay, other.subnet);
        DirectPeer { link, address, subnet, probe, is_chosen: true, mtu: None }
    }

    /// Creates the table that restricts what the node forwards.
    pub(crate) async fn restrict_forwarding(&self, forwarding: ForwardingSettings) -> ForwardGuard {
        let create = || ForwardGuard::new(&format!("{TABLE}-forward"), forwarding).unwrap();
        let guard = self.netns.run(create).unwrap().with_direct(self.border.clone());
        guard.ensure(self.network.host_forwarding().await.unwrap()).await.unwrap();
        guard
    }

    /// Lets the port guard filter all pods of the node.
    pub(crate) async fn update_port_guard(&self) {
        let attached = self.network.attachments().await.unwrap();
        let address = |port: &Attached| {
            // The tag is `uid-<node>-<pod>`.
            let number = port.tag.rsplit('-').next()?.parse().ok()?;
            Some((port.index, self.address(number)))
        };
        let ports: BTreeMap<_, _> = attached.iter().filter_map(address).collect();
        if let Some(prefix) = self.ipv6 {
            let pods = ports.values().map(|pod| prefix.address(*pod)).collect();
            self.network.set_ipv6_pods("br0", pods).await.unwrap();
        }
        self.port_guard.set(ports, self.ipv6).await.unwrap();
    }

    /// The address of the pod with this number; 1 is the node's own on the pod bridge.
    pub(crate) fn address(&self, number: u8) -> Ipv4Addr {
        let [a, b, node, _] = self.subnet.network().octets();
        Ipv4Addr::new(a, b, node, number)
    }

    /// Enables or disables `br_netfilter`, with which NAT also happens inside bridges. The default
    /// differs between hosts.
    pub(crate) fn set_bridge_netfilter(&self, enabled: bool) {
        let path = "/proc/sys/net/bridge/bridge-nf-call-iptables";
        let write = || fs::write(path, if enabled { "1" } else { "0" });
        if let Err(error) = self.netns.run(write).unwrap() {
            println!("cannot set bridge-nf-call-iptables: {error}");
        }
    }

    /// Adds a pod with a server. The number is the last byte of its address.
    pub(crate) async fn add_pod(&self, number: u8) -> WorldPod {
        let netns = Netns::create().unwrap();
        let (node, address) = (self.subnet.network().octets()[2], self.address(number));
        let attachment = Attachment {
            ipv6: self.ipv6.map(|prefix| prefix.address(address)),
            netns: netns.path(),
            host_ifname: format!("pod{node}-{number}"),
            ifname: "eth0".to_owned(),
            address: Ipv4Net::new(address, 24).unwrap(),
            gateway: self.address(1),
            mtu: 1450,
            bridge: "br0".to_owned(),
            tag: format!("uid-{node}-{number}"),
        };
        self.network.attach(attachment).await.unwrap();
        self.update_port_guard().await;
        let name = format!("pod{node}-{number}");
        let server = EchoServer::start(&netns, &name);
        WorldPod { _server: server, netns, address, name }
    }
}

/// The default forwarding settings of a node.
pub(crate) fn default_forwarding() -> ForwardingSettings {
    ForwardingSettings {
        cluster_cidr: cluster_cidr(),
        service_cidr: service_cidr(),
        devices: vec!["br0".to_owned(), "vx0".to_owned()],
        vxlan_device: "vx0".to_owned(),
        vxlan_port: 4789,
        vni: 1,
        vxlan_to: Vec::new(),
        from: Vec::new(),
        metadata: false,
    }
}

/// A pod with an [`EchoServer`] of the same name.
pub(crate) struct WorldPod {
    _server: EchoServer,
    pub(crate) netns: Netns,
    pub(crate) address: Ipv4Addr,
    pub(crate) name: String,
}

impl WorldPod {
    /// The address and port of its server.
    pub(crate) fn target(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, PORT)
    }
}

/// A server on [`PORT`], TCP and UDP, that responds with its name and the client's address. It
/// stops when it is dropped.
pub(crate) struct EchoServer {
    tcp: TcpListener,
    udp: UdpSocket,
    threads: Vec<JoinHandle<()>>,
}

impl EchoServer {
    pub(crate) fn start(netns: &Netns, name: &str) -> Self {
        let any = (Ipv6Addr::UNSPECIFIED, PORT);
        let bind = || (TcpListener::bind(any).unwrap(), UdpSocket::bind(any).unwrap());
        let (tcp, udp) = netns.run(bind).unwrap();
        let (listener, name_tcp) = (tcp.try_clone().unwrap(), name.to_owned());
        let (socket, name_udp) = (udp.try_clone().unwrap(), name.to_owned());
        let threads = vec![
            thread::spawn(move || {
                // The standard library's `accept` can panic when its socket is shut down.
                while let Ok(stream) = rustix::net::accept(&listener) {
                    let mut stream = TcpStream::from(stream);
                    let Ok(client) = stream.peer_addr() else { continue };
                    let name = name_tcp.clone();
                    // Clients may keep connections open, so each has its own thread.
                    thread::spawn(move || {
                        let mut byte = [0];
                        while stream.read_exact(&mut byte).is_ok() && byte[0] != b'\n' {}
                        stream
                            .write_all(format!("{name} {}", client.ip().to_canonical()).as_bytes())
                    });
                }
            }),
            thread::spawn(move || {
                let mut bytes = [0; 64];
                // So can its `recv_from`. There is no client if the socket was shut down.
                while let Ok((length, _, Some(client))) =
                    rustix::net::recvfrom(&socket, bytes.as_mut_slice(), RecvFlags::empty())
                {
                    let Ok(client) = SocketAddr::try_from(client) else { return };
                    let text = String::from_utf8_lossy(&bytes[..length]).into_owned();
                    let response = format!("{name_udp} {} {text}", client.ip().to_canonical());
                    if socket.send_to(response.as_bytes(), client).is_err() {
                        return;
                    }
                }
            }),
        ];
        Self { tcp, udp, threads }
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        // Shutting down an unconnected socket returns an error, but wakes its readers.
        rustix::net::shutdown(&self.tcp, rustix::net::Shutdown::Both).unwrap();
        assert!(rustix::net::shutdown(&self.udp, rustix::net::Shutdown::Both).is_err());
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
    }
}

/// Whether the test runs as root and has these programs. If not, it is reported as skipped.
pub(crate) fn is_root_with(programs: &[&str]) -> bool {
    is_root() && programs.iter().all(|program| find_program(program).is_some())
}

/// Runs a shell command in a namespace; returns its output.
pub(crate) fn shell(netns: &Netns, line: &str) -> String {
    shell_with_input(netns, line, "")
}

/// Runs a shell command that reads this input.
pub(crate) fn shell_with_input(netns: &Netns, line: &str, input: &str) -> String {
    let script = format!("PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin\n{line}");
    let run = || {
        let mut command = Command::new("sh");
        command.args(["-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    };
    let output = netns.run(run).unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Sends a request by TCP; the response is "server-name client-address".
pub(crate) fn request(from: &Netns, to: impl Into<SocketAddr> + Send) -> io::Result<String> {
    from.run(|| {
        let mut stream = connect(to)?;
        request_on(&mut stream)
    })
    .unwrap()
}

/// Opens a connection and keeps it open.
pub(crate) fn open_connection(from: &Netns, to: SocketAddrV4) -> io::Result<TcpStream> {
    from.run(|| connect(to)).unwrap()
}

fn connect(to: impl Into<SocketAddr>) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to.into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends a request on an open connection.
pub(crate) fn request_on(stream: &mut TcpStream) -> io::Result<String> {
    stream.write_all(b"\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// The name of the server in a response.
pub(crate) fn server_name(response: io::Result<String>) -> String {
    response.unwrap().split(' ').next().unwrap_or_default().to_owned()
}

/// A UDP socket in a namespace that is connected to one address.
pub(crate) fn udp_socket(from: &Netns, to: SocketAddrV4) -> UdpSocket {
    let socket = from.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap()).unwrap();
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

/// Sends a datagram, and returns the next one that arrives. An [`EchoServer`] responds with
/// "server-name client-address text".
pub(crate) fn exchange(socket: &UdpSocket, text: &str) -> io::Result<String> {
    socket.send(text.as_bytes())?;
    let mut bytes = [0; 128];
    let length = socket.recv(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

/// The key of the only port of a service.
pub(crate) fn key(name: &str) -> ServicePortKey {
    ServicePortKey {
        namespace: "default".to_owned(),
        name: name.to_owned(),
        port: "http".to_owned(),
    }
}

/// A TCP service at port 80 of this address.
pub(crate) fn service(ip: [u8; 4], backends: &[&WorldPod]) -> VirtualService {
    VirtualService {
        ip: ip.into(),
        protocol: TransportProtocol::Tcp,
        port: 80,
        node_port: None,
        backends: backends.iter().map(|pod| pod.target().into()).collect(),
        local_backends: Vec::new(),
        external_local: false,
        internal_local: false,
        awaits_backend: false,
        keep_client_address: false,
        affinity: None,
        external: crate::ExternalAccess::default(),
        exclusive_addresses: None,
    }
}

/// The desired state with these services, by name.
pub(crate) fn table<const N: usize>(services: [(&str, VirtualService); N]) -> ServiceTable {
    let services_by_key =
        services.into_iter().map(|(name, service)| (key(name), Arc::new(service))).collect();
    ServiceTable {
        cluster_cidr: cluster_cidr().into(),
        service_cidr: Some(service_cidr().into()),
        round_robin_max: usize::MAX,
        services: services_by_key,
        host_ports: BTreeSet::new(),
        kept_ports: BTreeSet::new(),
    }
}
