//! Tests of services, node ports and host ports with real connections. Each pod has a server that
//! responds with the pod's name and the client's address. `pod1-2` is the pod with the address
//! 10.244.1.2, on the first node.

use crate::world::{
    EchoServer, NetworkWorld, OUTSIDE, PORT, WorldPod, exchange, is_root_with, open_connection,
    request, request_on, server_name, service, shell, table, udp_socket,
};
use crate::{HostPortForward, Netns, TransportProtocol};
use pontoon_test_support::is_root;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);
const NODE_PORT: u16 = 30_080;

/// Two pods on each node: first one of every node, then the others.
async fn six_pods(world: &NetworkWorld) -> Vec<WorldPod> {
    let mut pods = Vec::new();
    for number in [2, 3] {
        for node in &world.nodes {
            pods.push(node.add_pod(number).await);
        }
    }
    pods
}

/// Sends requests one after the other; returns the names of the servers that respond.
fn server_names(from: &Netns, to: SocketAddrV4, count: usize) -> Vec<String> {
    (0..count).map(|_| server_name(request(from, to))).collect()
}

async fn check_round_robin(bridge_netfilter: bool) {
    let world = NetworkWorld::new(3).await;
    world.nodes.iter().for_each(|node| node.set_bridge_netfilter(bridge_netfilter));
    let pods = six_pods(&world).await;
    let mut hello = service(VIP.ip().octets(), &pods.iter().collect::<Vec<_>>());
    hello.node_port = Some(NODE_PORT);
    world.sync(&table([("hello", hello)])).await;
    let round: Vec<_> = pods.iter().map(|pod| pod.name.clone()).collect();
    let ten_rounds: Vec<_> = round.iter().cycle().take(60).cloned().collect();
    // From a pod, from the node, and by the node port from the node, a pod and outside: they share
    // one round robin.
    let first = &world.nodes[0];
    let port = SocketAddrV4::new(first.underlay, NODE_PORT);
    for (from, to) in [
        (&pods[0].netns, VIP),
        (&first.netns, VIP),
        (&first.netns, port),
        (&pods[3].netns, port),
        (&world.outside, port),
    ] {
        assert_eq!(server_names(from, to, 60), ten_rounds, "to {to}");
    }
    // Each node has its own round robin. A pod on another node can use this node's port, too.
    assert_eq!(server_names(&pods[1].netns, VIP, 6), round);
    assert_eq!(server_names(&pods[1].netns, port, 6), round);
}

#[tokio::test]
pub(super) async fn connections_are_distributed_round_robin() {
    if is_root() {
        check_round_robin(false).await;
    }
}

#[tokio::test]
pub(super) async fn connections_are_distributed_round_robin_with_bridge_netfilter() {
    if is_root() {
        check_round_robin(true).await;
    }
}

#[tokio::test]
async fn a_pod_can_connect_to_itself_by_its_service_and_host_port() {
    if !is_root() {
        return;
    }
    for bridge_netfilter in [false, true] {
        let world = NetworkWorld::new(1).await;
        let node = &world.nodes[0];
        node.set_bridge_netfilter(bridge_netfilter);
        let pod = node.add_pod(2).await;
        let mut desired = table([("self", service(VIP.ip().octets(), &[&pod]))]);
        let target = pod.target();
        let port = HostPortForward {
            host_ip: None,
            protocol: TransportProtocol::Tcp,
            port: 8000,
            target: target.into(),
        };
        desired.host_ports.insert(port);
        world.sync(&desired).await;
        assert_eq!(server_names(&pod.netns, VIP, 3), [pod.name.as_str(); 3]);
        let host = SocketAddrV4::new(node.underlay, 8000);
        assert_eq!(server_names(&pod.netns, host, 3), [pod.name.as_str(); 3]);
    }
}

