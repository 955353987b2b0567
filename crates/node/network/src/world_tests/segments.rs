//! Segments ([`Segments`]): overlay networks across nodes, with pods that are connected while they
//! run. In the first network `web` the pod `pod1-2` has the address 10.0.1.12, and so on.

use super::frames::{Datagram, keep_order, send_by, send_vxlan_batch, vxlan};
use super::narrow_paths::{BULK_PORT, Transfer, narrow, wait_for_loss};
use super::return_paths::{NODE_PORT, published, set_return_paths};
use crate::segments::{SegmentPort, SegmentSpec, Segments};
use crate::world::{
    NetworkWorld, OUTSIDE, PORT, WorldNode, WorldPod, exchange, is_root_with, key, open_connection,
    request, request_on, server_name, service, shell, table, udp_socket,
};
use crate::{Netns, PeerPath, PeerPaths, ServiceTable, VirtualService, mac};
use ipnet::Ipv4Net;
use pontoon_test_support::is_root;
use rustix::mount::{UnmountFlags, unmount};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The id and the VNI of the first network.
const WEB: &str = "web";
const VNI: u32 = 4097;
const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);

/// The segments of a node, in a directory that is removed with them.
struct TestSegments {
    segments: Segments,
    node: Ipv4Addr,
    dir: PathBuf,
}

impl Drop for TestSegments {
    fn drop(&mut self) {
        for file in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            unmount(file.path(), UnmountFlags::DETACH).ok();
        }
        fs::remove_dir_all(&self.dir).ok();
    }
}

impl TestSegments {
    fn new(node: &WorldNode) -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("pontoon-segments-{}-{number}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        let segments = node.netns.run(|| Segments::new("test", &dir).unwrap()).unwrap();
        Self { segments, node: node.underlay, dir }
    }

    /// The namespace of a segment.
    fn open(&self, id: &str) -> Netns {
        Netns::open(&self.dir.join(id)).unwrap()
    }

    /// The segments as a restarted daemon finds them.
    fn reopen(&self, node: &WorldNode) -> Segments {
        node.netns.run(|| Segments::new("test", &self.dir).unwrap()).unwrap()
    }

    fn spec(&self, vni: u32, subnet: &str) -> SegmentSpec {
        let subnet: Ipv4Net = subnet.parse().unwrap();
        let gateway = Ipv4Addr::from(u32::from(subnet.network()) + 1);
        SegmentSpec {
            vni,
            subnet,
            gateway,
            mtu: 1450,
            local: self.node,
            port: 4789,
            paths: PeerPaths::new(),
        }
    }

    async fn ensure(&self, id: &str, vni: u32, subnet: &str) {
        self.segments.ensure(id, self.spec(vni, subnet)).await.unwrap();
    }

    async fn attach(&self, id: &str, pod: &WorldPod, interface: &str, address: Ipv4Addr) {
        self.segments.attach(id, port(pod, interface, address)).await.unwrap();
    }
}

fn port(pod: &WorldPod, interface: &str, address: Ipv4Addr) -> SegmentPort {
    let netns = Arc::new(Netns::open(&pod.netns.path()).unwrap());
    SegmentPort { netns, interface: interface.to_owned(), address, tag: pod.name.clone() }
}

/// The address of a pod in the first network.
fn member(pod: &WorldPod) -> Ipv4Addr {
    let [_, _, node, number] = pod.address.octets();
    Ipv4Addr::new(10, 0, 1, node * 10 + number)
}

fn at(address: Ipv4Addr) -> SocketAddrV4 {
    SocketAddrV4::new(address, PORT)
}

/// The first network on all nodes, with these pods of each.
async fn connect(world: &NetworkWorld, pods: &[Vec<WorldPod>]) -> Vec<TestSegments> {
    let all: Vec<_> = world.nodes.iter().map(TestSegments::new).collect();
    for (position, one) in all.iter().enumerate() {
        one.ensure(WEB, VNI, "10.0.1.0/24").await;
        for pod in &pods[position] {
            one.attach(WEB, pod, "eth1", member(pod)).await;
        }
        let others = world.nodes.iter().zip(pods).filter(|(node, _)| node.underlay != one.node);
        let remote = others
            .flat_map(|(node, pods)| pods.iter().map(|pod| (member(pod), node.underlay)))
            .collect();
        one.segments.set_members(WEB, remote).await.unwrap();
    }
    all
}

