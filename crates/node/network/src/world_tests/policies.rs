//! The policy guard ([`PolicyGuard`]). A packet counts as blocked when the counter of a pod's chain
//! has it.

use super::frames::{Datagram, keep_order, send};
use super::return_paths::{NODE_PORT, published};
use crate::PolicyDirection::{self, Egress, Ingress};
use crate::world::{
    EchoServer, NetworkWorld, OUTSIDE, PORT, TABLE, WorldNode, WorldPod, is_root_with,
    open_connection, request, request_on, service, shell, table, udp_socket,
};
use crate::{
    Netns, PolicyGuard, PolicyPeers, PolicyPorts, PolicyRule, PolicyTable, TransportProtocol,
    VirtualService, mac,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

const TCP: u8 = 6;
const UDP: u8 = 17;
const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);

/// The guard of a node, and its desired state.
struct Guarded<'a> {
    node: &'a WorldNode,
    guard: PolicyGuard,
    table: PolicyTable,
}

impl<'a> Guarded<'a> {
    fn new(node: &'a WorldNode) -> Self {
        let guard = node.netns.run(|| PolicyGuard::new(&format!("{TABLE}-policy")).unwrap());
        let (pods, sets) = Default::default();
        Self {
            node,
            guard: guard.unwrap(),
            table: PolicyTable { ipv6: None, subnet: node.subnet, pods, sets },
        }
    }

    async fn allow(&mut self, pod: &WorldPod, direction: PolicyDirection, rules: &[PolicyRule]) {
        self.table.pods.insert((direction, pod.address), rules.into());
        self.sync().await;
    }

    async fn fill(&mut self, set: &str, members: &[(Ipv4Addr, u16)]) {
        let members = members.iter().map(|(address, port)| SocketAddrV4::new(*address, *port));
        self.table.sets.insert(set.into(), members.collect());
        self.sync().await;
    }

    async fn sync(&self) {
        self.guard.set(Arc::new(self.table.clone())).await.unwrap();
    }

    fn listing(&self) -> String {
        shell(&self.node.netns, &format!("nft -a list table ip {TABLE}-policy"))
    }

    /// The number of packets that the pods' chains have dropped.
    fn dropped(&self) -> u64 {
        let listing = self.listing();
        let counts = listing.split("counter packets ").skip(1);
        counts.map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    /// Sends the first packet of a connection. Returns whether it was answered, or else dropped.
    fn passes(&self, from: &Netns, protocol: u8, to: SocketAddrV4) -> bool {
        let before = self.dropped();
        let (kind, event) = match protocol {
            TCP => (SocketType::STREAM, PollFlags::OUT),
            _ => (SocketType::DGRAM, PollFlags::IN),
        };
        let open =
            || rustix::net::socket_with(AddressFamily::INET, kind, SocketFlags::NONBLOCK, None);
        let socket = from.run(open).unwrap().unwrap();
        if rustix::net::connect(&socket, &to).is_ok() && protocol == UDP {
            rustix::io::write(&socket, b"hello").unwrap();
        }
        let began = Instant::now();
        loop {
            let mut polled = [PollFd::new(&socket, event)];
            if poll(&mut polled, Some(&Timespec { tv_sec: 0, tv_nsec: 5_000_000 })).unwrap() > 0 {
                assert_eq!(polled[0].revents(), event, "an error from {to}");
                return true;
            }
            if self.dropped() > before {
                return false;
            }
            assert!(began.elapsed() < Duration::from_secs(20), "neither answered nor dropped");
        }
    }

    /// Whether TCP and UDP pass.
    fn both(&self, from: &Netns, to: SocketAddrV4) -> [bool; 2] {
        [TCP, UDP].map(|protocol| self.passes(from, protocol, to))
    }
}

fn rule(peers: PolicyPeers, ports: PolicyPorts) -> PolicyRule {
    PolicyRule { peers, ports }
}

/// Services for TCP and UDP at [`VIP`], of which the first has a node port.
async fn serve(world: &NetworkWorld, pod: &WorldPod) {
    let udp = service(VIP.ip().octets(), &[pod]);
    let udp = VirtualService { protocol: TransportProtocol::Udp, ..udp };
    world.sync(&table([("tcp", published(pod)), ("udp", udp)])).await;
}

#[tokio::test]
pub(super) async fn ingress_rules_hold_on_the_node_across_nodes_and_through_services() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let (server, near) = (node.add_pod(2).await, node.add_pod(3).await);
    let far = world.nodes[1].add_pod(2).await;
    serve(&world, &server).await;
    let mut guarded = Guarded::new(node);
    let clients = PolicyPeers::Set("clients".into());
    let ports = [PolicyPorts::Range(TCP, PORT - 1, PORT + 1), PolicyPorts::Range(UDP, 1, PORT - 1)];
    let rules = ports.map(|ports| rule(clients.clone(), ports));
    guarded.allow(&server, Ingress, &rules).await;
    for (allowed, denied, has_bridge_netfilter) in [(&near, &far, false), (&far, &near, true)] {
        node.set_bridge_netfilter(has_bridge_netfilter);
        guarded.fill("clients", &[(allowed.address, 0)]).await;
        for to in [server.target(), VIP] {
            assert_eq!(guarded.both(&allowed.netns, to), [true, false], "to {to}");
            assert_eq!(guarded.both(&denied.netns, to), [false, false], "to {to}");
            assert_eq!(guarded.both(&node.netns, to), [true, true], "from its node");
            assert_eq!(guarded.both(&server.netns, to), [true, true], "from itself");
        }
        assert_eq!(guarded.both(&server.netns, denied.target()), [true, true], "responses");
    }
    let node_port = SocketAddrV4::new(node.underlay, NODE_PORT);
    assert!(!guarded.passes(&world.outside, TCP, node_port));
    let outside = rule(
        PolicyPeers::Range(Ipv4Addr::new(172, 30, 0, 9).into(), OUTSIDE.into()),
        PolicyPorts::Any,
    );
    guarded.allow(&server, Ingress, &[outside]).await;
    assert!(guarded.passes(&world.outside, TCP, node_port));
    assert!(!guarded.passes(&world.nodes[1].netns, TCP, server.target()), "from another node");
    // Updates leave nothing behind, and have not replaced the table.
    let listing = guarded.listing();
    assert!(!listing.contains("peers-") && !listing.contains("rules-2 "), "{listing}");
    assert_eq!(listing.matches("chain rules-").count(), 1, "{listing}");
    shell(&node.netns, &format!("nft flush table ip {TABLE}-policy"));
    assert!(request(&far.netns, server.target()).is_ok());
    guarded.sync().await;
    assert!(!guarded.passes(&far.netns, TCP, server.target()), "the table is restored");
    guarded.table.pods.clear();
    guarded.sync().await;
    assert!(!shell(&node.netns, "nft list tables").contains("-policy"));
}