#[tokio::test]
async fn host_ports_lead_to_their_pod_and_preserve_the_client_address() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (any, one) = (node.add_pod(2).await, node.add_pod(3).await);
    let port = |host_ip, pod: &WorldPod| HostPortForward {
        host_ip,
        protocol: TransportProtocol::Tcp,
        port: 8000,
        target: pod.target().into(),
    };
    let mut desired = table([]);
    desired.host_ports =
        BTreeSet::from([port(None, &any), port(Some("192.0.2.9".parse().unwrap()), &one)]);
    shell(&node.netns, "ip address add 192.0.2.9/32 dev eth0");
    world.sync(&desired).await;
    let at = |ip: Ipv4Addr| SocketAddrV4::new(ip, 8000);
    assert_eq!(request(&world.outside, at(node.underlay)).unwrap(), format!("pod1-2 {OUTSIDE}"));
    assert_eq!(server_name(request(&node.netns, at(node.underlay))), "pod1-2");
    assert_eq!(server_name(request(&node.netns, at(Ipv4Addr::new(192, 0, 2, 9)))), "pod1-3");
}

#[tokio::test]
pub(super) async fn pods_are_masqueraded_only_outside_the_cluster() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let (near, far) = (world.nodes[0].add_pod(2).await, world.nodes[1].add_pod(2).await);
    let mut out = service(VIP.ip().octets(), &[&far]);
    out.node_port = Some(NODE_PORT);
    world.sync(&table([("far", out)])).await;
    let _outside = EchoServer::start(&world.outside, "outside");
    let server = SocketAddrV4::new(OUTSIDE, PORT);
    assert_eq!(request(&near.netns, server).unwrap(), "outside 172.30.0.1");
    let response = |address: Ipv4Addr| format!("{} {address}", far.name);
    assert_eq!(request(&near.netns, far.target()).unwrap(), response(near.address));
    assert_eq!(request(&near.netns, VIP).unwrap(), response(near.address));
    // From outside by another node: the reply must return through that node.
    let port = SocketAddrV4::new(world.nodes[0].underlay, NODE_PORT);
    assert_eq!(request(&world.outside, port).unwrap(), response(Ipv4Addr::new(10, 244, 1, 0)));
}

#[tokio::test]
async fn connections_survive_changes_of_backends() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(3).await;
    let pods = six_pods(&world).await;
    let desired = |count: usize| {
        let backends: Vec<_> = pods.iter().take(count).collect();
        table([("hello", service(VIP.ip().octets(), &backends))])
    };
    world.sync(&desired(6)).await;
    let client = world.nodes[0].add_pod(20).await;
    // A connection to each backend stays open during all changes, and is used at the end: a removed
    // backend still serves it.
    let mut old: Vec<_> = (0..6).map(|_| open_connection(&client.netns, VIP).unwrap()).collect();
    // Counts the requests of a second thread, which stops at a million.
    let request_count = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&request_count);
    let traffic = thread::spawn(move || {
        while count.fetch_add(1, Ordering::Relaxed) < 1_000_000 {
            request(&client.netns, VIP).unwrap();
        }
        client
    });
    for backends in (0..60).map(|n| 1 + n % 6) {
        let count_before = request_count.load(Ordering::Relaxed);
        world.nodes[0].service_rules.sync(Arc::new(desired(backends))).await.unwrap();
        while request_count.load(Ordering::Relaxed) < count_before + 3 && !traffic.is_finished() {
            tokio::task::yield_now().await;
        }
    }
    request_count.store(1_000_000, Ordering::Relaxed);
    let client = traffic.join().unwrap();
    world.nodes[0].service_rules.sync(Arc::new(desired(4))).await.unwrap();
    let round: Vec<_> = pods[..4].iter().map(|pod| pod.name.clone()).collect();
    assert_eq!(server_names(&client.netns, VIP, 8), [round.clone(), round].concat());
    for (stream, pod) in old.iter_mut().zip(&pods) {
        assert_eq!(server_name(request_on(stream)), pod.name);
    }
}

#[tokio::test]
async fn a_service_without_backends_refuses_connections() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pod = node.add_pod(2).await;
    let mut empty = service(VIP.ip().octets(), &[]);
    empty.node_port = Some(NODE_PORT);
    world.sync(&table([("empty", empty.clone())])).await;
    let port = SocketAddrV4::new(node.underlay, NODE_PORT);
    let unused = SocketAddrV4::new(Ipv4Addr::new(10, 96, 77, 77), 80);
    let refused = |from: &Netns, to| {
        assert_eq!(request(from, to).unwrap_err().kind(), ErrorKind::ConnectionRefused, "to {to}");
    };
    for to in [VIP, unused, SocketAddrV4::new(*VIP.ip(), 81)] {
        refused(&pod.netns, to);
        refused(&node.netns, to);
    }
    refused(&world.outside, port);
    refused(&node.netns, port);
    refused(&pod.netns, port);
    // With one backend, and then without any again.
    empty.backends = vec![pod.target().into()];
    world.sync(&table([("empty", empty.clone())])).await;
    assert_eq!(server_name(request(&node.netns, VIP)), pod.name);
    assert_eq!(server_name(request(&world.outside, port)), pod.name);
    refused(&pod.netns, SocketAddrV4::new(*VIP.ip(), 81));
    empty.backends.clear();
    world.sync(&table([("empty", empty)])).await;
    refused(&pod.netns, VIP);
    refused(&world.outside, port);
}