/// The service table of a network with one service.
fn services(subnet: &str, service: VirtualService) -> Arc<ServiceTable> {
    Arc::new(ServiceTable {
        cluster_cidr: subnet.parse().unwrap(),
        service_cidr: None,
        round_robin_max: usize::MAX,
        services: [(key("web"), Arc::new(service))].into_iter().collect(),
        host_ports: BTreeSet::new(),
        kept_ports: BTreeSet::new(),
    })
}

#[tokio::test]
async fn members_on_two_nodes_connect_directly_and_by_a_virtual_ip() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [one, two] = [&world.nodes[0], &world.nodes[1]];
    let pods = [vec![one.add_pod(2).await, one.add_pod(3).await], vec![two.add_pod(2).await]];
    let all = connect(&world, &pods).await;
    let (near, neighbour, far) = (&pods[0][0], &pods[0][1], &pods[1][0]);
    for (from, to) in [(near, neighbour), (near, far), (far, near)] {
        let response = request(&from.netns, at(member(to))).unwrap();
        assert_eq!(response, format!("{} {}", to.name, member(from)));
    }
    let address = shell(&near.netns, "ip -4 address show eth1");
    assert!(address.contains("inet 10.0.1.12/24"), "{address}");

    let members = [near, neighbour, far];
    let mut web = service(VIP.octets(), &[]);
    web.backends = members.map(|pod| at(member(pod)).into()).to_vec();
    for one in &all {
        let table = services("10.0.1.0/24", web.clone());
        let synced = one.segments.sync_services(WEB, table).await.unwrap();
        assert!(synced.not_served.is_empty(), "{synced:?}");
    }
    let names = members.map(|pod| pod.name.clone());
    let virtual_address = SocketAddrV4::new(VIP, web.port);
    for from in [near, far] {
        let served = [(); 3].map(|()| server_name(request(&from.netns, virtual_address)));
        assert_eq!(served, names, "from {}", from.name);
    }
    // The host knows nothing of the network.
    assert!(!shell(&one.netns, "ip route; ip link").contains("10.0.1."));
}

#[tokio::test]
async fn a_virtual_ip_for_all_ports_leads_to_the_port_that_was_asked_for() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pods = [vec![node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await]];
    let all = connect(&world, &pods).await;
    let [client, first, second] = &pods[0][..] else { unreachable!() };
    let mut web = service(VIP.octets(), &[]);
    web.port = 0;
    web.backends = [first, second].map(|pod| (member(pod), 0).into()).to_vec();
    let sync = async |web: &VirtualService| {
        let table = services("10.0.1.0/24", web.clone());
        all[0].segments.sync_services(WEB, table).await.unwrap()
    };
    sync(&web).await;
    let served = [(); 2].map(|()| server_name(request(&client.netns, at(VIP))));
    assert_eq!(served, [first.name.clone(), second.name.clone()]);
    let socket = udp_socket(&client.netns, at(VIP));
    assert_eq!(server_name(exchange(&socket, "a")), first.name);
    // The client of a removed backend gets the other one.
    web.backends.remove(0);
    assert!(sync(&web).await.connections_deleted > 0);
    assert_eq!(server_name(exchange(&socket, "b")), second.name);
    web.backends.clear();
    sync(&web).await;
    let refused = request(&client.netns, at(VIP)).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn connections_by_a_virtual_ip_to_a_member_that_has_left_are_reset() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [one, two] = [&world.nodes[0], &world.nodes[1]];
    let pods = [vec![one.add_pod(2).await, one.add_pod(3).await], vec![two.add_pod(2).await]];
    let all = connect(&world, &pods).await;
    let (client, near, far) = (&pods[0][0], &pods[0][1], &pods[1][0]);
    let segments = &all[0].segments;
    let sync = async |backend: &WorldPod| {
        let mut web = service(VIP.octets(), &[]);
        web.backends = vec![at(member(backend)).into()];
        segments.sync_services(WEB, services("10.0.1.0/24", web)).await.unwrap();
    };
    let members = BTreeMap::from([(member(far), two.underlay)]);
    let others = BTreeMap::from([(Ipv4Addr::new(10, 0, 1, 99), two.underlay)]);
    for (service_changes_first, fails_first) in [(true, false), (false, false), (true, true)] {
        segments.set_members(WEB, members.clone()).await.unwrap();
        sync(far).await;
        let mut connection = open_connection(&client.netns, SocketAddrV4::new(VIP, 80)).unwrap();
        if service_changes_first {
            sync(near).await;
        }
        if fails_first {
            shell(&all[0].open(WEB), "ip link delete pontoon-segment");
            segments.set_members(WEB, others.clone()).await.unwrap_err();
            all[0].ensure(WEB, VNI, "10.0.1.0/24").await;
        }
        segments.set_members(WEB, others.clone()).await.unwrap();
        if !service_changes_first {
            sync(near).await;
        }
        let error = request_on(&mut connection).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}");
    }
}

