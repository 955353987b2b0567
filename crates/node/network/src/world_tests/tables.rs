//! The services' table in the kernel: recovery after a restart, changes by other programs, and the
//! output of `nft`.

use crate::world::{NetworkWorld, TABLE, key, request, server_name, service, table};
use crate::{HostPortForward, Netns, ServiceRules, ServiceTable, TransportProtocol};
use pontoon_test_support::is_root;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 10), 80);

/// Runs `nft`, if it is installed.
fn nft(netns: &Netns, arguments: &[&str]) -> Option<String> {
    let program = pontoon_test_support::find_program("nft")?;
    let output = netns.run(|| Command::new(&program).args(arguments).output()).unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[tokio::test]
async fn a_restarted_daemon_replaces_the_table() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (old, new) = (node.add_pod(2).await, node.add_pod(3).await);
    let stale = table([
        ("hello", service(VIP.ip().octets(), &[&old])),
        ("removed", service([10, 96, 0, 99], &[&old])),
    ]);
    node.service_rules.sync(Arc::new(stale)).await.unwrap();
    let removed = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 99), 80);
    assert_eq!(server_name(request(&node.netns, removed)), old.name);
    // The daemon is killed here; the next one has no state.
    let tables = node.netns.run(|| ServiceRules::new(TABLE).unwrap()).unwrap();
    let desired = Arc::new(table([("hello", service(VIP.ip().octets(), &[&new]))]));
    tables.sync(Arc::clone(&desired)).await.unwrap();
    assert_eq!(server_name(request(&node.netns, VIP)), new.name);
    assert_eq!(request(&node.netns, removed).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    assert_eq!(tables.sync(desired).await.unwrap().changes, 0);
}

#[tokio::test]
async fn a_table_that_another_program_removed_or_replaced_is_restored() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (one, two) = (node.add_pod(2).await, node.add_pod(3).await);
    let desired = Arc::new(table([("hello", service(VIP.ip().octets(), &[&one]))]));
    node.service_rules.sync(Arc::clone(&desired)).await.unwrap();
    let other_program = node.netns.run(|| ServiceRules::new(TABLE).unwrap()).unwrap();
    assert_eq!(server_name(request(&node.netns, VIP)), one.name);
    assert!(other_program.remove().await.unwrap());
    assert!(request(&node.netns, VIP).is_err());
    node.service_rules.sync(Arc::clone(&desired)).await.unwrap();
    assert_eq!(server_name(request(&node.netns, VIP)), one.name);
    // A table of the same name, but with other content.
    other_program.sync(Arc::new(table([]))).await.unwrap();
    let other = Arc::new(table([("hello", service(VIP.ip().octets(), &[&two]))]));
    node.service_rules.sync(other).await.unwrap();
    assert_eq!(server_name(request(&node.netns, VIP)), two.name);
}

#[tokio::test]
async fn nft_lists_the_table_correctly() {
    if !is_root() {
        return;
    }
    let world = NetworkWorld::new(1).await;
    let node = &world.nodes[0];
    let (one, two) = (node.add_pod(2).await, node.add_pod(3).await);
    let mut hello = service(VIP.ip().octets(), &[&one, &two]);
    hello.node_port = Some(30_080);
    node.service_rules.sync(Arc::new(table([("hello", hello)]))).await.unwrap();
    let Some(listing) = nft(&node.netns, &["list", "table", "ip", TABLE]) else { return };
    for line in [
        "elements = { 10.96.0.10 . tcp . 80 : goto service-default/hello/http }",
        "elements = { tcp . 30080 : goto service-default/hello/http }",
        "type filter hook prerouting priority raw; policy accept;",
        "ip daddr 127.0.0.0/8 iif != \"lo\" drop",
        "ip saddr 127.0.0.0/8 iif != \"lo\" drop",
        "ip saddr 10.244.0.0/16 ct state invalid drop",
        "ip daddr 10.244.0.0/16 ct state invalid drop",
        "10.244.1.2 . 10.244.1.2",
        "type nat hook prerouting priority dstnat; policy accept;",
        "type nat hook postrouting priority srcnat; policy accept;",
        "ip daddr . meta l4proto . th dport vmap @services",
        "ip saddr != 10.244.0.0/16 meta mark set meta mark | 0x00004000",
        "dnat ip to numgen inc mod 2 map { 0 : 10.244.1.2 . 8080, 1 : 10.244.1.3 . 8080 }",
        "dnat to 10.244.1.2:8080",
        "ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 masquerade",
        "ip saddr . ip daddr @hairpin masquerade fully-random",
        "ip daddr 10.96.0.0/16 goto rejection",
        "reject with tcp reset",
        "ct state new jump refuse",
    ] {
        assert!(listing.contains(line), "{line:?} is not in:\n{listing}");
    }
}