#[tokio::test]
async fn a_udp_client_gets_another_backend_when_its_own_is_removed() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (client, one, two) = (node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await);
    let mut dns = service(VIP.ip().octets(), &[&one, &two]);
    dns.protocol = TransportProtocol::Udp;
    world.sync(&table([("dns", dns.clone())])).await;
    let socket = udp_socket(&client.netns, VIP);
    for text in ["a", "b"] {
        assert_eq!(exchange(&socket, text).unwrap(), format!("pod1-3 {} {text}", client.address));
    }
    dns.backends = vec![two.target().into()];
    let synced = node.service_rules.sync(Arc::new(table([("dns", dns)]))).await.unwrap();
    assert_eq!(synced.connections_deleted, 1);
    assert_eq!(exchange(&socket, "c").unwrap(), format!("pod1-4 {} c", client.address));
}

#[tokio::test]
pub(super) async fn external_traffic_policy_local_uses_local_backends_and_preserves_the_client_address()
 {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let (near, far) = (world.nodes[0].add_pod(2).await, world.nodes[1].add_pod(2).await);
    let mut local = service(VIP.ip().octets(), &[&near, &far]);
    local.protocol = TransportProtocol::Udp;
    local.node_port = Some(NODE_PORT);
    local.external_local = true;
    let node = &world.nodes[0];
    let sync = |local_backends: Vec<SocketAddrV4>| {
        let mut service = local.clone();
        service.local_backends = local_backends.into_iter().map(Into::into).collect();
        node.service_rules.sync(Arc::new(table([("local", service)])))
    };
    sync(Vec::new()).await.unwrap();
    let port = SocketAddrV4::new(node.underlay, NODE_PORT);
    let socket = udp_socket(&world.outside, port);
    socket.send(b"dropped").unwrap();
    sync(vec![near.target()]).await.unwrap();
    // New clients are served by the local backend.
    for text in ["a", "b"] {
        let socket = udp_socket(&world.outside, port);
        assert_eq!(exchange(&socket, text).unwrap(), format!("pod1-2 {OUTSIDE} {text}"));
    }
    // And so is the one whose first packet was dropped.
    assert_eq!(exchange(&socket, "c").unwrap(), format!("pod1-2 {OUTSIDE} c"));
    // Inside the cluster it behaves like any other service.
    let inside: Vec<_> =
        (0..2).map(|_| server_name(exchange(&udp_socket(&near.netns, port), "d"))).collect();
    assert_eq!(inside, ["pod1-2", "pod2-2"]);
}

#[tokio::test]
async fn with_session_affinity_a_client_keeps_its_backend_while_that_exists() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pods = [node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await];
    let mut sticky = service(VIP.ip().octets(), &pods.iter().collect::<Vec<_>>());
    sticky.affinity = Some(Duration::from_secs(10_800));
    world.sync(&table([("sticky", sticky.clone())])).await;
    let clients = [
        node.add_pod(10).await,
        node.add_pod(11).await,
        node.add_pod(12).await,
        node.add_pod(13).await,
    ];
    let request_all =
        || clients.iter().map(|client| server_names(&client.netns, VIP, 3)).collect::<Vec<_>>();
    let all = |names: [&str; 4]| names.map(|name| vec![name.to_owned(); 3]).to_vec();
    assert_eq!(request_all(), all(["pod1-2", "pod1-3", "pod1-4", "pod1-2"]));
    // Without `pod1-2` its two clients get another backend, which they keep when it returns.
    sticky.backends.remove(0);
    world.sync(&table([("sticky", sticky.clone())])).await;
    assert_eq!(request_all(), all(["pod1-3", "pod1-3", "pod1-4", "pod1-4"]));
    sticky.backends.insert(0, pods[0].target().into());
    world.sync(&table([("sticky", sticky.clone())])).await;
    assert_eq!(request_all(), all(["pod1-3", "pod1-3", "pod1-4", "pod1-4"]));
    // Without affinity a client's requests are distributed again.
    sticky.affinity = None;
    let synced = node.service_rules.sync(Arc::new(table([("sticky", sticky)]))).await.unwrap();
    assert_eq!(synced.changes, 4, "the service's chain and three backends' own");
    assert_eq!(server_names(&clients[0].netns, VIP, 3), ["pod1-2", "pod1-3", "pod1-4"]);
}

