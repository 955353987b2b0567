//! The overlay guard ([`OverlayGuard`]): VXLAN packets are accepted only from nodes.

use super::frames::{Datagram, keep_order, send_vxlan_batch, vxlan};
use crate::world::{NetworkWorld, OUTSIDE, TABLE, WorldPod, udp_socket};
use crate::{OverlayGuard, Vxlan, mac};
use imbl::OrdSet;
use pontoon_test_support::is_root;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

/// The overlay's VNI.
const VNI: u32 = 1;
/// The MAC of the spoofed frames, which no device has.
const OTHER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

/// Sends a VXLAN packet with the client pod's address from a host that is not a node, then a
/// datagram of the client itself (`own`). Returns the responses that the client receives.
fn send_spoofed(
    world: &NetworkWorld,
    client_socket: &UdpSocket,
    pod: &WorldPod,
    text: &str,
) -> Vec<String> {
    let node = &world.nodes[0];
    let std::net::SocketAddr::V4(client) = client_socket.local_addr().unwrap() else {
        unreachable!()
    };
    let datagram = Datagram {
        source_mac: OTHER_MAC,
        destination_mac: mac::of(node.subnet.network()),
        source: client,
        destination: pod.target(),
        text,
    };
    let bytes = vxlan(VNI, &datagram.frame());
    udp_socket(&world.outside, SocketAddrV4::new(node.underlay, 4789)).send(&bytes).unwrap();
    client_socket.send(b"own").unwrap();
    let mut received = Vec::new();
    let mut bytes = [0; 128];
    while received.iter().all(|text: &String| !text.ends_with("own")) {
        let length = client_socket.recv(&mut bytes).unwrap();
        received.push(String::from_utf8_lossy(&bytes[..length]).into_owned());
    }
    received
}

#[tokio::test]
async fn vxlan_packets_are_accepted_only_from_nodes() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let (pod, client) = (world.nodes[0].add_pod(2).await, world.nodes[1].add_pod(2).await);
    let client_socket = udp_socket(&client.netns, pod.target());
    client_socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let response = |text: &str| format!("{} {} {text}", pod.name, client.address);
    assert_eq!(
        send_spoofed(&world, &client_socket, &pod, "open"),
        [response("open"), response("own")],
        "without the guard"
    );
    let create = || OverlayGuard::new(&format!("{TABLE}-overlay"), 4789, VNI).unwrap();
    let guard = world.nodes[0].netns.run(create).unwrap();
    let other_node = world.nodes[1].underlay;
    let admit = |nodes: &[Ipv4Addr]| guard.admit(nodes.iter().copied().collect());
    admit(&[other_node]).await.unwrap();
    assert_eq!(send_spoofed(&world, &client_socket, &pod, "guarded"), [response("own")]);
    admit(&[other_node, OUTSIDE]).await.unwrap();
    assert_eq!(
        send_spoofed(&world, &client_socket, &pod, "admitted"),
        [response("admitted"), response("own")]
    );
    admit(&[other_node]).await.unwrap();
    assert_eq!(send_spoofed(&world, &client_socket, &pod, "removed"), [response("own")]);
    // Other ports are not filtered.
    let server = crate::world::EchoServer::start(&world.nodes[0].netns, "node");
    let to = SocketAddrV4::new(world.nodes[0].underlay, crate::world::PORT);
    assert_eq!(crate::world::request(&world.outside, to).unwrap(), format!("node {OUTSIDE}"));
    assert!(guard.remove().await.unwrap());
    assert!(!guard.remove().await.unwrap());
    assert_eq!(
        send_spoofed(&world, &client_socket, &pod, "off"),
        [response("off"), response("own")]
    );
    drop(server);
}

