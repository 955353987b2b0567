//! Return paths: pods see the addresses of clients that connect by another node.

use crate::world::{
    NetworkWorld, OUTSIDE, TABLE, WorldNode, WorldPod, exchange, is_root_with, request, service,
    shell, table, udp_socket,
};
use crate::{NetworkWatch, OverlayPeer, PeerPaths, TransportProtocol, VirtualService};
use pontoon_test_support::is_root;
use std::net::{Ipv4Addr, SocketAddrV4};

const VIP: [u8; 4] = [10, 96, 0, 10];
pub(super) const NODE_PORT: u16 = 8000;

/// A service whose node port leads to this pod and keeps the clients' addresses.
pub(super) fn published(pod: &WorldPod) -> VirtualService {
    let mut web = service(VIP, &[pod]);
    (web.node_port, web.keep_client_address) = (Some(NODE_PORT), true);
    web
}

/// Sets the return paths of all nodes.
pub(super) async fn set_return_paths(world: &NetworkWorld) {
    for node in &world.nodes {
        let peers = world.nodes.iter().filter(|peer| peer.underlay != node.underlay);
        let peers = peers.map(|peer| OverlayPeer { underlay: peer.underlay, subnet: peer.subnet });
        let peers: Vec<_> = peers.collect();
        node.network.set_return_paths("vx0", &peers, PeerPaths::new()).await.unwrap();
    }
}

#[tokio::test]
pub(super) async fn a_pod_sees_the_clients_address_whichever_node_it_connects_to() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(3).await;
    let (pod, other) = (world.nodes[0].add_pod(2).await, world.nodes[1].add_pod(2).await);
    world.sync(&table([("web", published(&pod))])).await;
    set_return_paths(&world).await;
    let port = |node: &WorldNode| SocketAddrV4::new(node.underlay, NODE_PORT);
    let response = |client: Ipv4Addr| format!("{} {client}", pod.name);
    for node in &world.nodes {
        assert_eq!(request(&world.outside, port(node)).unwrap(), response(OUTSIDE));
        // Nodes and pods, of which a node masquerades those that it forwards.
        for from in [&world.nodes[0].netns, &world.nodes[2].netns, &other.netns, &pod.netns] {
            let response = request(from, port(node)).unwrap();
            assert!(response.starts_with(&pod.name), "{response}");
        }
    }
    // Without the option, the node that takes the connection masquerades it.
    let masqueraded = VirtualService { keep_client_address: false, ..published(&pod) };
    world.sync(&table([("web", masqueraded)])).await;
    let by_another_node = request(&world.outside, port(&world.nodes[1])).unwrap();
    assert_eq!(by_another_node, response(world.nodes[1].address(0)));
}

#[tokio::test]
async fn return_paths_are_restored_and_removed() {
    if !is_root_with(&["ip", "nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let [node, other] = [&world.nodes[0], &world.nodes[1]];
    let pod = node.add_pod(2).await;
    let mut web = published(&pod);
    web.protocol = TransportProtocol::Udp;
    world.sync(&table([("web", web)])).await;
    let port = SocketAddrV4::new(other.underlay, NODE_PORT);
    let ask = |text: &str| exchange(&udp_socket(&world.outside, port), text).unwrap();
    let rules = || shell(&node.netns, "ip rule");
    let without = rules();
    set_return_paths(&world).await;
    let with = rules();
    assert_eq!(with.lines().count(), without.lines().count() + 3, "{with}");
    let create = || NetworkWatch::new(TABLE, vec!["vx0".to_owned()]).unwrap();
    let watch = node.netns.run(create).unwrap();
    set_return_paths(&world).await;
    assert!(!watch.take_pending().unwrap(), "correct entries are not touched");
    for command in ["ip rule delete priority 2377", "nft delete table ip test-return"] {
        shell(&node.netns, command);
        set_return_paths(&world).await;
        assert_eq!(rules(), with, "{command}");
        assert_eq!(ask(command), format!("{} {OUTSIDE} {command}", pod.name));
    }
    assert!(watch.take_pending().unwrap(), "a deleted rule is noticed");
    node.network.set_return_paths("vx0", &[], PeerPaths::new()).await.unwrap();
    assert_eq!(rules(), without);
    set_return_paths(&world).await;
    node.network.cleanup().await.unwrap();
    assert_eq!(rules(), without);
    assert!(!shell(&node.netns, "nft list tables").contains("test-return"));
}
