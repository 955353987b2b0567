//! Tests of IPv6 for pods: the overlay, services, and the filters.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack};

use crate::segments::{PodGuard, PodGuardRules};
use crate::world::{
    EchoServer, NetworkWorld, PORT, TABLE, WorldNode, WorldPod, cluster_cidr, default_forwarding,
    is_root_with, request, server_name, service, service_cidr, shell, table,
};
use crate::{
    HostForwarding, Ipv6Links, Netns, OverlayPeer, PeerPaths, PodNamespace, PodNamespaces,
    PolicyDirection, PolicyGuard, PolicyPeers, PolicyPorts, PolicyRule, PolicyTable, ServiceRules,
    ServiceTable, VirtualService,
};

pub(super) fn prefix() -> Ipv6Prefix {
    "fd00:1::/64".parse().unwrap()
}

pub(super) fn derived(address: impl Into<Ipv4Addr>) -> IpAddr {
    prefix().address(address.into()).into()
}

fn at(pod: &WorldPod) -> SocketAddr {
    SocketAddr::new(derived(pod.address), PORT)
}

fn links(node: &WorldNode) -> Ipv6Links {
    let (bridge, vxlan) = ("br0".to_owned(), "vx0".to_owned());
    let gateway = ipnet::Ipv4Net::new_assert(node.address(1), node.subnet.prefix_len());
    Ipv6Links { prefix: prefix(), bridge, gateway, vxlan, ranges: [cluster_cidr(), service_cidr()] }
}

/// Two nodes with dual stack. On the switch, they and the other host are in 2001:db8::/64.
pub(super) async fn world() -> Option<NetworkWorld> {
    if !is_root_with(&["ip", "nft"]) {
        return None;
    }
    let mut world = NetworkWorld::new(2).await;
    shell(&world.outside, "ip address add 2001:db8::200/64 dev eth0 nodad");
    let peer = |node: &WorldNode| OverlayPeer { underlay: node.underlay, subnet: node.subnet };
    let peers: Vec<_> = world.nodes.iter().rev().map(peer).collect();

    for (number, (node, peer)) in (1..).zip(world.nodes.iter_mut().zip(peers)) {
        shell(&node.netns, &format!("ip address add 2001:db8::{number}/64 dev eth0 nodad"));
        node.ipv6 = Some(prefix());
        let (network, guard) =
            (&node.network, node.restrict_forwarding(default_forwarding()).await);
        guard.ensure_ipv6(node.ipv6, network.host_ipv6_forwarding().await.unwrap()).await.unwrap();

        network.ensure_ipv6(links(node)).await.unwrap();
        network.set_ipv6_peers("vx0", prefix(), vec![peer], PeerPaths::new()).await.unwrap();
    }
    Some(world)
}

async fn sync(node: &WorldNode, web: VirtualService) -> ServiceRules {
    let stack = Stack::Ipv6(prefix());
    let desired = ServiceTable {
        cluster_cidr: stack.range(cluster_cidr()),
        service_cidr: Some(stack.range(service_cidr())),
        ..table([("web", web)])
    };
    let rules = node.netns.run(|| ServiceRules::in_family(TABLE, IpFamily::V6).unwrap()).unwrap();
    assert_eq!(rules.sync(Arc::new(desired)).await.unwrap().not_served, [""; 0]);
    rules
}

fn web(pods: &[&WorldPod]) -> VirtualService {
    VirtualService {
        ip: derived([10, 96, 0, 10]),
        node_port: Some(30_080),
        backends: pods.iter().map(|pod| at(pod)).collect(),
        ..service([0; 4], &[])
    }
}

/// Whether a datagram from this address arrives. A later one from the `control` must.
fn arrives(from: (&Netns, IpAddr), control: &Netns, to: &Netns, address: IpAddr) -> bool {
    let bind = |netns: &Netns, ip| netns.run(|| UdpSocket::bind((ip, 0)).unwrap()).unwrap();
    let receiver = bind(to, address);
    receiver.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let target = receiver.local_addr().unwrap();
    bind(from.0, from.1).send_to(b"1", target).unwrap();
    bind(control, IpAddr::from([0_u16; 8])).send_to(b"2", target).unwrap();

    let mut first = [0];
    receiver.recv(&mut first).unwrap();
    first == *b"1"
}

