//! Addresses of the load balancers' pool: who holds them, and where their ports lead.

use crate::world::{
    NetworkWorld, exchange, is_root_with, request, server_name, service, shell, table, udp_socket,
};
use crate::{HostPortForward, ServiceRules, ServiceTable, TransportProtocol, VirtualService};
use pontoon_test_support::is_root;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 30, 0, 150);
const LIFETIME: Duration = Duration::from_secs(300);

#[tokio::test]
async fn a_held_address_expires_and_is_not_the_hosts_own() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let (node, elsewhere) = (&world.nodes[0], Ipv4Addr::new(203, 0, 113, 1));
    let own = node.network.addresses().await.unwrap();
    let wanted = BTreeSet::from([ADDRESS, node.underlay, elsewhere]);
    let problems = node.network.hold_addresses(wanted, LIFETIME).await.unwrap();
    let expected = [
        format!("{} is an address of this host itself", node.underlay),
        format!("no network interface of this host is in a subnet with {elsewhere}"),
    ];
    assert_eq!(Vec::from_iter(problems.into_values()), expected);
    assert_eq!(node.network.held_addresses().await.unwrap(), [ADDRESS].into());
    assert_eq!(node.network.addresses().await.unwrap(), own);
    let listed = shell(&node.netns, &format!("ip -o address show to {ADDRESS}"));
    assert!(listed.contains("scope link dynamic"), "{listed}");
    let route = shell(&node.netns, "ip route get 172.30.0.151");
    assert!(route.contains(&format!("src {} ", node.underlay)), "{route}");
    node.network.hold_addresses(BTreeSet::new(), LIFETIME).await.unwrap();
    assert!(node.network.held_addresses().await.unwrap().is_empty());
    assert_eq!(node.network.addresses().await.unwrap(), own);
}

#[tokio::test]
async fn the_ports_of_a_held_address_are_not_those_of_containers() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (pod, container) = (node.add_pod(2).await, node.add_pod(3).await);
    let mut tcp = service([10, 96, 0, 10], &[&pod]);
    tcp.external.pool_address = Some(ADDRESS.into());
    let udp = VirtualService { protocol: TransportProtocol::Udp, ..tcp.clone() };
    world.sync(&table([("tcp", tcp), ("udp", udp)])).await;
    // Of two chains with the same priority, the newer one comes first.
    let (protocol, target) = (TransportProtocol::Tcp, container.target());
    let host_ports = [80, 81].map(|port| HostPortForward {
        host_ip: None,
        protocol,
        port,
        target: target.into(),
    });
    let published = ServiceTable { service_cidr: None, host_ports: host_ports.into(), ..table([]) };
    let of_containers = node.netns.run(|| ServiceRules::new("containers")).unwrap().unwrap();
    of_containers.sync(Arc::new(published)).await.unwrap();
    node.network.hold_addresses([ADDRESS].into(), LIFETIME).await.unwrap();
    let at = |port| SocketAddrV4::new(ADDRESS, port);
    for from in [&world.outside, &node.netns, &pod.netns] {
        assert_eq!(server_name(request(from, at(80))), pod.name);
        assert_eq!(server_name(exchange(&udp_socket(from, at(80)), "name")), pod.name);
    }
    let at_node = SocketAddrV4::new(node.underlay, 81);
    assert_eq!(server_name(request(&world.outside, at_node)), container.name);
    assert_eq!(request(&world.outside, at(81)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}
