//! The routes and rules of the host's owner.

use super::return_paths::{NODE_PORT, published, set_return_paths};
use crate::world::{
    NetworkWorld, TABLE, WorldNode, cluster_cidr, is_root_with, request, service_cidr, shell, table,
};
use crate::{ClusterRange, NetworkWatch};
use std::net::SocketAddrV4;

const OTHER_LINK: &str = "ip link add other up type veth peer name far && ip link set far up";

/// Returns the conflicts.
async fn defend(world: &NetworkWorld, node: &WorldNode) -> Vec<String> {
    let parts = world.nodes.iter().map(|node| node.subnet.into()).collect();
    let pods = ClusterRange { whole: cluster_cidr().into(), parts };
    let whole = service_cidr().into();
    let ranges = vec![pods, ClusterRange { whole, parts: [whole].into() }];
    node.network.defend_ranges(ranges).await.unwrap().into_iter().map(|route| route.text).collect()
}

#[tokio::test]
async fn pods_and_return_paths_get_past_a_vpn() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [node, peer] = [&world.nodes[0], &world.nodes[1]];
    let (pod, remote) = (node.add_pod(2).await, peer.add_pod(2).await);
    world.sync(&table([("web", published(&pod))])).await;
    set_return_paths(&world).await;

    let run = |command: &str| shell(&node.netns, command);
    run(OTHER_LINK);
    run("ip route add default dev other table 52 && ip route add throw 172.30.0.0/25 table 52");
    let watch = node.netns.run(|| NetworkWatch::new(TABLE, Vec::new()).unwrap()).unwrap();
    let before = run("ip rule");

    for priority in [5270, 2379, 2375, 1] {
        run(&format!("ip rule add priority {priority} not fwmark 52 lookup 52"));
        assert!(watch.take_pending().unwrap());
        let route = node.network.route_to(node.address(1), remote.address).await.unwrap();
        assert_eq!(route.unwrap().text, "0.0.0.0/0 table 52 dev other");

        assert_eq!(defend(&world, node).await, [""; 0]);
        request(&pod.netns, remote.target()).unwrap();
        request(&world.outside, SocketAddrV4::new(peer.underlay, NODE_PORT)).unwrap();
        watch.take_pending().unwrap();
        defend(&world, node).await;
        assert!(!watch.take_pending().unwrap(), "correct rules are not touched");

        run("ip rule delete lookup 52");
        defend(&world, node).await;
        assert_eq!(run("ip rule"), before);
        watch.take_pending().unwrap();
    }

    for harmless in ["fwmark 1", "to 192.0.2.0/24", "priority 40000"] {
        run(&format!("ip rule add {harmless} lookup 52"));
        let before = run("ip rule");
        defend(&world, node).await;
        assert_eq!(run("ip rule"), before);
    }
}

#[tokio::test]
async fn foreign_routes_stay_and_are_named() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let run = |command: &str| shell(&node.netns, command);
    run(OTHER_LINK);
    for harmless in ["10.0.0.0/8", "10.244.0.0/16", "10.244.9.0/24", "10.96.0.0/16 metric 9"] {
        run(&format!("ip route add {harmless} via 172.30.0.254"));
    }
    assert_eq!(defend(&world, node).await, [""; 0]);
    run("ip route delete 10.96.0.0/16 metric 9");

    run("ip route add 10.96.0.0/16 dev other table 52 && ip rule add lookup 52");
    assert_eq!(defend(&world, node).await, ["10.96.0.0/16 table 52 dev other"]);
    run("ip rule delete lookup 52");

    run("ip address add 10.96.7.2/16 dev other metric 100");
    run("ip route replace 10.244.2.0/24 via 172.30.0.254");
    node.network.ensure_route(service_cidr(), "br0").await.unwrap();
    world.connect().await;
    let expected = ["10.244.2.0/24 via 172.30.0.254 dev eth0", "10.96.0.0/16 dev other"];
    assert_eq!(defend(&world, node).await, expected);
    assert!(run("ip route get 10.96.7.9").contains("dev other"));

    run("ip route replace blackhole 10.244.2.0/24");
    let route = node.network.route_to(node.address(1), world.nodes[1].address(2)).await;
    assert_eq!(route.unwrap(), None);
}

#[tokio::test]
async fn foreign_networks_are_those_of_the_hosts_owner() {
    if !is_root_with(&["ip"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let run = |command: &str| shell(&node.netns, command);
    run(OTHER_LINK);
    run("ip address add 10.7.1.2/32 dev other && ip route add 10.7.0.0/16 dev other");
    run("ip route add 10.8.0.0/16 dev other table 52 && ip route add blackhole 10.9.0.0/16");

    let found = node.network.foreign_networks(|_| true).await.unwrap();
    assert!(found.addresses.contains(&"10.7.1.2/32".parse().unwrap()), "{found:?}");
    let has_route = |range: &str| found.routes.contains(&range.parse().unwrap());
    assert_eq!(["10.7.0.0/16", "10.8.0.0/16", "10.9.0.0/16"].map(has_route), [true, true, false]);
    let mut all = found.addresses.iter().chain(&found.routes);
    assert!(!all.any(|range| cluster_cidr().contains(range)), "{found:?}");
}