#[tokio::test]
pub(super) async fn pods_reach_pods_services_and_the_outside() {
    let Some(world) = world().await else { return };
    let [first, second] = &world.nodes[..] else { unreachable!() };
    let pods = [first.add_pod(2).await, first.add_pod(3).await, second.add_pod(2).await];
    let [client, near, far] = &pods;
    sync(first, web(&[client, near, far])).await;

    for pod in [near, far] {
        let expected = format!("{} {}", pod.name, derived(client.address));
        assert_eq!(request(&client.netns, at(pod)).unwrap(), expected);
    }
    let (vip, node_port) = ((derived([10, 96, 0, 10]), 80).into(), "[2001:db8::1]:30080");
    let node_port: SocketAddr = node_port.parse().unwrap();
    for (from, to) in [(&client.netns, vip), (&first.netns, vip), (&world.outside, node_port)] {
        let names = [(); 3].map(|()| server_name(request(from, to)));
        assert_eq!(names, ["pod1-2", "pod1-3", "pod2-2"], "to {to}");
    }
    let mut by_node_port = (0..3).map(|_| request(&world.outside, node_port).unwrap());
    let masqueraded = format!("{} {}", far.name, derived(first.address(0)));
    assert!(by_node_port.any(|response| response == masqueraded), "only the proxy is the gateway");
    let unused = request(&client.netns, (derived([10, 96, 0, 11]), 80));
    assert_eq!(unused.unwrap_err().kind(), ErrorKind::ConnectionRefused);

    let _server = EchoServer::start(&world.outside, "outside");
    let outside: SocketAddr = "[2001:db8::200]:8080".parse().unwrap();
    assert_eq!(request(&client.netns, outside).unwrap(), "outside 2001:db8::1");

    let sticky = VirtualService { affinity: Some(Duration::from_secs(60)), ..web(&[near, far]) };
    sync(first, sticky).await;
    assert_eq!([(); 3].map(|()| server_name(request(&client.netns, vip))), ["pod1-3"; 3]);
    let listing = shell(&first.netns, "nft list ruleset");
    assert!(listing.contains("fd00:1::a60:a . tcp . 80 : goto service-default/web"), "{listing}");
}

#[tokio::test]
pub(super) async fn pods_cannot_spoof_and_the_outside_has_no_way_in() {
    let Some(world) = world().await else { return };
    let node = &world.nodes[0];
    let [sender, control, target] =
        [node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await];
    let reaches = |from| arrives(from, &control.netns, &target.netns, derived(target.address));
    assert!(reaches((&sender.netns, derived(sender.address))));

    let forged = derived(node.address(9));
    shell(&sender.netns, &format!("ip address add {forged} dev eth0 nodad"));
    assert!(!reaches((&sender.netns, forged)));

    shell(&world.outside, "ip route add fd00:1::/96 via 2001:db8::1");
    let outside = (&world.outside, "2001:db8::200".parse().unwrap());
    // Neighbour discovery would delay the datagram.
    let _server = EchoServer::start(&node.netns, "node");
    request(&world.outside, "[2001:db8::1]:8080".parse::<SocketAddr>().unwrap()).unwrap();
    assert!(!reaches(outside));
    shell(&node.netns, &format!("nft delete table ip6 {TABLE}-forward"));
    assert!(reaches(outside));
}

#[tokio::test]
async fn the_default_route_takes_nothing_for_pods_and_keeps_the_rest_of_the_prefix() {
    let Some(world) = world().await else { return };
    let node = &world.nodes[0];
    shell(&node.netns, "ip -6 route add default via 2001:db8::200");
    assert!(shell(&node.netns, "ip route get fd00:1::1").contains("eth0"));

    // A daemon that has just started does not know the prefix.
    let guard = node.restrict_forwarding(default_forwarding()).await;
    guard.ensure_ipv6(None, node.network.host_ipv6_forwarding().await.unwrap()).await.unwrap();
    shell(&node.netns, "ip link delete br0; ip link delete vx0");
    let send = |to: IpAddr| {
        node.netns.run(|| UdpSocket::bind("[::]:0")?.send_to(b"1", (to, PORT))).unwrap()
    };
    assert_eq!(send(derived(node.address(2))).unwrap_err().kind(), ErrorKind::PermissionDenied);
    send("fd00:1::1".parse().unwrap()).unwrap();
}

