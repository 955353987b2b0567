//! Tests of which packets a node forwards between pods, other hosts and the host's networks.

use super::frames::{keep_order, send_vxlan_batch, vxlan};
use crate::world::{
    EchoServer, IP_FORWARD, NetworkWorld, OUTSIDE, PORT, TABLE, WorldNode, WorldPod,
    default_forwarding, exchange, is_root_with, open_connection, request, server_name, service,
    shell, table, udp_socket,
};
use crate::{
    Bridge, ForwardingSettings, HostForwarding, HostPortForward, MachineLink, Netns, Network,
    NetworkWatch, TransportProtocol,
};
use ipnet::Ipv4Net;
use pontoon_test_support::is_root;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::time::Duration;

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);
const NODE_PORT: u16 = 30_080;
const HOST_PORT: u16 = 8000;
const METADATA: [Ipv4Addr; 4] = [
    Ipv4Addr::new(169, 254, 169, 254),
    Ipv4Addr::new(168, 63, 129, 16),
    Ipv4Addr::new(100, 100, 100, 200),
    Ipv4Addr::new(192, 0, 0, 192),
];

#[tokio::test]
async fn pods_cannot_send_vxlan_packets_to_other_nodes() {
    if !is_root() {
        return;
    }
    keep_order();
    let world = NetworkWorld::new(1).await;
    world.sync(&table([])).await;
    let node = &world.nodes[0];
    let pod = node.add_pod(2).await;
    // This address stands for another node, which accepts VXLAN packets from this one.
    let bind = || UdpSocket::bind((OUTSIDE, 4789)).unwrap();
    let other = world.outside.run(bind).unwrap();
    other.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let to = SocketAddrV4::new(OUTSIDE, 4789);
    // The pod sends our VNI alone, and behind another program's. The node's own packet comes last.
    let received_vnis = || {
        udp_socket(&pod.netns, to).send(&vxlan(1, b"frame")).unwrap();
        send_vxlan_batch(&udp_socket(&pod.netns, to), &[2, 1, 4097], b"frame");
        udp_socket(&node.netns, to).send(&vxlan(9, b"frame")).unwrap();

        let mut vnis = Vec::new();
        let mut bytes = [0; 128];
        while vnis.last() != Some(&9) {
            let (_, from) = other.recv_from(&mut bytes).unwrap();
            assert_eq!(from.ip(), node.underlay, "the packet is masqueraded");
            vnis.push(u32::from_be_bytes([0, bytes[4], bytes[5], bytes[6]]));
        }
        vnis
    };
    assert_eq!(received_vnis(), [9]);

    let allowed = ForwardingSettings { vxlan_to: vec![OUTSIDE.into()], ..default_forwarding() };
    node.restrict_forwarding(allowed).await;
    assert_eq!(received_vnis(), [1, 2, 1, 4097, 9], "to an allowed address");

    let guard = node.restrict_forwarding(default_forwarding()).await;
    assert_eq!(received_vnis(), [9]);
    assert!(guard.remove().await.unwrap() && !guard.remove().await.unwrap());
    assert_eq!(received_vnis(), [1, 2, 1, 4097, 9], "without the guard");
}

/// Adds a pod with a node port and a host port. The host outside gets routes to pods and services.
async fn add_pod_with_ports(world: &NetworkWorld) -> WorldPod {
    let pod = world.nodes[0].add_pod(2).await;
    let mut hello = service(VIP.ip().octets(), &[&pod]);
    (hello.protocol, hello.node_port) = (TransportProtocol::Udp, Some(NODE_PORT));
    let mut desired = table([("hello", hello)]);
    let target = pod.target();
    let port = HostPortForward {
        host_ip: None,
        protocol: TransportProtocol::Udp,
        port: HOST_PORT,
        target: target.into(),
    };
    desired.host_ports.insert(port);
    world.sync(&desired).await;
    for range in ["10.244.0.0/16", "10.96.0.0/16"] {
        shell(&world.outside, &format!("ip route add {range} via 172.30.0.1"));
    }
    pod
}

