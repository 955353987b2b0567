//! VXLAN's flows get no replies, yet only their first packets pass the rules for new connections.

use std::io::ErrorKind;
use std::net::{SocketAddrV4, UdpSocket};
use std::time::Duration;

use super::frames::vxlan;
use crate::TransportProtocol;
use crate::world::{NetworkWorld, TABLE, is_root_with, service, shell, table, udp_socket};

const PORT: u16 = 30_053;
const DEADLINE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn only_the_first_packet_of_a_vxlan_flow_is_judged() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let address = SocketAddrV4::new(node.underlay, PORT);
    let server = node.netns.run(|| UdpSocket::bind(address)).unwrap().unwrap();
    server.set_read_timeout(Some(DEADLINE)).unwrap();
    let (admitted, late) =
        (udp_socket(&world.outside, address), udp_socket(&world.outside, address));
    let packet = vxlan(1, b"frame");

    world.sync(&table([])).await;
    let count = format!("nft insert rule ip {TABLE} refuse udp dport {PORT} counter");
    shell(&node.netns, &count);
    for _ in 0..3 {
        admitted.send(&packet).unwrap();
        server.recv(&mut [0; 64]).unwrap();
    }
    let rules = shell(&node.netns, &format!("nft list chain ip {TABLE} refuse"));
    assert!(rules.contains("counter packets 1 "), "{rules}");

    let mut empty = service([10, 96, 0, 10], &[]);
    (empty.protocol, empty.node_port) = (TransportProtocol::Udp, Some(PORT));
    world.sync(&table([("empty", empty)])).await;
    for _ in 0..2 {
        late.send(&packet).unwrap();
        assert_eq!(late.recv(&mut [0; 64]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
}