#[tokio::test]
pub(super) async fn policies_and_isolation_hold_for_both_families() {
    let Some(world) = world().await else { return };
    let node = &world.nodes[0];
    let [friend, other, server] =
        [node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await];
    let guard = node.netns.run(|| PolicyGuard::new("policy").unwrap()).unwrap();
    let allow = async |also: PolicyPeers| {
        let peers = [PolicyPeers::Set("friends".into()), also];
        let rules = peers.map(|peers| PolicyRule { peers, ports: PolicyPorts::Any });
        let friends = imbl::OrdSet::unit(std::net::SocketAddrV4::new(friend.address, 0));
        let table = PolicyTable {
            subnet: node.subnet,
            pods: [((PolicyDirection::Ingress, server.address), rules.into())].into(),
            sets: imbl::OrdMap::unit("friends".into(), friends),
            ipv6: node.ipv6,
        };
        guard.set(Arc::new(table)).await.unwrap();
    };
    let from = (&other.netns, derived(other.address));
    let is_let_in = || arrives(from, &friend.netns, &server.netns, derived(server.address));

    allow(PolicyPeers::Range(other.address.into(), other.address.into())).await;
    assert!(!is_let_in(), "a range counts only in its own family");
    allow(PolicyPeers::Range(from.1, from.1)).await;
    assert!(is_let_in());
    assert!(guard.remove().await.unwrap());
    assert!(!shell(&node.netns, "nft list tables").contains("policy"));

    let guard = node.netns.run(|| PodGuard::new("isolation").unwrap()).unwrap();
    let rules = PodGuardRules {
        isolated: [server.address].into(),
        internal: [other.address].into(),
        links: None,
        nodes: imbl::OrdSet::unit(node.address(1)),
        cluster: cluster_cidr(),
        services: service_cidr(),
        dns: node.address(1),
        ipv6: node.ipv6,
    };
    guard.set(rules).await.unwrap();
    for (from, to) in [(&friend, &server), (&other, &friend)] {
        assert_eq!(request(&from.netns, at(to)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
    assert_eq!(server_name(request(&node.netns, at(&server))), server.name);
}

#[tokio::test]
async fn the_host_listens_to_routers_and_gets_its_forwarding_back() {
    let Some(world) = world().await else { return };
    let WorldNode { netns, network, .. } = &world.nodes[0];
    let read = |path: &str| shell(netns, &format!("cat /proc/sys/net/ipv6/conf/{path}"));
    assert_eq!([read("eth0/accept_ra"), read("br0/accept_ra")], ["2\n", "0\n"]);
    assert_ne!(network.host_ipv6_forwarding().await.unwrap(), HostForwarding::All);
    let own = network.ipv6_addresses().await.unwrap();
    assert_eq!(Vec::from_iter(own.iter().map(|it| it.address.to_string())), ["2001:db8::1/64"]);

    network.set_ipv6_peers("vx0", prefix(), Vec::new(), PeerPaths::new()).await.unwrap();
    assert_eq!(
        shell(netns, "ip -6 route show proto static dev vx0; ip -6 neighbour show dev vx0"),
        ""
    );
    network.stop_forwarding().await.unwrap();
    assert_eq!(read("all/forwarding"), "0\n");

    shell(netns, "echo 1 > /proc/sys/net/ipv6/conf/all/forwarding");
    assert_eq!(network.host_ipv6_forwarding().await.unwrap(), HostForwarding::All);
    network.stop_forwarding().await.unwrap();
    assert_eq!(read("all/forwarding"), "1\n");
}

#[tokio::test]
async fn advertisements_are_restored_but_not_on_the_links_of_a_router() {
    let Some(world) = world().await else { return };
    let node = &world.nodes[0];
    let sysctl = |line: &str| shell(&node.netns, &format!("cd /proc/sys/net/ipv6/conf; {line}"));
    node.network.stop_forwarding().await.unwrap();
    sysctl("ip link add lan type bridge; echo 1 > lan/forwarding; echo 1 > lan/accept_ra");

    for _ in 0..2 {
        sysctl("echo 1 > eth0/accept_ra");
        node.network.ensure_ipv6(links(node)).await.unwrap();
        assert_eq!(sysctl("cat eth0/accept_ra lan/accept_ra"), "2\n1\n");
    }
}

#[tokio::test]
async fn a_pod_gets_a_lost_address_back_unless_it_has_turned_ipv6_off() {
    let Some(world) = world().await else { return };
    let node = &world.nodes[0];
    let (pod, far) = (node.add_pod(2).await, world.nodes[1].add_pod(2).await);
    let (path, address) = (pod.netns.path(), pod.address);
    let namespace = PodNamespace { path, address, ipv6: Some(prefix().address(address)) };
    let pods = PodNamespaces::from([("uid-1-2".to_owned(), namespace)]);
    let restore = |mtu| node.network.restore_pods(pods.clone(), node.address(1), mtu);
    let addresses = || shell(&pod.netns, "ip -6 -o address show dev eth0");
    let before = addresses();

    shell(&pod.netns, "ip link set eth0 mtu 1270");
    assert_eq!(addresses(), "");
    restore(1280).await.unwrap();
    assert_eq!(addresses(), before);
    assert_eq!(server_name(request(&pod.netns, at(&far))), far.name);

    shell(&pod.netns, "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6");
    restore(1280).await.unwrap();
    assert_eq!(addresses(), "");
}
