//! Other programs delete links and tables of a node: they are noticed and restored, and open
//! connections survive.

use crate::world::{
    EchoServer, NetworkWorld, OUTSIDE, PORT, TABLE, exchange, is_root_with, open_connection,
    request, request_on, server_name, service, shell, shell_with_input, table, udp_socket,
};
use crate::{Bridge, FirewallWatch, NetworkWatch};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);
/// The time after which a test fails.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn wait_for_change(watch: &NetworkWatch) {
    tokio::time::timeout(TIMEOUT, watch.changed()).await.unwrap().unwrap();
}

#[tokio::test]
pub(super) async fn a_flushed_ruleset_is_restored_and_connections_survive() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let (client, near, far) =
        (node.add_pod(2).await, node.add_pod(3).await, world.nodes[1].add_pod(2).await);
    let desired = Arc::new(table([("hello", service(VIP.ip().octets(), &[&near, &far]))]));
    let watch =
        node.netns.run(|| NetworkWatch::new(TABLE, vec!["br0".to_owned()]).unwrap()).unwrap();
    node.service_rules.sync(Arc::clone(&desired)).await.unwrap();
    let mut connections =
        [open_connection(&client.netns, VIP).unwrap(), open_connection(&node.netns, VIP).unwrap()];
    for command in
        ["nft flush ruleset", "nft flush table ip pontoon-test", "nft delete table ip pontoon-test"]
    {
        watch.take_pending().unwrap();
        let mut used = [&client.netns, &node.netns].map(|from| open_connection(from, VIP).unwrap());
        shell(&node.netns, command);
        wait_for_change(&watch).await;
        // Even before the table is restored.
        for connection in &mut used {
            request_on(connection).unwrap_or_else(|error| panic!("{command}: {error}"));
        }
        assert!(
            node.service_rules.sync(Arc::clone(&desired)).await.unwrap().changes > 0,
            "{command}"
        );
        assert_eq!(node.service_rules.sync(Arc::clone(&desired)).await.unwrap().changes, 0);
        assert!(request(&client.netns, VIP).is_ok());
    }
    let server_names = connections.each_mut().map(|connection| server_name(request_on(connection)));
    assert_eq!(server_names, [near.name.clone(), far.name.clone()]);
}

#[tokio::test]
async fn udp_clients_that_sent_while_the_table_was_missing_are_served_again() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (client, server) = (node.add_pod(2).await, node.add_pod(3).await);
    let _outside = EchoServer::start(&world.outside, "outside");
    let mut dns = service(VIP.ip().octets(), &[&server]);
    dns.protocol = crate::TransportProtocol::Udp;
    let desired = Arc::new(table([("dns", dns)]));
    node.service_rules.sync(Arc::clone(&desired)).await.unwrap();
    shell(&node.netns, "nft flush ruleset");
    // The datagrams get conntrack entries without DNAT, and without SNAT.
    let sockets = [VIP, SocketAddrV4::new(OUTSIDE, PORT)].map(|to| udp_socket(&client.netns, to));
    for socket in &sockets {
        socket.send(b"lost").unwrap();
    }
    node.service_rules.sync(desired).await.unwrap();
    let servers = sockets.map(|socket| server_name(exchange(&socket, "again")));
    assert_eq!(servers, [server.name.clone(), "outside".to_owned()]);
}

#[tokio::test]
async fn conntrack_entries_of_a_removed_service_are_deleted_even_if_the_update_fails() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (client, server) = (node.add_pod(2).await, node.add_pod(3).await);
    let mut dns = service(VIP.ip().octets(), &[&server]);
    dns.protocol = crate::TransportProtocol::Udp;
    node.service_rules.sync(Arc::new(table([("dns", dns)]))).await.unwrap();
    let socket = udp_socket(&client.netns, VIP);
    assert_eq!(server_name(exchange(&socket, "found")), server.name);
    // The update deletes an element that is missing, so the kernel rejects it.
    shell(&node.netns, "nft flush map ip pontoon-test services");
    let synced = node.service_rules.sync(Arc::new(table([]))).await.unwrap();
    assert_eq!(synced.connections_deleted, 1, "the client's entry");
}

#[tokio::test]
async fn pods_are_attached_to_a_recreated_bridge() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (one, two) = (node.add_pod(2).await, node.add_pod(3).await);
    let watch =
        node.netns.run(|| NetworkWatch::new(TABLE, vec!["br0".to_owned()]).unwrap()).unwrap();
    let bridge =
        || Bridge { name: "br0".to_owned(), address: "10.244.1.1/24".parse().unwrap(), mtu: 1450 };
    // Correct objects are not written again. Otherwise each check would trigger the next one.
    node.network.ensure_bridge(bridge()).await.unwrap();
    assert_eq!(node.network.reattach_ports("br0").await.unwrap(), 0);
    assert!(!watch.take_pending().unwrap());
    for command in ["ip link delete br0", "ip address flush dev br0", "ip link set br0 down"] {
        watch.take_pending().unwrap();
        shell(&node.netns, command);
        wait_for_change(&watch).await;
        node.network.ensure_bridge(bridge()).await.unwrap();
        node.network.reattach_ports("br0").await.unwrap();
        assert_eq!(server_name(request(&one.netns, two.target())), two.name, "{command}");
    }
}

#[tokio::test]
async fn changes_of_other_programs_objects_are_ignored() {
    if !is_root_with(&["ip", "nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let netns = &world.nodes[0].netns;
    let watch = netns.run(|| NetworkWatch::new(TABLE, vec!["br0".to_owned()]).unwrap()).unwrap();
    let firewall = netns.run(|| FirewallWatch::new(TABLE).unwrap()).unwrap();
    shell(
        netns,
        "ip link add other type veth peer name far && ip link set far up && ip link set other up",
    );
    shell(netns, "ip address add 192.0.2.1/24 dev other");
    let routes = |verb: &str| {
        let all = (0..500)
            .map(|one| format!("route {verb} 198.18.{}.{}/32 dev other\n", one / 250, one % 250));
        shell_with_input(netns, "ip -batch -", &all.collect::<String>());
    };
    routes("add");
    routes("delete");
    shell(netns, "ip address delete 192.0.2.1/24 dev other && ip link delete other");
    assert!(!firewall.take_pending().unwrap());
    shell(netns, "nft 'add table ip t; add chain ip t c { type filter hook forward priority 0; }'");
    shell(netns, "nft 'add rule ip t c drop' && nft delete table ip t");
    assert!(!watch.take_pending().unwrap());
    assert!(firewall.take_pending().unwrap());
    // A route through our bridge is ours.
    shell(netns, "ip route add 198.18.0.0/24 dev br0 && ip route delete 198.18.0.0/24");
    assert!(watch.take_pending().unwrap());
}
