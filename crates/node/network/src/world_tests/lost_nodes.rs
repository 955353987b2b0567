//! Connections through a service to the pods of a lost node: the client's next packet is answered
//! with a reset, instead of not at all.

use crate::world::{
    NetworkWorld, WorldPod, open_connection, request, request_on, server_name, service, table,
};
use crate::{Netns, ServiceTable};
use ipnet::Ipv4Net;
use pontoon_test_support::is_root;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);
const NODE_PORT: u16 = 30_080;

/// The table with a service that has these backends.
fn web(backends: &[&WorldPod]) -> ServiceTable {
    let mut web = service(VIP.ip().octets(), backends);
    web.node_port = Some(NODE_PORT);
    table([("web", web)])
}

/// Opens a connection from each client.
fn connect(clients: [(&Netns, SocketAddrV4); 3]) -> [TcpStream; 3] {
    clients.map(|(from, to)| open_connection(from, to).unwrap())
}

fn check_reset(connections: [TcpStream; 3]) {
    for mut connection in connections {
        let error = request_on(&mut connection).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{connection:?}: {error}");
    }
}

#[tokio::test]
async fn connections_to_a_lost_node_are_reset_and_others_continue() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(3).await;
    let [node, lost_node, other_node] = &world.nodes[..] else { unreachable!() };
    let client = node.add_pod(2).await;
    let (lost, other) = (lost_node.add_pod(2).await, other_node.add_pod(2).await);
    // In a pod, on a node and outside.
    let port = SocketAddrV4::new(node.underlay, NODE_PORT);
    let clients = [(&client.netns, VIP), (&node.netns, VIP), (&world.outside, port)];
    let set_unreachable = |ranges| node.service_rules.set_unreachable(ranges);
    let lost_ranges =
        BTreeSet::from([Ipv4Net::from(lost_node.underlay), lost_node.subnet].map(Into::into));

    // Another backend remains. The service changes before the node is known to be lost.
    world.sync(&web(&[&lost])).await;
    let connections = connect(clients);
    world.network.set_up("node2", false).await.unwrap();
    world.sync(&web(&[&other])).await;
    assert_eq!(set_unreachable(lost_ranges.clone()).await.unwrap(), connections.len());
    check_reset(connections);
    for (from, to) in clients {
        assert_eq!(server_name(request(from, to)), other.name);
    }
    let mut to_terminating = open_connection(&client.netns, VIP).unwrap();

    // The node returns with its pod, and the other pod terminates.
    world.network.set_up("node2", true).await.unwrap();
    set_unreachable(BTreeSet::new()).await.unwrap();
    world.sync(&web(&[&lost])).await;
    for (from, to) in clients {
        assert_eq!(server_name(request(from, to)), lost.name);
    }

    // No backend remains. The node is known to be lost before the service changes.
    let connections = connect(clients);
    world.network.set_up("node2", false).await.unwrap();
    assert_eq!(set_unreachable(lost_ranges).await.unwrap(), 0, "the pod is still a backend");
    world.sync(&web(&[])).await;
    check_reset(connections);
    assert_eq!(server_name(request_on(&mut to_terminating)), other.name);
}