/// Both networks have the subnet of the servers' own network, too, and their gateways have the
/// address of the first server.
#[tokio::test]
async fn networks_with_the_same_subnet_are_isolated() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [one, two] = [&world.nodes[0], &world.nodes[1]];
    let pods =
        [one.add_pod(2).await, one.add_pod(3).await, two.add_pod(2).await, two.add_pod(3).await];
    let all = [TestSegments::new(one), TestSegments::new(two)];
    // Each network has a pod on each node, and they have the same addresses there.
    let addresses = [Ipv4Addr::new(172, 30, 0, 5), Ipv4Addr::new(172, 30, 0, 6)];
    for (network, id) in ["a", "b"].into_iter().enumerate() {
        for (node, own) in all.iter().enumerate() {
            let other = 1 - node;
            own.ensure(id, VNI + u32::try_from(network).unwrap(), "172.30.0.0/24").await;
            own.attach(id, &pods[node * 2 + network], "eth1", addresses[node]).await;
            let remote = BTreeMap::from([(addresses[other], all[other].node)]);
            own.segments.set_members(id, remote).await.unwrap();
        }
    }
    for (from, to) in [(0, 2), (2, 0), (1, 3), (3, 1)] {
        let response = request(&pods[from].netns, at(addresses[to / 2])).unwrap();
        assert_eq!(response, format!("{} {}", pods[to].name, addresses[from / 2]));
    }
    let next = async || all[0].segments.ensure("c", all[0].spec(VNI, "10.0.3.0/24")).await;
    let error = next().await.unwrap_err();
    assert!(error.to_string().contains("still belongs to the segment a"), "{error}");
    all[0].segments.detach("a", &pods[0].name).await.unwrap();
    next().await.unwrap();
    assert_eq!(all[0].segments.list().await.unwrap(), ["b", "c"]);
}

