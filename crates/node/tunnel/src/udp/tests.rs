//! Runs, and real sockets on the loopback device.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;
use std::time::Duration;

use pontoon_network::Netns;
use pontoon_test_support::{find_program, is_root};

use super::*;

const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);
/// The kernel never chooses this port itself.
const PORT: u16 = 500;
const DEADLINE: Duration = Duration::from_secs(30);

/// Packets of these lengths, each with another content.
fn datagrams(lengths: &[usize], peer: SocketAddr) -> Vec<Datagram> {
    let contents = lengths.iter().zip(0_u8..).map(|(length, byte)| vec![byte; *length]);
    contents.map(|content| (Packet::copy_from(content.as_slice()), peer)).collect()
}

async fn bind(socket: &mut UdpPort, port: u16) -> (UdpSender, UdpReceiver) {
    socket.bind(&UdpTransportFactoryParams { addr: None, port, fwmark: None }).await.unwrap()
}

/// A socket that sends to itself.
struct Loop {
    socket: UdpPort,
    sender: UdpSender,
    receiver: UdpReceiver,
    address: SocketAddr,
}

impl Loop {
    /// Opens it in a namespace whose loopback device has this MTU. `None` skips the test.
    async fn open(address: IpAddr, mtu: u32) -> Option<Self> {
        let ip = find_program("ip").filter(|_| is_root())?;
        let open = || {
            let arguments = ["link", "set", "lo", "up", "mtu", &mtu.to_string()];
            assert!(Command::new(ip).args(arguments).status().unwrap().success());
            UdpPort::open().unwrap()
        };
        let mut socket = Netns::create().unwrap().run(open).unwrap();

        let (sender, receiver) = bind(&mut socket, PORT).await;
        let address = SocketAddr::new(address, PORT);
        Some(Self { socket, sender, receiver, address })
    }

    async fn send(&self, lengths: &[usize]) {
        self.sender.send_many_to(&mut (), &mut datagrams(lengths, self.address)).await.unwrap();
    }

    /// Asserts that these packets arrive, and returns in how many runs.
    async fn receive(&mut self, lengths: &[usize]) -> usize {
        let (mut pool, mut runs) = (PacketBufPool::new(0), 0);
        for (expected, sender) in datagrams(lengths, self.address) {
            let received = tokio::time::timeout(DEADLINE, self.receiver.recv_from(&mut pool));
            let (packet, peer) = received.await.unwrap().unwrap();
            assert_eq!((&packet[..], peer), (&expected[..], sender));
            runs += usize::from(self.receiver.received.is_empty());
        }
        runs
    }
}

#[test]
fn a_run_ends_at_another_length_another_peer_or_a_limit() {
    let peer = SocketAddr::new(IPV4, 1);
    let cases: [(&[usize], usize); 6] = [
        (&[100], 1),
        (&[100, 100, 101], 2),
        (&[100, 100, 99, 99], 3),
        (&[100, 99, 100], 2),
        (&[100; 70], 64),
        (&[1_452; 70], 45),
    ];
    for (lengths, expected) in cases {
        assert_eq!(run_length(&datagrams(lengths, peer)), expected, "{lengths:?}");
    }

    let mut packets = datagrams(&[100; 4], peer);
    packets[2].1.set_port(2);
    assert_eq!(run_length(&packets), 2);
}

#[tokio::test]
async fn packets_travel_in_runs() {
    let lengths = [[1_452; 50].as_slice(), &[96, 148]].concat();
    for address in [IPV4, IPV6] {
        let Some(mut link) = Loop::open(address, 1_500).await else { return };
        link.send(&lengths).await;
        assert_eq!(link.receive(&lengths).await, 3, "{address}");
    }
}

#[tokio::test]
async fn a_narrow_path_gets_single_packets_until_they_fit() {
    for address in [IPV4, IPV6] {
        let Some(mut link) = Loop::open(address, 1_280).await else { return };
        for (length, runs) in [(1_452, 10), (1_200, 1)] {
            link.send(&[length; 10]).await;
            assert_eq!(link.receive(&[length; 10]).await, runs, "{address} {length}");
        }
    }
}

#[tokio::test]
async fn an_invalid_peer_and_an_empty_packet_cost_no_other_packet() {
    let Some(mut link) = Loop::open(IPV4, 1_500).await else { return };
    let mut packets = datagrams(&[100; 2], SocketAddr::new(IPV4, 0));
    packets.extend(datagrams(&[0], link.address));
    packets.extend(datagrams(&[100; 2], link.address));

    link.sender.send_many_to(&mut (), &mut packets).await.unwrap();
    link.receive(&[100; 2]).await;
}

#[tokio::test]
async fn only_another_port_replaces_the_socket() {
    let Some(mut link) = Loop::open(IPV4, 1_500).await else { return };
    link.send(&[100]).await;
    (link.sender, link.receiver) = bind(&mut link.socket, PORT).await;
    link.receive(&[100]).await;

    bind(&mut link.socket, 0).await;
    assert_ne!(link.socket.0.local_addr().unwrap().port(), PORT);
}