#[tokio::test]
pub(super) async fn other_hosts_reach_pods_only_by_node_ports_and_host_ports() {
    if !is_root_with(&["ip", "nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let pod = add_pod_with_ports(&world).await;
    let targets = [pod.target(), VIP, SocketAddrV4::new(node.address(1), NODE_PORT)];
    let sockets = targets.map(|to| udp_socket(&world.outside, to));
    for socket in &sockets {
        socket.send(b"dropped").unwrap();
    }
    let far = world.nodes[1].add_pod(2).await;
    for (from, to) in [
        (&world.outside, SocketAddrV4::new(node.underlay, NODE_PORT)),
        (&world.outside, SocketAddrV4::new(node.underlay, HOST_PORT)),
        (&node.netns, VIP),
        (&world.nodes[1].netns, VIP),
        (&world.nodes[1].netns, pod.target()),
        (&far.netns, VIP),
        (&far.netns, pod.target()),
    ] {
        assert_eq!(server_name(exchange(&udp_socket(from, to), "hello")), pod.name, "{to}");
    }
    let from = vec!["192.0.2.0/24".parse().unwrap(), "172.30.0.0/24".parse().unwrap()];
    node.restrict_forwarding(ForwardingSettings { from, ..default_forwarding() }).await;
    for (socket, to) in sockets.iter().zip(targets) {
        // If the dropped packet had arrived, its response would come first.
        let response = exchange(socket, "allowed").unwrap();
        assert!(response.ends_with(" allowed"), "{to}: {response}");
    }
    let listing = shell(&node.netns, "nft list table ip pontoon-test-forward");
    let rule = "iifname != \"br0\" iifname != \"vx0\" iifgroup != 2377 ct state new ct original ip daddr 10.96.0.0/16 drop";
    assert!(listing.contains(rule), "{listing}");
}

#[tokio::test]
async fn pods_cannot_reach_the_metadata_service_unless_allowed() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pod = add_pod_with_ports(&world).await;
    // The addresses are those of a server of this test, on a switch without an uplink.
    for address in METADATA {
        shell(&world.outside, &format!("ip address add {address}/32 dev eth0"));
        shell(&node.netns, &format!("ip route add {address}/32 dev eth0"));
    }
    let _server = EchoServer::start(&world.outside, "metadata");
    for address in METADATA {
        let to = SocketAddrV4::new(address, PORT);
        assert_eq!(server_name(request(&node.netns, to)), "metadata");
        let refused = request(&pod.netns, to).unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused, "{to}");
    }
    // Some clouds have their DNS server there, and probe node ports from there.
    for address in &METADATA[..2] {
        let dns = SocketAddrV4::new(*address, 53);
        let bind = || (UdpSocket::bind(dns).unwrap(), TcpListener::bind(dns).unwrap());
        let (dns_server, _listener) = world.outside.run(bind).unwrap();
        dns_server.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        udp_socket(&pod.netns, dns).send(b"name").unwrap();
        assert_eq!(dns_server.recv(&mut [0; 16]).unwrap(), 4, "{dns}");
        open_connection(&pod.netns, dns).unwrap();
        let bind = || UdpSocket::bind((*address, 0)).unwrap();
        let load_balancer = world.outside.run(bind).unwrap();
        load_balancer.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        load_balancer.connect((node.underlay, NODE_PORT)).unwrap();
        assert_eq!(server_name(exchange(&load_balancer, "probe")), pod.name);
    }
    node.restrict_forwarding(ForwardingSettings { metadata: true, ..default_forwarding() }).await;
    for address in METADATA {
        let to = SocketAddrV4::new(address, PORT);
        assert_eq!(server_name(request(&pod.netns, to)), "metadata");
    }
}

/// A machine with the address 192.0.`network`.`number`, behind a bridge of the node. Only this node
/// is connected to that network.
async fn machine(node: &WorldNode, [network, number]: [u8; 2]) -> Netns {
    let address = |last| Ipv4Net::new(Ipv4Addr::new(192, 0, network, last), 24).unwrap();
    let name = format!("br{network}");
    let bridge = Bridge { name: name.clone(), address: address(1), mtu: 1500 };
    node.network.ensure_bridge(bridge).await.unwrap();
    let netns = Netns::create().unwrap();
    let link = MachineLink {
        netns: netns.path(),
        host_ifname: format!("machine{network}-{number}"),
        ifname: "eth0".to_owned(),
        address: address(number),
        gateway: Some(address(1).addr()),
        mtu: 1500,
        bridge: name,
    };
    node.network.attach_machine(link).await.unwrap();
    netns
}

#[tokio::test]
async fn a_node_connects_the_hosts_networks_only_if_the_host_is_a_router() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    world.sync(&table([])).await;
    let node = &world.nodes[0];
    let (server, second_machine) = (machine(node, [2, 2]).await, machine(node, [2, 3]).await);
    // A machine in another network of the host. Its device is a port of a bridge, as on a
    // hypervisor.
    let lan = machine(node, [3, 2]).await;
    let _server = EchoServer::start(&server, "machine");
    shell(&world.outside, "ip route add 192.0.2.0/24 via 172.30.0.1");
    let to = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 2), PORT);
    // Makes the host a router, or stops that.
    let set_ip_forward = |forward| shell(&node.netns, &format!("echo {forward} > {IP_FORWARD}"));
    let devices = vec!["br0".to_owned()];
    let watch = node.netns.run(|| NetworkWatch::new(TABLE, devices).unwrap()).unwrap();
    let wait_for_change = async || {
        tokio::time::timeout(Duration::from_secs(20), watch.changed()).await.unwrap().unwrap();
    };
    let send_dropped = || {
        [&world.outside, &lan].map(|from| {
            let socket = udp_socket(from, to);
            socket.send(b"dropped").unwrap();
            socket
        })
    };
    // If the dropped packet had arrived, its response would come first.
    let check_allowed =
        |socket: &UdpSocket| assert!(exchange(socket, "allowed").unwrap().ends_with(" allowed"));

    // The host is not a router: only machines of the same network, the node and pods get through.
    let neighbours = send_dropped();
    node.set_bridge_netfilter(true);
    for from in [&second_machine, &node.netns, &node.add_pod(2).await.netns] {
        assert_eq!(server_name(request(from, to)), "machine");
    }

    watch.take_pending().unwrap();
    set_ip_forward("1");
    wait_for_change().await;
    node.restrict_forwarding(default_forwarding()).await;
    neighbours.iter().for_each(check_allowed);

    watch.take_pending().unwrap();
    set_ip_forward("0");
    wait_for_change().await;
    node.network.ensure_forwarding().await.unwrap();
    node.restrict_forwarding(default_forwarding()).await;
    let neighbours = send_dropped();
    assert_eq!(server_name(request(&node.add_pod(3).await.netns, to)), "machine");
    let from = vec!["172.30.0.0/24".parse().unwrap(), "192.0.3.0/24".parse().unwrap()];
    node.restrict_forwarding(ForwardingSettings { from, ..default_forwarding() }).await;
    neighbours.iter().for_each(check_allowed);
}