#[tokio::test]
async fn segments_are_found_and_repaired_after_a_restart() {
    if !is_root_with(&["ip", "nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let pods = [vec![node.add_pod(2).await], vec![world.nodes[1].add_pod(2).await]];
    let all = connect(&world, &pods).await;
    let (near, far) = (&pods[0][0], &pods[1][0]);
    let check = || {
        for (from, to) in [(near, far), (far, near)] {
            assert_eq!(server_name(request(&from.netns, at(member(to)))), to.name);
        }
    };
    let restarted = all[0].reopen(node);
    check();
    assert_eq!(restarted.list().await.unwrap(), [WEB]);
    let expected = BTreeMap::from([(near.name.clone(), member(near))]);
    assert_eq!(restarted.attachments(WEB).await.unwrap(), expected);
    // Repeated calls change nothing: an open connection of the pod stays.
    let socket = udp_socket(&near.netns, at(member(far)));
    let restore = async || {
        restarted.ensure(WEB, all[0].spec(VNI, "10.0.1.0/24")).await.unwrap();
        restarted.attach(WEB, port(near, "eth1", member(near))).await.unwrap();
    };
    let interface = shell(&near.netns, "ip link show eth1");
    restore().await;
    assert_eq!(shell(&near.netns, "ip link show eth1"), interface);
    assert_eq!(server_name(exchange(&socket, "a")), far.name);

    let inside = all[0].open(WEB);
    for command in [
        "ip link delete br0",
        "ip link delete pontoon-segment",
        "ip route flush dev pontoon-segment",
        "nft flush ruleset",
        "ip link set br0 down",
    ] {
        shell(&inside, command);
        restore().await;
        check();
    }
    let filter = "/proc/sys/net/ipv4/conf/all/rp_filter";
    shell(&inside, &format!("echo 2 > {filter}"));
    restore().await;
    assert_eq!(shell(&inside, &format!("cat {filter}")), "0\n", "the devices have a strict filter");
    for command in ["ip route flush dev eth1", "ip link set eth1 down", "ip link delete eth1"] {
        shell(&near.netns, command);
        restore().await;
        check();
    }
    // The namespace of this one has gone with a reboot.
    fs::write(all[0].dir.join("old"), "").unwrap();
    assert_eq!(all[0].reopen(node).list().await.unwrap(), [WEB]);
    assert!(!all[0].dir.join("old").exists());
    // Another program has unmounted the namespace.
    unmount(all[0].dir.join(WEB), UnmountFlags::DETACH).unwrap();
    restore().await;
    assert_eq!(all[0].reopen(node).list().await.unwrap(), [WEB]);
}

#[tokio::test]
async fn pods_are_moved_and_segments_removed() {
    if !is_root_with(&["ip", "nft"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pod = node.add_pod(2).await;
    let own = TestSegments::new(node);
    let has_interface = |name: &str| shell(&pod.netns, "ip -o link").contains(name);
    let attached = || own.segments.attachments(WEB);
    assert!(own.segments.attach(WEB, port(&pod, "eth1", VIP)).await.unwrap_err().is_missing());
    assert!(attached().await.unwrap().is_empty());
    own.ensure(WEB, VNI, "10.0.1.0/24").await;
    own.ensure("local", 0, "10.0.2.0/24").await;
    for (interface, last) in [("eth1", 5), ("eth2", 5), ("eth2", 6)] {
        let address = Ipv4Addr::new(10, 0, 1, last);
        own.attach(WEB, &pod, interface, address).await;
        assert_eq!(attached().await.unwrap(), BTreeMap::from([(pod.name.clone(), address)]));
        assert!(has_interface(interface));
    }
    assert!(!has_interface("eth1"));
    for address in [Ipv4Addr::new(10, 0, 1, 1), Ipv4Addr::new(10, 0, 2, 5)] {
        let error = own.segments.attach(WEB, port(&pod, "eth3", address)).await.unwrap_err();
        assert!(error.to_string().contains("10.0.1.0/24"), "{error}");
    }
    assert!(own.segments.detach(WEB, &pod.name).await.unwrap());
    assert!(!own.segments.detach(WEB, &pod.name).await.unwrap());
    assert!(!has_interface("eth2"));

    own.attach("local", &pod, "eth1", Ipv4Addr::new(10, 0, 2, 5)).await;
    let remote = BTreeMap::from([(Ipv4Addr::new(10, 0, 2, 6), OUTSIDE)]);
    assert!(own.segments.set_members("local", remote).await.is_err());
    assert!(own.segments.remove(WEB).await.unwrap());
    assert!(!own.segments.remove(WEB).await.unwrap());
    // Its VNI is free at once.
    own.ensure("next", VNI, "10.0.1.0/24").await;
    // A crash can leave an empty file.
    fs::write(own.dir.join("crashed"), "").unwrap();
    assert_eq!(own.segments.cleanup().await.unwrap(), 3);
    assert!(!has_interface("eth1") && !own.dir.exists());
    assert!(!shell(&node.netns, "nft list tables").contains("test-segments"));
    let bad_id = own.segments.ensure("../up", own.spec(VNI, "10.0.1.0/24")).await;
    assert!(bad_id.unwrap_err().to_string().contains("not a valid name"));
}

/// The pod's replies to a client on the servers' network leave by the cluster's network, although
/// the segment has the same subnet.
#[tokio::test]
pub(super) async fn clients_in_the_subnet_of_a_segment_reach_its_pods_by_published_ports() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let pod = node.add_pod(2).await;
    world.sync(&table([("web", published(&pod))])).await;
    set_return_paths(&world).await;
    let own = TestSegments::new(node);
    own.ensure("lan", 0, "172.30.0.0/24").await;
    own.attach("lan", &pod, "eth1", Ipv4Addr::new(172, 30, 0, 9)).await;
    for node in &world.nodes {
        let response = request(&world.outside, SocketAddrV4::new(node.underlay, NODE_PORT));
        assert_eq!(response.unwrap(), format!("{} {OUTSIDE}", pod.name));
    }
}

/// Receives datagrams until "end"; returns the texts of the others.
fn received_texts(listener: &UdpSocket) -> Vec<String> {
    let (mut texts, mut bytes) = (Vec::new(), [0; 64]);
    loop {
        let length = listener.recv(&mut bytes).unwrap();
        match std::str::from_utf8(&bytes[..length]).unwrap() {
            "end" => return texts,
            text => texts.push(text.to_owned()),
        }
    }
}

#[tokio::test]
async fn members_send_only_from_their_own_addresses() {
    if !is_root_with(&["nft"]) {
        return;
    }
    keep_order();
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let pods =
        [vec![node.add_pod(2).await, node.add_pod(3).await], vec![world.nodes[1].add_pod(2).await]];
    let all = connect(&world, &pods).await;
    let (pod, victim, far) = (&pods[0][0], &pods[0][1], &pods[1][0]);
    let to = SocketAddrV4::new(member(far), 9000);
    let listener = far.netns.run(|| UdpSocket::bind(to).unwrap()).unwrap();
    listener.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let frame = |mac_of: &WorldPod, address_of: &WorldPod, text| {
        let datagram = Datagram {
            source_mac: mac::of(member(mac_of)),
            destination_mac: mac::of(Ipv4Addr::new(10, 0, 1, 1)),
            source: SocketAddrV4::new(member(address_of), 9000),
            destination: to,
            text,
        };
        datagram.frame()
    };
    // Frames may be lost, so they are sent repeatedly.
    let check = |expected: &[&str]| {
        for _ in 0..50 {
            send_by("eth1", &pod.netns, &frame(pod, victim, "spoofed address"));
            send_by("eth1", &pod.netns, &frame(victim, pod, "spoofed MAC"));
            send_by("eth1", &pod.netns, &frame(pod, pod, "own"));
            udp_socket(&pod.netns, to).send(b"end").unwrap();
            let texts = received_texts(&listener);
            assert!(texts.iter().all(|text| expected.contains(&text.as_str())), "{texts:?}");
            if texts == expected {
                return;
            }
        }
        panic!("not all of {expected:?} arrived");
    };
    check(&["own"]);
    shell(&all[0].open(WEB), "nft flush ruleset");
    check(&["spoofed address", "spoofed MAC", "own"]);
    all[0].ensure(WEB, VNI, "10.0.1.0/24").await;
    check(&["own"]);
}

#[tokio::test]
async fn vxlan_packets_of_a_segment_are_accepted_only_from_nodes_with_members() {
    if !is_root() {
        return;
    }
    keep_order();
    let world = NetworkWorld::new(2).await;
    let pods = [vec![world.nodes[0].add_pod(2).await], vec![world.nodes[1].add_pod(2).await]];
    let all = connect(&world, &pods).await;
    let (near, far) = (&pods[0][0], &pods[1][0]);
    let to = SocketAddrV4::new(member(near), 9000);
    let listener = near.netns.run(|| UdpSocket::bind(to).unwrap()).unwrap();
    listener.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let datagram = Datagram {
        source_mac: mac::of(world.nodes[1].underlay),
        destination_mac: mac::of(world.nodes[0].underlay),
        source: SocketAddrV4::new(member(far), 9000),
        destination: to,
        text: "forged",
    };
    let forged = vxlan(VNI, &datagram.frame());
    let overlay = SocketAddrV4::new(world.nodes[0].underlay, 4789);
    let texts = || {
        udp_socket(&world.outside, overlay).send(&forged).unwrap();
        udp_socket(&far.netns, to).send(b"end").unwrap();
        received_texts(&listener)
    };
    assert_eq!(texts(), [""; 0]);

    // The filter sees only the first VNI of a batch. The overlay's guard records which that was.
    let send_batch =
        || send_vxlan_batch(&udp_socket(&world.outside, overlay), &[2, VNI], &datagram.frame());
    send_batch();
    assert_eq!(texts(), ["forged"], "without the record");
    let guard = world.nodes[0].netns.run(|| crate::OverlayGuard::new("overlay", 4789, 1).unwrap());
    guard.unwrap().admit(imbl::OrdSet::new()).await.unwrap();
    send_batch();
    assert_eq!(texts(), [""; 0]);

    // A host that becomes a node with a member.
    let node = world.nodes[1].underlay;
    let members = [(member(far), node), (Ipv4Addr::new(10, 0, 1, 99), OUTSIDE)];
    all[0].segments.set_members(WEB, BTreeMap::from(members)).await.unwrap();
    assert_eq!(texts(), ["forged"]);
}

#[tokio::test]
async fn an_open_connection_recovers_with_a_lower_mtu_and_another_address() {
    if !is_root_with(&["ip", "nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [first, second] = [&world.nodes[0], &world.nodes[1]];
    let pods = [vec![first.add_pod(2).await], vec![second.add_pod(2).await]];
    let all = connect(&world, &pods).await;
    let (near, far) = (&pods[0][0], &pods[1][0]);

    narrow(&world, 1200);
    let transfer = Transfer::start(&near.netns, &far.netns, (member(far), BULK_PORT));
    wait_for_loss(second);
    let other = Ipv4Addr::new(172, 30, 0, 102);
    shell(&second.netns, &format!("ip address add {other}/24 dev eth0"));
    shell(&second.netns, &format!("nft add rule wire in ip daddr {} drop", second.underlay));

    for (own, peer, address) in [(&all[0], second, Some(other)), (&all[1], first, None)] {
        let paths = [(peer.underlay, PeerPath { mtu: Some(1200), probe: None, address })].into();
        let spec = SegmentSpec { paths, ..own.spec(VNI, "10.0.1.0/24") };
        own.segments.ensure(WEB, spec).await.unwrap();
    }
    transfer.finish();
}
