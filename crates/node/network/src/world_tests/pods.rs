//! The pod guard ([`PodGuard`]): isolated pods refuse connections from other pods, and internal
//! ones connect to nothing but the node's DNS server.

use super::frames::{Datagram, keep_order, send};
use super::return_paths::{NODE_PORT, published, set_return_paths};
use crate::segments::{PodGuard, PodGuardRules};
use crate::world::{
    EchoServer, NetworkWorld, OUTSIDE, PORT, TABLE, WorldNode, WorldPod, cluster_cidr, exchange,
    is_root_with, request, server_name, service, shell, table, udp_socket,
};
use crate::{HostPortForward, Netns, TransportProtocol, VirtualService, mac};
use pontoon_test_support::is_root;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);
const HOST_PORT: u16 = 8001;

fn guard(node: &WorldNode) -> PodGuard {
    node.netns.run(|| PodGuard::new(&format!("{TABLE}-pods")).unwrap()).unwrap()
}

/// The rules of a node for these pods.
fn rules(world: &NetworkWorld, isolated: &[&WorldPod], internal: &[&WorldPod]) -> PodGuardRules {
    let addresses = |pods: &[&WorldPod]| pods.iter().map(|pod| pod.address).collect();
    let nodes = world.nodes.iter();
    PodGuardRules {
        ipv6: None,
        links: None,
        isolated: addresses(isolated),
        internal: addresses(internal),
        nodes: nodes.flat_map(|node| [node.underlay, node.address(0), node.address(1)]).collect(),
        cluster: cluster_cidr(),
        services: "10.96.0.0/16".parse().unwrap(),
        dns: world.nodes[0].address(1),
    }
}

fn check_refused(from: &Netns, to: SocketAddrV4) {
    assert_eq!(request(from, to).unwrap_err().kind(), ErrorKind::ConnectionRefused, "to {to}");
}

#[tokio::test]
pub(super) async fn isolated_pods_accept_nodes_and_published_ports_but_no_pods() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [node, other] = [&world.nodes[0], &world.nodes[1]];
    let (isolated, neighbour, far) =
        (node.add_pod(2).await, node.add_pod(3).await, other.add_pod(2).await);
    let mut services = table([("web", published(&isolated))]);
    let (protocol, target) = (TransportProtocol::Tcp, isolated.target());
    services.host_ports.insert(HostPortForward {
        host_ip: None,
        protocol,
        port: HOST_PORT,
        target: target.into(),
    });
    world.sync(&services).await;
    set_return_paths(&world).await;
    let guard = guard(node);
    guard.set(rules(&world, &[&isolated], &[])).await.unwrap();
    for from in [&neighbour, &far] {
        check_refused(&from.netns, isolated.target());
        check_refused(&from.netns, VIP);
        assert_eq!(server_name(request(&isolated.netns, from.target())), from.name);
    }
    let at = |node: &WorldNode, port| SocketAddrV4::new(node.underlay, port);
    for (from, to) in [
        (&node.netns, isolated.target()),
        (&other.netns, isolated.target()),
        (&node.netns, VIP),
        (&world.outside, at(node, NODE_PORT)),
        (&neighbour.netns, at(node, NODE_PORT)),
        (&neighbour.netns, at(other, NODE_PORT)),
        (&neighbour.netns, at(node, HOST_PORT)),
        (&far.netns, at(node, NODE_PORT)),
        (&far.netns, at(other, NODE_PORT)),
        (&isolated.netns, at(node, NODE_PORT)),
    ] {
        assert_eq!(server_name(request(from, to)), isolated.name, "to {to}");
    }
    // An update restores what another program has removed.
    shell(&node.netns, "nft flush ruleset");
    assert_eq!(server_name(request(&far.netns, isolated.target())), isolated.name);
    guard.set(rules(&world, &[&isolated], &[])).await.unwrap();
    check_refused(&far.netns, isolated.target());
    assert!(guard.remove().await.unwrap() && !guard.remove().await.unwrap());
    assert_eq!(server_name(request(&far.netns, isolated.target())), isolated.name);
}

