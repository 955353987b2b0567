//! Direct routes: which packets take them, and whose packets a node admits.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use super::frames::{Datagram, keep_order, send};
use super::return_paths::{NODE_PORT, published};
use crate::DirectObstacle::{Ipsec, NoNeighbours, StrictReversePath};
use crate::world::{
    NetworkWorld, OUTSIDE, PROBE, ROUTES_DIRECTLY, TABLE, WorldNode, WorldPod, default_forwarding,
    exchange, is_root_with, open_connection, request, request_on, shell, shell_with_input, table,
    udp_socket,
};
use crate::{DIRECT_PROBE_TOS, DirectPeer, ForwardGuard, Partitions, PeerMac, mac};

/// Runs these tests of other modules once more, with direct routes.
macro_rules! again {
    ($($module:ident::$test:ident,)*) => {$(
        #[test]
        fn $test() {
            ROUTES_DIRECTLY.set(true);
            super::$module::$test();
        }
    )*};
}

again![
    dual_stack::pods_reach_pods_services_and_the_outside,
    dual_stack::pods_cannot_spoof_and_the_outside_has_no_way_in,
    dual_stack::policies_and_isolation_hold_for_both_families,
    forward::other_hosts_reach_pods_only_by_node_ports_and_host_ports,
    pods::isolated_pods_accept_nodes_and_published_ports_but_no_pods,
    pods::internal_pods_connect_only_to_the_dns_server,
    policies::ingress_rules_hold_on_the_node_across_nodes_and_through_services,
    policies::egress_rules_hold_for_pods_the_node_and_the_outside,
    repair::a_flushed_ruleset_is_restored_and_connections_survive,
    return_paths::a_pod_sees_the_clients_address_whichever_node_it_connects_to,
    segments::clients_in_the_subnet_of_a_segment_reach_its_pods_by_published_ports,
    services::connections_are_distributed_round_robin,
    services::connections_are_distributed_round_robin_with_bridge_netfilter,
    services::pods_are_masqueraded_only_outside_the_cluster,
    services::external_traffic_policy_local_uses_local_backends_and_preserves_the_client_address,
];

/// Two nodes with direct routes, a pod on each, and a Service for the second pod.
async fn world() -> Option<(NetworkWorld, [WorldPod; 2])> {
    if !is_root_with(&["ip", "nft"]) {
        return None;
    }
    ROUTES_DIRECTLY.set(true);
    let world = NetworkWorld::new(2).await;
    let pods = [world.nodes[0].add_pod(2).await, world.nodes[1].add_pod(2).await];
    world.sync(&table([("web", published(&pods[1]))])).await;
    Some((world, pods))
}

/// Whether UDP or TCP with data leaves a node for pods by its outer link while `traffic` runs.
fn leaves_directly(node: &WorldNode, traffic: impl FnOnce()) -> bool {
    let count = "nft 'add table seen
        add chain seen out { type filter hook postrouting priority 400; }
        add rule seen out tcp flags & psh == 0 accept
        add rule seen out oifname eth0 ip daddr 10.244.0.0/16 counter'";
    shell(&node.netns, count);
    traffic();
    !shell(&node.netns, "nft list table seen && nft delete table seen").contains("packets 0 ")
}

#[tokio::test]
async fn only_packets_between_pods_go_directly() {
    let Some((world, [client, server])) = world().await else { return };
    let [near, far] = [&world.nodes[0], &world.nodes[1]];
    let own_nat = "nft 'add table host
        add chain host out { type nat hook postrouting priority 100; }
        add rule host out oifname eth0 masquerade
        add chain host in { type nat hook prerouting priority -100; }
        add rule host in iifname eth0 tcp dport 8080 dnat to 172.30.0.200'";
    for node in [near, far] {
        shell(&node.netns, own_nat);
    }

    let (service, node_port) =
        ("10.96.0.10:80".parse().unwrap(), SocketAddrV4::new(near.underlay, NODE_PORT));
    for has_bridge_netfilter in [false, true] {
        near.set_bridge_netfilter(has_bridge_netfilter);
        for (from, to, source) in [
            (&client.netns, server.target(), client.address),
            (&client.netns, service, client.address),
            (&client.netns, node_port, near.address(0)),
            (&near.netns, server.target(), near.address(0)),
        ] {
            let ask = || assert_eq!(request(from, to).unwrap(), format!("pod2-2 {source}"));
            let is_direct = [near, far].map(|node| leaves_directly(node, ask));
            assert_eq!(is_direct, [source == client.address; 2], "from {source} to {to}");
        }
    }
}

#[tokio::test]
async fn probes_choose_their_route_and_connections_survive_a_change() {
    let Some((world, [client, server])) = world().await else { return };
    let [near, far] = [&world.nodes[0], &world.nodes[1]];
    let endpoint = far.add_pod(PROBE).await;

    for is_chosen in [false, true] {
        let mut connection = open_connection(&client.netns, server.target()).unwrap();
        let peer = DirectPeer { is_chosen, ..near.direct_peer(far) };
        assert!(near.direct_routes.set(vec![peer], false).await.unwrap());
        assert_eq!(leaves_directly(near, || drop(request_on(&mut connection).unwrap())), is_chosen);

        for tos in [0, DIRECT_PROBE_TOS] {
            let probe = udp_socket(&client.netns, endpoint.target());
            rustix::net::sockopt::set_ip_tos(&probe, tos).unwrap();
            assert_eq!(
                leaves_directly(near, || drop(exchange(&probe, "hello").unwrap())),
                tos != 0
            );
        }
    }
}