#[tokio::test]
async fn forwarding_that_the_host_has_enabled_itself_is_preserved() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    // The values of `forwarding` on the links that match a pattern of the shell.
    let settings = |links: &str| {
        let line = format!("cat /proc/sys/net/ipv4/conf/{links}/forwarding | sort -u");
        shell(&node.netns, &line).replace('\n', "")
    };
    let host_forwarding = async || node.network.host_forwarding().await.unwrap();
    let none = HostForwarding::Links(BTreeSet::new());
    // The node has enabled forwarding on every link, but not for the whole host (`all`).
    assert_eq!((settings("all"), settings("[!a]*")), ("0".to_owned(), "1".to_owned()));
    assert_eq!(host_forwarding().await, none);
    // `sysctl --system` does this on a host that should not be a router.
    shell(&node.netns, "echo 0 > /proc/sys/net/ipv4/conf/default/forwarding");
    assert_eq!(host_forwarding().await, none);
    node.network.stop_forwarding().await.unwrap();
    assert_eq!(settings("*"), "0");

    // Another program has enabled forwarding on this link.
    let (lan, server) = (machine(node, [2, 2]).await, machine(node, [3, 2]).await);
    let _server = EchoServer::start(&server, "machine");
    shell(&node.netns, "echo 1 > /proc/sys/net/ipv4/conf/br2/forwarding");
    node.network.ensure_forwarding().await.unwrap();
    node.restrict_forwarding(default_forwarding()).await;
    assert_eq!(
        server_name(request(&lan, SocketAddrV4::new(Ipv4Addr::new(192, 0, 3, 2), PORT))),
        "machine"
    );
    node.network.stop_forwarding().await.unwrap();
    assert_eq!((settings("br2"), settings("[!b]*")), ("1".to_owned(), "0".to_owned()));

    // The host has become a router, and stays one.
    node.network.ensure_forwarding().await.unwrap();
    node.network.ensure_router().await.unwrap();
    assert_eq!(host_forwarding().await, HostForwarding::All);
    node.network.stop_forwarding().await.unwrap();
    assert_eq!(settings("*"), "1");
}

/// The kernel copies a new default to links that have never had an address.
#[tokio::test]
async fn links_without_an_address_keep_their_own_forwarding() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let netns = Netns::create().unwrap();
    let network = netns.run(|| Network::new("test").unwrap()).unwrap();
    let forwarding = |link: &str| {
        let line = format!("cat /proc/sys/net/ipv4/conf/{link}/forwarding");
        shell(&netns, &line).trim().to_owned()
    };
    // The second value changes the default, too.
    shell(&netns, &format!("echo 1 > {IP_FORWARD}; echo 0 > {IP_FORWARD}"));
    shell(&netns, "ip link add tunnel type bridge");
    shell(&netns, "echo 1 > /proc/sys/net/ipv4/conf/tunnel/forwarding");
    let before = network.host_forwarding().await.unwrap();
    network.ensure_forwarding().await.unwrap();
    assert_eq!(network.host_forwarding().await.unwrap(), before);
    assert_eq!(["tunnel", "lo"].map(forwarding), ["1", "1"]);
    // The host creates its link again, which inherits the node's settings.
    shell(&netns, "ip link delete tunnel && ip link add tunnel type bridge");
    let links = network.links().await.unwrap();
    let tunnel = links.iter().find(|link| link.name == "tunnel").unwrap().index;
    let expected = HostForwarding::Links(BTreeSet::from([tunnel]));
    assert_eq!(network.host_forwarding().await.unwrap(), expected);
    network.stop_forwarding().await.unwrap();
    assert_eq!(["tunnel", "lo"].map(forwarding), ["1", "0"]);
}
