//! The overlay, attachments of pods, the default address, partitions, masquerading of machines, and
//! cleanup. `pod1-2` is the pod with the address 10.244.1.2, on the first node.

use crate::world::{
    EchoServer, NetworkWorld, OUTSIDE, exchange, is_root_with, request, server_name, shell,
    udp_socket,
};
use crate::{
    Bridge, LinkKind, Masquerade, Netns, Network, OverlayPeer, Partitions, PeerPaths, Vxlan,
};
use pontoon_test_support::is_root;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};

#[tokio::test]
async fn pods_connect_across_nodes_without_nat() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let near = world.nodes[0].add_pod(2).await;
    let neighbour = world.nodes[0].add_pod(3).await;
    let far = world.nodes[1].add_pod(2).await;
    for (from, to) in [(&near, &far), (&far, &near), (&near, &neighbour)] {
        assert_eq!(
            request(&from.netns, to.target()).unwrap(),
            format!("{} {}", to.name, from.address)
        );
    }
    assert_eq!(server_name(request(&world.nodes[0].netns, far.target())), far.name);
    assert_eq!(server_name(request(&world.nodes[0].netns, near.target())), near.name);
}

#[tokio::test]
async fn set_peers_changes_only_the_difference() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let network = &world.nodes[0].network;
    let peer = |number: u8, underlay: u8| OverlayPeer {
        underlay: Ipv4Addr::new(172, 30, 0, underlay),
        subnet: format!("10.244.{number}.0/24").parse().unwrap(),
    };
    let change = |peers| async { network.set_peers("vx0", peers, PeerPaths::new()).await.unwrap() };
    let first = change(vec![peer(2, 2), peer(3, 3)]).await;
    assert_eq!((first.added, first.removed), (2, 0));
    let repeated = change(vec![peer(2, 2), peer(3, 3)]).await;
    assert_eq!((repeated.added, repeated.removed), (0, 0));
    // Another MTU leaves them alone.
    let (name, local, subnet) = ("vx0".to_owned(), world.nodes[0].underlay, world.nodes[0].subnet);
    let smaller = Vxlan { name, vni: 1, local, port: 4789, subnet, mtu: 1400 };
    network.ensure_vxlan(smaller).await.unwrap();
    assert_eq!(change(vec![peer(2, 2), peer(3, 3)]).await, repeated);
    let moved = change(vec![peer(2, 2), peer(3, 30)]).await;
    assert_eq!((moved.added, moved.removed), (1, 0));
    assert_eq!(change(vec![peer(3, 30)]).await.removed, 1);
    let count_overlay_routes = |routes: Vec<crate::Route>| {
        routes
            .into_iter()
            .filter(|r| r.gateway.is_some() && r.destination.prefix_len() == 24)
            .count()
    };
    assert_eq!(count_overlay_routes(network.routes().await.unwrap()), 1);
    change(Vec::new()).await;
    assert_eq!(count_overlay_routes(network.routes().await.unwrap()), 0);
    assert!(
        network.set_peers("no-such", Vec::new(), PeerPaths::new()).await.unwrap_err().is_missing()
    );
}

#[tokio::test]
async fn bridge_and_vxlan_are_updated_only_if_they_differ() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let before = node.network.links().await.unwrap();
    let bridge =
        Bridge { name: "br0".to_owned(), address: "10.244.1.1/24".parse().unwrap(), mtu: 1450 };
    let vxlan = Vxlan {
        name: "vx0".to_owned(),
        vni: 1,
        local: node.underlay,
        port: 4789,
        subnet: node.subnet,
        mtu: 1450,
    };
    node.network.ensure_bridge(bridge.clone()).await.unwrap();
    node.network.ensure_vxlan(vxlan.clone()).await.unwrap();
    assert_eq!(node.network.links().await.unwrap(), before);
    let changed = Bridge { address: "10.244.9.1/24".parse().unwrap(), mtu: 1400, ..bridge };
    node.network.ensure_bridge(changed).await.unwrap();
    node.network.ensure_vxlan(Vxlan { vni: 2, ..vxlan }).await.unwrap();
    let addresses = node.network.addresses().await.unwrap();
    let of_bridge: Vec<_> = addresses.iter().filter(|a| a.link == "br0").collect();
    assert_eq!(of_bridge.len(), 1);
    assert_eq!(of_bridge[0].address, "10.244.9.1/24".parse().unwrap());
    assert_eq!(of_bridge[0].mtu, 1400);
    let name_conflict =
        Bridge { name: "vx0".to_owned(), address: "10.0.0.1/24".parse().unwrap(), mtu: 1500 };
    assert!(node.network.ensure_bridge(name_conflict).await.is_err());
}

