//! Warns when a worker relays this node's traffic past NAT. The ends of a path report that, since a
//! compromised relay would not. Managers are trusted with all data anyway, and a relay between two
//! nodes without NAT is already reported as a bad path.

use std::collections::BTreeMap;

use pontoon_model::tunnel::{TunnelLink, TunnelPeers};

pub(super) fn worker_warning(
    node: &str,
    links: &BTreeMap<String, TunnelLink>,
    peers: &TunnelPeers,
) -> Option<String> {
    let is_behind_nat = |name: &str| peers.get(name).is_some_and(|peer| peer.is_behind_nat);
    let mut relayed = links.iter().filter_map(|(peer, link)| {
        // For a peer that is down, all relays are tried in turn.
        let relay = link.relay.as_ref().filter(|_| link.round_trip_ms.is_some())?;
        let has_nat = is_behind_nat(node) || is_behind_nat(peer);
        (has_nat && !peers.get(relay)?.is_manager).then_some((peer, relay))
    });

    let (peer, relay) = relayed.next()?;
    let others = match relayed.count() {
        0 => String::new(),
        count => format!(" (workers relay to {} nodes in all)", count + 1),
    };
    Some(format!(
        "the worker {relay} relays the traffic to {peer}{others}, and can read and forge it; forward \
         the tunnel's UDP port on your router for a direct path, or run three managers with public \
         addresses, so that only managers relay"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_worker_that_relays_past_nat_is_reported() {
        let peer = |name: &str| {
            let peer = json!({
                "address": "10.0.0.1",
                "offer": {"publicKey": format!("{}=", "A".repeat(43)), "port": 1},
                "isBehindNat": name == "home",
                "isManager": name == "manager",
            });
            (name.to_owned(), serde_json::from_value(peer).unwrap())
        };
        let peers = TunnelPeers::from(["manager", "worker", "cloud", "home"].map(peer));

        for (node, peer, relay, round_trip_ms, is_reported) in [
            ("home", "cloud", Some("worker"), Some(1.0), true),
            ("cloud", "home", Some("worker"), Some(1.0), true),
            ("home", "cloud", Some("manager"), Some(1.0), false),
            ("home", "cloud", Some("worker"), None, false),
            ("home", "cloud", None, Some(1.0), false),
            ("cloud", "manager", Some("worker"), Some(1.0), false),
        ] {
            let relay = relay.map(str::to_owned);
            let link = TunnelLink { relay, round_trip_ms, ..TunnelLink::default() };
            let links = [(peer.to_owned(), link)].into();
            let warning = worker_warning(node, &links, &peers);
            assert_eq!(warning.is_some(), is_reported, "{node} {links:?}");
        }
    }
}