#[tokio::test]
async fn a_link_passes_both_restrictions_and_outlives_its_daemon() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let [primary, standby, other] =
        [node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await];
    let without_links = rules(&world, &[&primary, &standby], &[&standby]);
    let link = crate::PodLink { client: standby.address, server: primary.address, port: PORT };

    for links in [Some([link].into()), None] {
        guard(node).set(PodGuardRules { links, ..without_links.clone() }).await.unwrap();
        assert_eq!(server_name(request(&standby.netns, primary.target())), primary.name);
        check_refused(&other.netns, primary.target());
        check_refused(&standby.netns, other.target());
    }

    guard(node).set(PodGuardRules { links: Some([].into()), ..without_links }).await.unwrap();
    check_refused(&standby.netns, primary.target());
}

#[tokio::test]
pub(super) async fn internal_pods_connect_only_to_the_dns_server() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let (internal, far) = (node.add_pod(2).await, world.nodes[1].add_pod(2).await);
    world.sync(&table([])).await;
    let _outside = EchoServer::start(&world.outside, "outside");
    let _node = EchoServer::start(&node.netns, "node");
    let dns = SocketAddrV4::new(node.address(1), 53);
    let dns_server = node.netns.run(|| UdpSocket::bind(dns).unwrap()).unwrap();
    dns_server.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let guard = guard(node);
    let targets = [OUTSIDE, node.underlay, node.address(1), far.address];
    let targets = targets.map(|address| SocketAddrV4::new(address, PORT));
    for to in targets {
        assert!(request(&internal.netns, to).is_ok(), "to {to}");
    }
    guard.set(rules(&world, &[], &[&internal])).await.unwrap();
    for to in targets {
        check_refused(&internal.netns, to);
    }
    udp_socket(&internal.netns, dns).send(b"name").unwrap();
    assert_eq!(dns_server.recv(&mut [0; 16]).unwrap(), 4);
    // If another program has port 53, the DNS server has another port of the same address.
    let redirect = |protocol| VirtualService {
        protocol,
        port: dns.port(),
        backends: vec![SocketAddrV4::new(*dns.ip(), PORT).into()],
        ..service(dns.ip().octets(), &[])
    };
    let [tcp, udp] = [TransportProtocol::Tcp, TransportProtocol::Udp].map(redirect);
    world.sync(&table([("tcp", tcp), ("udp", udp)])).await;
    for from in [&internal.netns, &node.netns] {
        assert_eq!(server_name(request(from, dns)), "node");
        // The socket receives only what comes from port 53 of the address.
        assert_eq!(server_name(exchange(&udp_socket(from, dns), "name")), "node");
    }
    check_refused(&internal.netns, SocketAddrV4::new(*dns.ip(), PORT));
    for from in [&node.netns, &far.netns] {
        assert_eq!(server_name(request(from, internal.target())), internal.name);
    }
}

/// With raw sockets, a pod can send frames to another one on its bridge.
#[tokio::test]
async fn frames_do_not_bypass_the_guard() {
    if !is_root() {
        return;
    }
    keep_order();
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (pod, isolated) = (node.add_pod(2).await, node.add_pod(3).await);
    let to = SocketAddrV4::new(isolated.address, 9000);
    let listener = isolated.netns.run(|| UdpSocket::bind(to).unwrap()).unwrap();
    listener.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let datagram = Datagram {
        source_mac: mac::of(pod.address),
        destination_mac: mac::of(isolated.address),
        source: SocketAddrV4::new(pod.address, 9000),
        destination: to,
        text: "direct",
    };
    let frame = datagram.frame();
    // Whether the frame arrives. The node's own datagram comes after it.
    let arrives = || {
        send(&pod.netns, &frame);
        udp_socket(&node.netns, to).send(b"end").unwrap();
        let mut bytes = [0; 16];
        let length = listener.recv(&mut bytes).unwrap();
        if &bytes[..length] == b"end" {
            return false;
        }
        listener.recv(&mut bytes).unwrap();
        true
    };
    // Frames may be lost, so they are sent repeatedly.
    assert!((0..50).any(|_| arrives()), "without the guard");
    let guard = guard(node);
    for (isolated, internal) in [(&[&isolated][..], &[][..]), (&[][..], &[&pod][..])] {
        guard.set(rules(&world, isolated, internal)).await.unwrap();
        assert!(!(0..10).any(|_| arrives()));
    }
    guard.remove().await.unwrap();
    let response = exchange(&udp_socket(&node.netns, pod.target()), "hello").unwrap();
    assert!(response.ends_with("hello"), "{response}");
}