#[tokio::test]
async fn a_backend_can_be_a_node() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let (near, far) = (world.nodes[0].add_pod(2).await, world.nodes[1].add_pod(2).await);
    let _server = EchoServer::start(&world.nodes[0].netns, "node1");
    let mut api = service(VIP.ip().octets(), &[]);
    api.node_port = Some(NODE_PORT);
    api.backends = vec![SocketAddrV4::new(world.nodes[0].underlay, PORT).into()];
    world.sync(&table([("api", api)])).await;
    for from in [&world.nodes[0].netns, &world.nodes[1].netns, &near.netns, &far.netns] {
        assert_eq!(server_names(from, VIP, 2), ["node1"; 2]);
    }
    for node in &world.nodes {
        let port = SocketAddrV4::new(node.underlay, NODE_PORT);
        assert_eq!(server_names(&world.outside, port, 2), ["node1"; 2]);
        assert_eq!(server_names(&node.netns, port, 2), ["node1"; 2]);
    }
}

#[tokio::test]
async fn a_host_port_at_127_0_0_1_is_reachable_only_from_the_node() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pod = node.add_pod(2).await;
    let mut desired = table([]);
    for address in [Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2)] {
        desired.host_ports.insert(HostPortForward {
            host_ip: Some(address.into()),
            protocol: TransportProtocol::Tcp,
            port: 8000,
            target: pod.target().into(),
        });
    }
    let synced = node.service_rules.sync(Arc::new(desired)).await.unwrap();
    assert_eq!(synced.not_served.len(), 1, "127.0.0.2: {:?}", synced.not_served);
    node.network.route_loopback(vec!["br0".to_owned()]).await.unwrap();
    assert_eq!(
        server_name(request(&node.netns, SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8000))),
        pod.name
    );
    let _server = EchoServer::start(&node.netns, "node");
    for from in [&node.netns, &world.outside] {
        assert_eq!(server_name(request(from, SocketAddrV4::new(node.underlay, PORT))), "node");
        let refused = request(from, SocketAddrV4::new(node.underlay, 8000)).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    }
}

#[tokio::test]
async fn host_ports_do_not_apply_to_the_pods_gateway() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (pod, client) = (node.add_pod(2).await, node.add_pod(3).await);
    // The node's DNS server listens at the gateway, on the port that is the pod's host port
    // elsewhere.
    let _names = EchoServer::start(&node.netns, "node");
    let gateway = SocketAddrV4::new(Ipv4Addr::new(10, 244, 1, 1), PORT);
    let port = |host_ip, protocol| HostPortForward {
        host_ip,
        protocol,
        port: PORT,
        target: pod.target().into(),
    };
    let mut desired = table([]);
    for protocol in [TransportProtocol::Tcp, TransportProtocol::Udp] {
        desired.host_ports.insert(port(None, protocol));
    }
    desired.host_ports.insert(port(Some((*gateway.ip()).into()), TransportProtocol::Tcp));
    let synced = node.service_rules.sync(Arc::new(desired)).await.unwrap();
    assert_eq!(synced.not_served.len(), 1, "{:?}", synced.not_served);
    assert_eq!(server_name(request(&client.netns, gateway)), "node");
    assert_eq!(server_name(exchange(&udp_socket(&client.netns, gateway), "name")), "node");
    let own = SocketAddrV4::new(node.underlay, PORT);
    for from in [&client.netns, &world.outside, &node.netns] {
        assert_eq!(server_name(request(from, own)), pod.name);
        assert_eq!(server_name(exchange(&udp_socket(from, own), "name")), pod.name);
    }
}

