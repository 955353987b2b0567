//! Services without chains of their own, with real connections.

use crate::ServiceTable;
use crate::world::{NetworkWorld, is_root_with, request, server_name, service, shell, table};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::thread;

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);

#[tokio::test]
async fn a_shared_service_reaches_exactly_its_backends() {
    if !is_root_with(&["nft"]) {
        return;
    }
    let world = NetworkWorld::new(2).await;
    let (near, far) = (&world.nodes[0], &world.nodes[1]);
    let pods = [near.add_pod(2).await, far.add_pod(2).await, far.add_pod(3).await];

    for backends in [&pods[..0], &pods[..], &pods[1..], &pods[..1], &pods[..0]] {
        let hello = service(VIP.ip().octets(), &Vec::from_iter(backends));
        world.sync(&ServiceTable { round_robin_max: 0, ..table([("hello", hello)]) }).await;
        shell(&near.netns, "! nft list ruleset | grep service-default");

        for client in [&pods[0].netns, &near.netns] {
            if backends.is_empty() {
                assert_eq!(request(client, VIP).unwrap_err().kind(), ErrorKind::ConnectionRefused);
                continue;
            }
            // The chance that 100 connections miss one of three backends is below 1 in 10^17.
            let reached = BTreeSet::from_iter((0..100).map(|_| server_name(request(client, VIP))));
            assert_eq!(reached, BTreeSet::from_iter(backends.iter().map(|pod| pod.name.clone())));
        }
    }
}

#[tokio::test]
async fn no_connection_fails_while_a_service_changes_or_gets_its_own_chain() {
    if !is_root_with(&[]) {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let pods = [node.add_pod(2).await, node.add_pod(3).await, node.add_pod(4).await];
    let desired = |step: usize| {
        let mut hello = service(VIP.ip().octets(), &Vec::from_iter(&pods[step % 3..]));
        hello.node_port = (step % 4 == 3).then_some(30_080);
        ServiceTable { round_robin_max: 0, ..table([("hello", hello)]) }
    };
    world.sync(&desired(0)).await;

    let client = node.add_pod(20).await;
    let traffic =
        thread::spawn(move || (0..1_000).try_for_each(|_| request(&client.netns, VIP).map(drop)));
    for step in (1..).take_while(|_| !traffic.is_finished()) {
        world.sync(&desired(step)).await;
    }
    traffic.join().unwrap().unwrap();
}