#[tokio::test]
async fn a_change_of_one_among_thousands_of_services_is_small() {
    if !is_root() {
        return;
    }
    let netns = Netns::create().unwrap();
    let tables = netns.run(|| ServiceRules::new(TABLE).unwrap()).unwrap();
    // Five addresses for each service.
    let backend = |service: u16, number: u8| {
        let [high, low] = service.to_be_bytes();
        SocketAddrV4::new(Ipv4Addr::new(10, 244, high * 10 + number, low), 80)
    };
    let mut desired = table([]);
    for number in 0..2_000_u16 {
        let [high, low] = number.to_be_bytes();
        let mut one = service([10, 96, high, low], &[]);
        one.node_port = Some(30_000 + number);
        one.backends =
            (0..5).map(|backend_number| backend(number, backend_number).into()).collect();
        desired.services.insert(key(&format!("s{number}")), Arc::new(one));
    }
    let big = key("s7");
    if let Some(service) = desired.services.get_mut(&big) {
        Arc::make_mut(service).backends = (1..=5_000)
            .map(|port| SocketAddrV4::new([10, 244, 9, 9].into(), port).into())
            .collect();
    }
    tables.sync(Arc::new(desired.clone())).await.unwrap();
    // One backend less.
    if let Some(service) = desired.services.get_mut(&big) {
        Arc::make_mut(service).backends.pop();
    }
    assert_eq!(tables.sync(Arc::new(desired)).await.unwrap().changes, 1);
    assert!(tables.remove().await.unwrap());
}

/// A pseudo-random table: services are added, removed, renamed and changed.
fn random_table(seed: u64) -> ServiceTable {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut pick = |below: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state % below
    };
    let mut desired = table([]);
    for name in ["a", "b", "c", "d"] {
        if pick(4) == 0 {
            continue;
        }
        // Four addresses for four names, so that addresses are reused and sometimes conflict.
        let mut one = service([10, 96, 0, pick(4) as u8], &[]);
        one.protocol = if pick(3) == 0 { TransportProtocol::Udp } else { TransportProtocol::Tcp };
        let backend = |n: u64| SocketAddrV4::new(Ipv4Addr::new(10, 244, 1, n as u8), 80);
        one.backends = (0..pick(4)).map(|n| backend(n + 2).into()).collect();
        one.node_port = (pick(2) == 0).then(|| 30_000 + pick(3) as u16);
        one.external_local = pick(3) == 0;
        one.local_backends = one.backends.iter().copied().take(pick(3) as usize).collect();
        one.affinity = (pick(3) == 0).then(|| Duration::from_secs(60 + pick(2)));
        desired.services.insert(key(name), Arc::new(one));
    }
    for port in 0..pick(3) as u16 {
        let host_ip = (pick(2) == 0).then_some(Ipv4Addr::new(172, 30, 0, 1));
        let target = SocketAddrV4::new(Ipv4Addr::new(10, 244, 1, pick(9) as u8), 80);
        desired.host_ports.insert(HostPortForward {
            host_ip: host_ip.map(Into::into),
            protocol: TransportProtocol::Tcp,
            port,
            target: target.into(),
        });
    }
    desired
}

#[tokio::test]
async fn incremental_changes_give_the_same_table_as_a_rebuild() {
    if !is_root() {
        return;
    }
    let netns = Netns::create().unwrap();
    let tables = || netns.run(|| ServiceRules::new(TABLE).unwrap()).unwrap();
    // The blocks of `nft`'s output (sets, maps and chains), whose order depends on when they were
    // added.
    let listing = || {
        let listing = nft(&netns, &["list", "table", "ip", TABLE])?;
        let mut blocks: Vec<_> = listing
            .split("\n\n")
            .map(|b| b.trim_end_matches(['}', '\n', '\t']).to_owned())
            .collect();
        blocks.sort();
        Some(blocks)
    };
    let changing = tables();
    for seed in 1..=100 {
        let desired = Arc::new(random_table(seed));
        let synced = changing.sync(Arc::clone(&desired)).await.unwrap();
        // A small change never rebuilds the table.
        assert!(synced.changes < 60, "{synced:?}");
        if seed % 10 != 0 {
            continue;
        }
        let Some(incremental) = listing() else { return };
        let fresh = tables();
        fresh.sync(Arc::clone(&desired)).await.unwrap();
        assert_eq!(Some(incremental), listing(), "after {seed} steps");
        // Makes `changing` the owner of the table again.
        changing.remove().await.unwrap();
        changing.sync(Arc::new(random_table(seed - 1))).await.unwrap();
        changing.sync(desired).await.unwrap();
    }
}