#[tokio::test]
async fn vxlan_packets_of_another_programs_vni_are_accepted() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    // An overlay of another program, on the same port.
    let their_vni = 2;
    let subnet: ipnet::Ipv4Net = "10.9.0.0/24".parse().unwrap();
    let theirs = Vxlan {
        name: "swarm".to_owned(),
        vni: their_vni,
        local: node.underlay,
        port: 4789,
        subnet,
        mtu: 1450,
    };
    node.network.ensure_vxlan(theirs).await.unwrap();
    let guard =
        node.netns.run(|| OverlayGuard::new(&format!("{TABLE}-overlay"), 4789, VNI).unwrap());
    guard.unwrap().admit(OrdSet::new()).await.unwrap();
    let bind = || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 7777)).unwrap();
    let socket = node.netns.run(bind).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let source = SocketAddrV4::new(Ipv4Addr::new(10, 9, 1, 5), 7777);
    let to = SocketAddrV4::new(subnet.network(), 7777);
    let datagram = Datagram {
        source_mac: OTHER_MAC,
        destination_mac: mac::of(subnet.network()),
        source,
        destination: to,
        text: "theirs",
    };
    let bytes = vxlan(their_vni, &datagram.frame());
    udp_socket(&world.outside, SocketAddrV4::new(node.underlay, 4789)).send(&bytes).unwrap();
    let mut received = [0; 16];
    let length = socket.recv(&mut received).unwrap();
    assert_eq!(&received[..length], b"theirs");
}

#[tokio::test]
async fn the_port_is_open_only_at_the_listen_address() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let (node, port) = (&world.nodes[0], 4790);
    let create = || OverlayGuard::new(&format!("{TABLE}-overlay"), port, VNI).unwrap();
    let guard = node.netns.run(create).unwrap().only_at(vec![node.underlay.into()]);
    let socket =
        node.netns.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap()).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    // Sends a byte to another address of the node, then one to the listen address.
    let first_received = || {
        for (address, byte) in [(node.subnet.network(), 1), (node.underlay, 2)] {
            udp_socket(&node.netns, SocketAddrV4::new(address, port)).send(&[byte]).unwrap();
        }
        let mut received = [0];
        socket.recv(&mut received).unwrap();
        received[0]
    };

    guard.admit(OrdSet::new()).await.unwrap();
    assert_eq!(first_received(), 2);
    guard.remove().await.unwrap();
    assert_eq!(first_received(), 1, "without the guard");
}

#[tokio::test]
async fn our_vni_does_not_pass_behind_another_one_in_a_batch() {
    if !is_root() {
        return;
    }
    keep_order();
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let target = node.add_pod(2).await;
    let near = node.add_pod(3).await;
    let far = world.nodes[1].add_pod(2).await;
    let to = SocketAddrV4::new(target.address, 9000);
    let listener = target.netns.run(|| UdpSocket::bind(to).unwrap()).unwrap();
    listener.set_read_timeout(Some(Duration::from_secs(20))).unwrap();

    let forged = Datagram {
        source_mac: OTHER_MAC,
        destination_mac: mac::of(node.subnet.network()),
        source: far.target(),
        destination: to,
        text: "forged",
    };
    let forged_count = || {
        for sender in [&near.netns, &world.outside] {
            let socket = udp_socket(sender, SocketAddrV4::new(node.underlay, 4789));
            send_vxlan_batch(&socket, &[2, VNI], &forged.frame());
        }
        udp_socket(&far.netns, to).send(b"end").unwrap();
        let lengths = std::iter::repeat_with(|| listener.recv(&mut [0; 16]).unwrap());
        lengths.take_while(|length| *length == forged.text.len()).count()
    };
    assert_eq!(forged_count(), 2, "without the guard");

    let create = || OverlayGuard::new(&format!("{TABLE}-overlay"), 4789, VNI).unwrap();
    let guard = node.netns.run(create).unwrap();
    guard.admit(OrdSet::unit(world.nodes[1].underlay)).await.unwrap();
    assert_eq!(forged_count(), 0);
}