#[tokio::test]
async fn attachments_are_recovered_and_replaced_after_a_restart() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let first = node.add_pod(2).await;
    // The same host end for a new pod: the daemon had crashed before it could detach the old one.
    let second = node.add_pod(2).await;
    let later = node.netns.run(|| Network::new("test").unwrap()).unwrap();
    let attachments = later.attachments().await.unwrap();
    assert_eq!(attachments.len(), 1);
    assert_eq!(
        (attachments[0].host_ifname.as_str(), attachments[0].tag.as_str()),
        ("pod1-2", "uid-1-2")
    );
    assert_eq!(request(&node.netns, second.target()).unwrap(), "pod1-2 10.244.1.1");
    let inside = first.netns.run(|| Network::new("test").unwrap()).unwrap();
    assert_eq!(inside.links().await.unwrap().len(), 1, "the replaced pod has only loopback");
    assert!(later.detach("pod1-2").await.unwrap());
    assert!(!later.detach("pod1-2").await.unwrap());
}

#[tokio::test]
async fn a_failed_attachment_leaves_no_links() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let before = node.network.links().await.unwrap().len();
    let pod = Netns::create().unwrap();
    let attachment = |bridge: &str, ifname: &str| crate::Attachment {
        ipv6: None,
        netns: pod.path(),
        host_ifname: "veth-x".to_owned(),
        ifname: ifname.to_owned(),
        address: "10.244.1.9/24".parse().unwrap(),
        gateway: "10.244.1.1".parse().unwrap(),
        mtu: 1450,
        bridge: bridge.to_owned(),
        tag: String::new(),
    };
    let error = node.network.attach(attachment("no-such", "eth0")).await.unwrap_err();
    assert!(error.to_string().contains("no-such"), "{error}");
    let error = node.network.attach(attachment("br0", "lo")).await.unwrap_err();
    assert!(error.is_exists(), "{error}");
    let error = node.network.attach(attachment("br0", "a name that is long")).await.unwrap_err();
    assert!(error.to_string().contains("not a valid name"), "{error}");
    assert_eq!(node.network.links().await.unwrap().len(), before);
}

#[tokio::test]
async fn the_default_address_belongs_to_the_default_routes_device() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let default = world.nodes[0].network.default_address().await.unwrap().unwrap();
    assert_eq!(default.address, "172.30.0.1/24".parse().unwrap());
    assert_eq!((default.link.as_str(), default.mtu), ("eth0", 1500));
    // The switch has no default route, and a bridge is not a physical device.
    assert_eq!(world.network.default_address().await.unwrap(), None);
}

#[tokio::test]
async fn two_machines_can_be_partitioned_and_reconnected() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let server = EchoServer::start(&world.nodes[1].netns, "two");
    let to = SocketAddrV4::new(world.nodes[1].underlay, crate::world::PORT);
    let socket = udp_socket(&world.nodes[0].netns, to);
    assert_eq!(exchange(&socket, "before").unwrap(), "two 172.30.0.1 before");
    let cuts = world.switch.run(|| Partitions::new("pontoon-cuts").unwrap()).unwrap();
    let pair = (world.nodes[0].underlay, world.nodes[1].underlay);
    cuts.set(BTreeSet::from([pair])).await.unwrap();
    socket.send(b"lost").unwrap();
    // A third machine is not affected.
    assert_eq!(
        exchange(&udp_socket(&world.outside, to), "third").unwrap(),
        format!("two {OUTSIDE} third")
    );
    cuts.set(BTreeSet::new()).await.unwrap();
    assert_eq!(exchange(&socket, "after").unwrap(), "two 172.30.0.1 after");
    cuts.set(BTreeSet::new()).await.unwrap();
    drop(server);
}

