//! Tests of the addresses that follow from the assignments.

use super::*;
use serde_json::json;
use std::sync::Arc;

/// A Node object with this pod range and `InternalIP`.
fn node(range: Option<&str>, address: Option<&str>) -> Arc<Node> {
    let addresses = address.map(|a| json!([{"type": "InternalIP", "address": a}]));
    let node =
        json!({"metadata": {}, "spec": {"podCIDR": range}, "status": {"addresses": addresses}});
    Arc::new(serde_json::from_value(node).unwrap())
}

#[test]
fn peers_are_the_other_nodes_with_a_range_and_an_address() {
    let mut assignments = Assignments::default();
    for (name, range, address) in [
        ("n1", Some("10.244.1.0/24"), Some("192.168.0.1")),
        ("n2", Some("10.244.2.0/24"), Some("192.168.0.2")),
        ("n3", None, Some("192.168.0.3")),
        ("n4", Some("10.244.4.0/24"), None),
    ] {
        assignments.nodes.insert(name.to_owned(), node(range, address));
    }
    let expected = OverlayPeer {
        underlay: "192.168.0.2".parse().unwrap(),
        subnet: "10.244.2.0/24".parse().unwrap(),
    };
    assert_eq!(peers(&assignments, "n1"), [expected]);
    assert_eq!(own_range(&assignments, "n1"), "10.244.1.0/24".parse().ok());
    assert_eq!(own_range(&assignments, "n3"), None);
    let (nodes, dns_server) =
        guarded_addresses(&mut NodeSet::default(), &assignments, "n1").unwrap();
    assert_eq!(dns_server, Ipv4Addr::new(10, 244, 1, 1));
    for address in ["192.0.2.9", "10.244.3.1", "10.244.1.2"] {
        assert!(!nodes.contains(&address.parse::<Ipv4Addr>().unwrap()), "{address}");
    }
    for address in ["192.168.0.1", "192.168.0.2", "10.244.2.0", "10.244.2.1", "10.244.4.0"] {
        assert!(nodes.contains(&address.parse::<Ipv4Addr>().unwrap()), "{address}");
    }
    assert_eq!(guarded_addresses(&mut NodeSet::default(), &assignments, "n3"), None);
}
