//! Tests of the addresses that follow from the assignments.

use super::*;
use pontoon_model::tunnel::{PublicKey, TunnelOffer, TunnelPeer};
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

#[test]
fn updated_peers_follow_the_tunnel() {
    let (mut assignments, mut source) = (Assignments::default(), PeerSource::default());
    for number in 1..=3 {
        let (range, address) = (format!("10.244.{number}.0/24"), format!("192.0.2.{number}"));
        assignments.nodes.insert(format!("n{number}"), node(Some(&range), Some(&address)));
    }
    let tunnel_peer = |&(name, host): &(&str, u8)| {
        let offer = TunnelOffer { public_key: PublicKey([host; 32]), port: 1, local_address: None };
        let address = Ipv4Addr::new(198, 18, 0, host);
        let peer =
            TunnelPeer { offer, address, endpoint: None, is_behind_nat: true, is_manager: false };
        (name.to_owned(), peer)
    };

    for (tunnel, count) in [
        (&[][..], 2),
        (&[("n2", 2)], 0),
        (&[("n1", 1), ("n2", 2)], 1),
        (&[("n1", 1), ("n2", 2), ("n3", 3)], 2),
        (&[("n1", 1), ("n3", 2)], 1),
        (&[], 2),
    ] {
        assignments.tunnel = Arc::new(tunnel.iter().map(tunnel_peer).collect());
        let updated = source.update(&assignments, "n1");
        assert_eq!(updated, PeerSource::default().update(&assignments, "n1"), "{tunnel:?}");
        assert_eq!(updated.overlay.len(), count, "{tunnel:?}");
    }
}