#[tokio::test]
async fn a_link_can_be_set_down_and_up() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let _server = EchoServer::start(&world.nodes[1].netns, "two");
    let to = SocketAddrV4::new(world.nodes[1].underlay, crate::world::PORT);
    let socket = udp_socket(&world.nodes[0].netns, to);
    assert_eq!(exchange(&socket, "before").unwrap(), "two 172.30.0.1 before");
    // The name of the switch's port for the second node.
    let set_port_up = |up| world.network.set_up("node2", up);
    let (down, up) = (false, true);
    set_port_up(down).await.unwrap();
    let links = world.network.links().await.unwrap();
    assert!(links.iter().any(|link| link.name == "node2" && !link.up));
    socket.send(b"lost").unwrap();
    set_port_up(up).await.unwrap();
    // The carrier returns after a while; TCP retransmits until then.
    assert_eq!(request(&world.nodes[0].netns, to).unwrap(), "two 172.30.0.1");
    assert_eq!(exchange(&socket, "after").unwrap(), "two 172.30.0.1 after");
}

#[tokio::test]
async fn machines_reach_other_networks_by_masquerade() {
    if !is_root() {
        return;
    }
    // Here the first node is a host, its pod bridge is the switch, and a pod is a machine.
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let machine = node.add_pod(2).await;
    let _server = EchoServer::start(&world.outside, "outside");
    let to = SocketAddrV4::new(OUTSIDE, crate::world::PORT);
    let masquerade = || Masquerade::new("br0", node.subnet).unwrap();
    let masquerade = node.netns.run(masquerade).unwrap();
    masquerade.ensure().await.unwrap();
    masquerade.ensure().await.unwrap();
    assert_eq!(request(&machine.netns, to).unwrap(), "outside 172.30.0.1");
    assert!(masquerade.remove().await.unwrap());
    assert!(!masquerade.remove().await.unwrap());
}

#[tokio::test]
async fn packets_between_machines_are_not_masqueraded() {
    if !is_root_with(&["ip"]) {
        return;
    }
    // Here the switch is the host. New namespaces have `br_netfilter` enabled if the kernel has it.
    let world = NetworkWorld::new(1).await;
    let masquerade = || Masquerade::new("sw0", "172.30.0.0/24".parse().unwrap()).unwrap();
    world.switch.run(masquerade).unwrap().ensure().await.unwrap();
    let _server = EchoServer::start(&world.outside, "outside");
    let machine = &world.nodes[0].netns;
    shell(&world.outside, "ip address add 198.18.0.1/32 dev eth0");
    shell(machine, &format!("ip route add 198.18.0.1 via {OUTSIDE}"));
    let to = SocketAddrV4::new([198, 18, 0, 1].into(), crate::world::PORT);
    assert_eq!(request(machine, to).unwrap(), "outside 172.30.0.1");
}

#[tokio::test]
async fn cleanup_deletes_only_the_owners_links() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let node = &world.nodes[0];
    let _pods = [node.add_pod(2).await, node.add_pod(3).await];
    node.service_rules.sync(std::sync::Arc::new(crate::world::table([]))).await.unwrap();
    let neighbour = node.netns.run(|| Network::new("other").unwrap()).unwrap();
    let address = "10.9.0.1/24".parse().unwrap();
    let bridge = Bridge { name: "other0".to_owned(), address, mtu: 1500 };
    neighbour.ensure_bridge(bridge).await.unwrap();
    assert_eq!(node.network.cleanup().await.unwrap(), 4, "a bridge, a VXLAN device, two veths");
    assert!(node.service_rules.remove().await.unwrap());
    let links = node.network.links().await.unwrap();
    let names: Vec<_> = links.iter().map(|link| link.name.as_str()).collect();
    assert_eq!(names, ["lo", "eth0", "other0"]);
    let routes = node.network.routes().await.unwrap();
    assert!(
        routes.iter().all(|r| !crate::world::cluster_cidr().contains(&r.destination)),
        "{routes:?}"
    );
    assert!(routes.iter().all(|r| r.destination != crate::world::service_cidr()), "{routes:?}");
    assert!(!node.service_rules.remove().await.unwrap());
    assert_eq!(node.network.cleanup().await.unwrap(), 0);
    assert!(links.iter().all(|link| link.kind != LinkKind::Vxlan));
}
