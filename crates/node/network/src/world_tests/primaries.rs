//! The clients of a database with a standby. They get their resets without sending anything.

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};

use pontoon_test_support::is_root;

use crate::world::{
    NetworkWorld, PORT, WorldPod, open_connection, request, request_on, server_name, service, table,
};
use crate::{ClientGate, ServiceTable, VirtualService};

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);
const NODE_PORT: u16 = 30_080;

fn database(primary: &WorldPod, ready: &[&WorldPod]) -> ServiceTable {
    let database = VirtualService {
        node_port: Some(NODE_PORT),
        exclusive_addresses: Some([primary.address.into()].into()),
        ..service(VIP.ip().octets(), ready)
    };
    table([("database", database)])
}

fn check_reset(mut connection: TcpStream) {
    let error = connection.read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{connection:?}: {error}");
}

#[tokio::test]
async fn waiting_clients_of_a_former_primary_are_reset() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(3).await;
    let node = &world.nodes[0];
    let client = node.add_pod(2).await;
    let first = world.nodes[1].add_pod(2).await;
    let second = world.nodes[2].add_pod(2).await;
    let port = SocketAddrV4::new(node.underlay, NODE_PORT);
    let clients = [(&client.netns, VIP), (&node.netns, VIP), (&world.outside, port)];
    let connect = || clients.map(|(from, to)| open_connection(from, to).unwrap());

    // A primary that gets no new connections keeps those that it has.
    world.sync(&database(&first, &[&first])).await;
    let kept = connect();
    let waiting = connect();
    world.sync(&database(&first, &[])).await;
    for mut connection in kept {
        assert_eq!(server_name(request_on(&mut connection)), first.name);
    }

    world.network.set_up("node2", false).await.unwrap();
    world.sync(&database(&second, &[&second])).await;
    waiting.into_iter().for_each(check_reset);

    // The next primary isn't ready yet.
    let waiting = connect();
    world.sync(&database(&first, &[])).await;
    waiting.into_iter().for_each(check_reset);
}

#[tokio::test]
async fn a_closed_gate_admits_only_the_peer_and_the_pod_itself() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let server = world.nodes[0].add_pod(2).await;
    let peer = world.nodes[1].add_pod(2).await;
    let client = world.nodes[1].add_pod(3).await;
    world.sync(&database(&server, &[&server])).await;
    let closed = ClientGate { port: PORT, peer: Some(peer.address), is_open: false };
    let mut of_peer = open_connection(&peer.netns, server.target()).unwrap();
    let waiting = open_connection(&client.netns, VIP).unwrap();
    // After this response, the server has also completed the earlier handshake.
    assert_eq!(server_name(request(&client.netns, VIP)), server.name);

    for _ in 0..2 {
        closed.apply(&server.netns).unwrap();
    }
    check_reset(waiting);
    assert_eq!(request(&client.netns, VIP).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    assert_eq!(server_name(request_on(&mut of_peer)), server.name);
    for from in [&peer, &server] {
        assert_eq!(server_name(request(&from.netns, server.target())), server.name);
    }

    ClientGate { is_open: true, ..closed }.apply(&server.netns).unwrap();
    assert_eq!(server_name(request(&client.netns, VIP)), server.name);
}