#[tokio::test]
async fn node_ports_and_host_ports_work_at_127_0_0_1() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let (near, far) = (node.add_pod(2).await, world.nodes[1].add_pod(2).await);
    let mut hello = service(VIP.ip().octets(), &[&near, &far]);
    hello.node_port = Some(NODE_PORT);
    let mut desired = table([("hello", hello)]);
    for port in [8000, PORT] {
        let (protocol, target) = (TransportProtocol::Tcp, near.target());
        desired.host_ports.insert(HostPortForward {
            host_ip: None,
            protocol,
            port,
            target: target.into(),
        });
    }
    // A program of the host listens on this port.
    let _server = EchoServer::start(&node.netns, "node");
    desired.kept_ports.insert((TransportProtocol::Tcp, PORT));
    world.sync(&desired).await;
    node.network.route_loopback(vec!["br0".to_owned(), "vx0".to_owned()]).await.unwrap();
    let at = |port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
    assert_eq!(
        server_names(&node.netns, at(NODE_PORT), 4),
        ["pod1-2", "pod2-2", "pod1-2", "pod2-2"]
    );
    assert_eq!(server_name(request(&node.netns, at(8000))), near.name);
    assert_eq!(server_name(request(&node.netns, at(PORT))), "node");
}

#[tokio::test]
async fn pods_cannot_reach_the_nodes_loopback_address() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pod = node.add_pod(2).await;
    world.sync(&table([])).await;
    node.network.route_loopback(vec!["br0".to_owned()]).await.unwrap();
    let at = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 7777);
    let socket = node.netns.run(|| UdpSocket::bind(at).unwrap()).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    // The pod sends packets for 127.0.0.1 to the node.
    shell(
        &pod.netns,
        "echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet && ip address delete 127.0.0.1/8 dev lo && \
         ip route add 127.0.0.1 via 10.244.1.1 dev eth0",
    );
    udp_socket(&pod.netns, at).send(b"stranger").unwrap();
    udp_socket(&node.netns, at).send(b"own").unwrap();
    let mut received = [0; 16];
    let length = socket.recv(&mut received).unwrap();
    assert_eq!(&received[..length], b"own");
    assert!(node.service_rules.remove().await.unwrap());
    udp_socket(&pod.netns, at).send(b"stranger").unwrap();
    let length = socket.recv(&mut received).unwrap();
    assert_eq!(&received[..length], b"stranger", "without the table");
}

#[tokio::test]
async fn internal_traffic_policy_local_applies_only_to_the_cluster_ip() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [node, other] = [&world.nodes[0], &world.nodes[1]];
    let (near, far) = (node.add_pod(2).await, other.add_pod(2).await);
    let mut local = service(VIP.ip().octets(), &[&near, &far]);
    (local.node_port, local.internal_local) = (Some(NODE_PORT), true);
    local.local_backends = vec![near.target().into()];
    let sync = |service| node.service_rules.sync(Arc::new(table([("local", service)])));
    sync(local.clone()).await.unwrap();
    let port = SocketAddrV4::new(node.underlay, NODE_PORT);
    assert_eq!(server_names(&near.netns, VIP, 3), ["pod1-2"; 3]);
    assert_eq!(server_names(&world.outside, port, 3), ["pod1-2", "pod2-2", "pod1-2"]);
    local.local_backends.clear();
    sync(local).await.unwrap();
    let refused = request(&near.netns, VIP).unwrap_err().kind();
    assert_eq!(refused, ErrorKind::ConnectionRefused);
    assert_eq!(server_names(&world.outside, port, 2).len(), 2);
}

#[tokio::test]
async fn a_service_that_awaits_a_backend_refuses_no_connection() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (client, server) = (node.add_pod(2).await, node.add_pod(3).await);
    let port = SocketAddrV4::new(node.underlay, NODE_PORT);
    let mut web = service(VIP.ip().octets(), &[]);
    (web.node_port, web.awaits_backend) = (Some(NODE_PORT), true);

    world.sync(&table([("web", web.clone())])).await;
    assert_eq!(request(&client.netns, VIP).unwrap_err().kind(), ErrorKind::TimedOut);
    assert_eq!(request(&world.outside, port).unwrap_err().kind(), ErrorKind::TimedOut);

    web.backends.push(server.target().into());
    world.sync(&table([("web", web)])).await;
    assert_eq!(server_names(&client.netns, VIP, 1), ["pod1-3"]);
    assert_eq!(server_names(&world.outside, port, 1), ["pod1-3"]);
}
