//! Tests of the cures that the node `n1` applies to its path to `n2`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use pontoon_model::names::ANNOTATION_PATH_OFFER;
use pontoon_model::settings::{ENCRYPTION, IPV6_PREFIX, Setting};
use pontoon_model::tunnel::PublicKey;
use serde_json::{from_value, json};

use super::*;

const PLAIN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const IN_TUNNEL: Ipv4Addr = Ipv4Addr::new(241, 76, 0, 2);
const OTHER: Option<Ipv4Addr> = Some(Ipv4Addr::new(10, 0, 0, 2));
const PROBE: Option<Ipv4Addr> = Some(Ipv4Addr::new(10, 244, 2, 254));

fn cluster(setting: &Setting, value: &str) -> Assignments {
    let system = json!({"metadata": {"annotations": {setting.annotation(): value}}});
    let system = Some(Arc::new(from_value(system).unwrap()));
    let mut all = Assignments { system, ..Assignments::default() };
    for number in 1..=3 {
        let address = format!("192.0.2.{number}");
        let offer = json!({"probe": format!("10.244.{number}.254")}).to_string();
        let node = json!({"metadata": {"annotations": {ANNOTATION_PATH_OFFER: offer}},
            "spec": {"podCIDR": format!("10.244.{number}.0/24")},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        all.nodes.insert(format!("n{number}"), Arc::new(from_value(node).unwrap()));
    }

    let peer = json!({"address": IN_TUNNEL, "endpoint": "[2001:db8::2]:1", "isBehindNat": false,
        "isManager": false, "offer": {"publicKey": PublicKey([0; 32]), "port": 1}});
    all.tunnel = Arc::new([("n2".to_owned(), from_value(peer).unwrap())].into());
    all
}

fn choices() -> Choices {
    let choice = Choice { mtu: Some(1200), address: OTHER, is_direct: false, is_unreachable: true };
    let healthy = Choice { is_direct: true, ..Choice::default() };
    [("n2".into(), choice), ("n3".into(), healthy), ("removed".into(), choice)].into()
}

fn cures(assignments: &Assignments, mtu_limit: Option<u32>) -> Cures {
    let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
    Cures::of(&config, assignments, &choices(), mtu_limit)
}

fn texts(mtus: &BTreeMap<IpNet, u32>) -> Vec<String> {
    mtus.iter().map(|(range, mtu)| format!("{range} {mtu}")).collect()
}

#[test]
fn a_narrow_path_affects_its_pods_in_both_families_and_its_host() {
    let Cures { paths, narrow } = cures(&cluster(&IPV6_PREFIX, "fd00::/64"), None);
    assert_eq!(paths, [(PLAIN, PeerPath { mtu: Some(1200), probe: PROBE, address: OTHER })].into());
    assert_eq!(texts(&narrow.ranges), ["10.244.2.0/24 1200", "fd00::af4:200/120 1200"]);
    assert_eq!(texts(&narrow.hosts), ["192.0.2.2/32 1250", "2001:db8::2/128 1250"]);
}

#[test]
fn no_other_address_leads_out_of_the_tunnel() {
    let all = cluster(&ENCRYPTION, "true");
    let Cures { paths, narrow } = cures(&all, None);
    let path = PeerPath { mtu: Some(1200), ..PeerPath::default() };
    assert_eq!(paths, [(IN_TUNNEL, PeerPath { probe: PROBE, ..path })].into());
    assert_eq!(segment_paths(&all, &choices(), true, 1370), [(IN_TUNNEL, path)].into());
    assert_eq!(texts(&narrow.ranges), ["10.244.2.0/24 1200", "241.76.0.2/32 1250"]);
}

#[test]
fn a_small_link_limits_all_paths() {
    let paths = cures(&cluster(&ENCRYPTION, "false"), Some(1230)).paths;
    assert_eq!(Vec::from_iter(paths.values().map(|path| path.mtu)), [Some(1200), Some(1230)]);
}

#[test]
fn a_network_has_its_own_overhead_and_its_mtu_is_never_raised() {
    let all = cluster(&ENCRYPTION, "false");
    let encrypted = PeerPath { mtu: Some(1120), ..PeerPath::default() };
    assert_eq!(segment_paths(&all, &choices(), true, 1370), [(IN_TUNNEL, encrypted)].into());
    let small = PeerPath { address: OTHER, ..PeerPath::default() };
    assert_eq!(segment_paths(&all, &choices(), false, 1000), [(PLAIN, small)].into());
}

#[test]
fn a_setting_keeps_unreachable_nodes_in_services() {
    let skipped = |value| unreachable_nodes(&cluster(&SKIP_UNREACHABLE_NODES, value), &choices());
    assert_eq!(Vec::from_iter(skipped("true").into_keys()), ["n2"]);
    assert!(skipped("false").is_empty());
}

#[test]
fn a_path_below_the_minimum_of_ipv6_is_a_problem_only_with_dual_stack() {
    let dual_stack = cluster(&IPV6_PREFIX, "fd00::/64");
    assert!(ipv6_problem(&dual_stack, &choices()).unwrap().contains("node n2"));
    assert_eq!(ipv6_problem(&cluster(&ENCRYPTION, "true"), &choices()), None);
    let enough = Choice { mtu: Some(IPV6_MTU_MIN), ..Choice::default() };
    assert_eq!(ipv6_problem(&dual_stack, &[("n2".into(), enough)].into()), None);
}