#[tokio::test]
pub(super) async fn egress_rules_hold_for_pods_the_node_and_the_outside() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let (client, near) = (node.add_pod(2).await, node.add_pod(3).await);
    let far = world.nodes[1].add_pod(2).await;
    serve(&world, &far).await;
    let _servers = [&world.outside, &node.netns].map(|netns| EchoServer::start(netns, "host"));
    let hosts = [OUTSIDE, node.address(1)].map(|address| SocketAddrV4::new(address, PORT));
    let mut guarded = Guarded::new(node);
    guarded.fill("named", &[(far.address, PORT), (near.address, PORT + 1)]).await;
    let named = rule(PolicyPeers::Any, PolicyPorts::Set(UDP, "named".into()));
    guarded.allow(&client, Egress, &[named]).await;
    for to in [far.target(), VIP] {
        assert_eq!(guarded.both(&client.netns, to), [false, true], "to {to}");
    }
    for to in [near.target(), hosts[0], hosts[1]] {
        assert_eq!(guarded.both(&client.netns, to), [false, false], "to {to}");
    }
    for from in [&far.netns, &node.netns] {
        assert_eq!(guarded.both(from, client.target()), [true, true], "responses");
    }
    guarded.allow(&client, Egress, &[rule(PolicyPeers::Any, PolicyPorts::Any)]).await;
    for to in [near.target(), hosts[0], hosts[1]] {
        assert_eq!(guarded.both(&client.netns, to), [true, true], "to {to}");
    }
    guarded.allow(&near, Ingress, &[]).await;
    assert_eq!(guarded.both(&client.netns, near.target()), [false, false], "both ends decide");
}

#[tokio::test]
async fn only_a_stricter_rule_stops_an_established_connection() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (server, kept, lost) =
        (node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await);
    world.sync(&table([])).await;
    let [mut first, mut second] =
        [&kept, &lost].map(|pod| open_connection(&pod.netns, server.target()).unwrap());
    let mut guarded = Guarded::new(node);
    guarded.fill("clients", &[(kept.address, 0), (lost.address, 0)]).await;
    let clients = rule(PolicyPeers::Set("clients".into()), PolicyPorts::Any);
    guarded.allow(&server, Ingress, &[clients]).await;
    assert!(guarded.passes(&lost.netns, TCP, server.target()), "the verdict is remembered");
    guarded.fill("clients", &[(kept.address, 0)]).await;
    second.write_all(b"\n").unwrap();
    assert!(request_on(&mut first).is_ok());
    assert!(!guarded.passes(&lost.netns, TCP, server.target()));
    second.set_nonblocking(true).unwrap();
    assert_eq!(second.peek(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

/// With raw sockets, a pod can send frames to another one on its bridge.
#[tokio::test]
async fn frames_and_broadcasts_do_not_bypass_the_rules() {
    if !is_root_with(&["nft"]) {
        return;
    }
    keep_order();
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (pod, server) = (node.add_pod(2).await, node.add_pod(3).await);
    let listener = server.netns.run(|| UdpSocket::bind("0.0.0.0:9000").unwrap()).unwrap();
    listener.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    // Whether the frame arrives. The node's own datagram comes after it.
    let arrives = |address| {
        let datagram = Datagram {
            source_mac: mac::of(pod.address),
            destination_mac: mac::of(server.address),
            source: SocketAddrV4::new(pod.address, 9000),
            destination: SocketAddrV4::new(address, 9000),
            text: "direct",
        };
        send(&pod.netns, &datagram.frame());
        udp_socket(&node.netns, SocketAddrV4::new(server.address, 9000)).send(b"end").unwrap();
        let is_direct = || listener.recv(&mut [0; 16]).unwrap() != b"end".len();
        is_direct() && !is_direct()
    };
    let addresses = [server.address, Ipv4Addr::BROADCAST];
    for address in addresses {
        // Frames may be lost, so they are sent repeatedly.
        assert!((0..50).any(|_| arrives(address)), "without the guard");
    }
    for (filtered, direction) in [(&server, Ingress), (&pod, Egress)] {
        Guarded::new(node).allow(filtered, direction, &[]).await;
        assert!(!(0..10).any(|_| addresses.into_iter().any(arrives)));
    }
}