#[tokio::test]
async fn a_node_admits_only_a_peers_mac_with_its_pod_range() {
    let Some((world, [client, server])) = world().await else { return };
    let [near, far] = [&world.nodes[0], &world.nodes[1]];
    keep_order();
    request(&client.netns, server.target()).unwrap();
    let destination = SocketAddrV4::new(server.address, 9);
    let receiver = server.netns.run(|| UdpSocket::bind(destination).unwrap()).unwrap();
    receiver.set_read_timeout(Some(Duration::from_secs(20))).unwrap();

    let (stranger, peer) = ((&world.outside, OUTSIDE), (&near.netns, near.underlay));
    let pod = (&client.netns, client.address);
    for ((netns, sender), next_hop, source, text) in [
        (stranger, far.underlay, client.address, "a stranger"),
        (stranger, near.underlay, client.address, "a stranger through the peer"),
        (peer, far.underlay, Ipv4Addr::new(10, 244, 3, 2), "another range"),
        (peer, far.underlay, near.underlay, "no pod"),
        (pod, near.address(1), near.address(3), "a pod that spoofs"),
        (pod, near.address(1), client.address, "admitted"),
    ] {
        let (source_mac, destination_mac) = (mac::of(sender), mac::of(next_hop));
        let source = SocketAddrV4::new(source, 9);
        send(netns, &Datagram { source_mac, destination_mac, source, destination, text }.frame());
    }

    let mut first = [0; 64];
    let length = receiver.recv(&mut first).unwrap();
    assert_eq!(String::from_utf8_lossy(&first[..length]), "admitted");
}

#[tokio::test]
async fn the_overlay_stands_in_until_direct_routes_are_restored() {
    let Some((world, [client, server])) = world().await else { return };
    let near = &world.nodes[0];
    let is_direct =
        || leaves_directly(near, || drop(request(&client.netns, server.target()).unwrap()));
    let guard = near.restrict_forwarding(default_forwarding()).await;
    let host = near.network.host_forwarding().await.unwrap();
    let peer = DirectPeer { mtu: Some(1300), ..near.direct_peer(&world.nodes[1]) };

    for damage in ["nft flush ruleset", "ip route flush table 2380", "ip rule delete table 2380"] {
        shell(&near.netns, damage);
        assert!(!is_direct(), "{damage}");
        guard.ensure(host.clone()).await.unwrap();
        assert!(near.direct_routes.set(vec![peer], false).await.unwrap());
        assert!(is_direct(), "{damage}");
    }
    assert!(shell(&near.netns, "ip route show table 2380 10.244.2.0/24").contains("mtu 1300"));
    let rules = shell(&near.netns, &format!("nft list table {TABLE}-forward"));
    shell_with_input(&near.netns, "nft flush ruleset && nft -f -", &rules);
    assert!(is_direct(), "an operator can save and load the rules");

    let create = || ForwardGuard::new(&format!("{TABLE}-forward"), default_forwarding()).unwrap();
    near.netns.run(create).unwrap().ensure(host).await.unwrap();
    assert!(!is_direct(), "a guard without a border, as in older versions");

    near.direct_routes.set(Vec::new(), false).await.unwrap();
    assert!(!shell(&near.netns, "ip rule; ip route show table all").contains(" 2380"));
}

#[tokio::test]
async fn a_gateway_a_strict_filter_or_ipsec_rule_a_peer_out() {
    let Some((world, [client, server])) = world().await else { return };
    let (near, peer) = (&world.nodes[0], world.nodes[1].underlay);
    let nodes = BTreeSet::from([peer, Ipv4Addr::new(192, 0, 2, 1)]);
    let find = async || near.direct_routes.outer_link(near.underlay, nodes.clone()).await.unwrap();
    request(&client.netns, server.target()).unwrap();

    for (obstacle, removal, reason) in [
        ("ip route add 172.30.0.2 via 172.30.0.254", "ip route delete 172.30.0.2", NoNeighbours),
        (
            "echo 1 | tee all/rp_filter > eth0/rp_filter",
            "echo 2 > eth0/rp_filter",
            StrictReversePath,
        ),
        (
            "ip xfrm policy add dst 172.30.0.0/24 dir out tmpl proto esp",
            "ip xfrm policy flush",
            Ipsec,
        ),
    ] {
        shell(&near.netns, &format!("cd /proc/sys/net/ipv4/conf; {obstacle}"));
        assert_eq!(find().await, Err(reason), "{obstacle}");

        shell(&near.netns, &format!("cd /proc/sys/net/ipv4/conf; {removal}"));
        let macs = near.direct_routes.macs(find().await.unwrap()).await.unwrap();
        assert_eq!(Vec::from_iter(macs), [(peer, PeerMac::Own(mac::of(peer)))]);
    }
}

#[tokio::test]
async fn a_partition_cuts_direct_routes() {
    let Some((world, [client, server])) = world().await else { return };
    let socket = udp_socket(&client.netns, server.target());
    exchange(&socket, "before").unwrap();

    let cuts = world.switch.run(|| Partitions::new("pontoon-cuts").unwrap()).unwrap();
    cuts.set([(world.nodes[0].underlay, world.nodes[1].underlay)].into()).await.unwrap();
    socket.send(b"lost").unwrap();
    cuts.set(BTreeSet::new()).await.unwrap();
    assert!(exchange(&socket, "after").unwrap().ends_with(" after"));
}
