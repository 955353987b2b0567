//! Warns while a path still uses a worker that was relaying when the daemon started. The ends of
//! the path report that, since a compromised relay would not.

use std::collections::BTreeMap;

use pontoon_model::tunnel::{TunnelLink, TunnelPeers};

pub(super) fn worker_warning(
    links: &BTreeMap<String, TunnelLink>,
    peers: &TunnelPeers,
) -> Option<String> {
    let mut relayed = links.iter().filter_map(|(peer, link)| {
        // For a peer that is down, all relays are tried in turn.
        let relay = link.relay.as_ref().filter(|_| link.round_trip_ms.is_some())?;
        (!peers.get(relay)?.is_manager).then_some((peer, relay))
    });

    let (peer, relay) = relayed.next()?;
    let others = match relayed.count() {
        0 => String::new(),
        count => format!(" (workers relay to {} nodes in all)", count + 1),
    };
    Some(format!(
        "the worker {relay} still relays the traffic to {peer}{others}, and can read and forge it; \
         open the tunnel's UDP port between both nodes and a manager, and then reboot {relay} to \
         move the traffic to that manager"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_worker_that_relays_is_reported() {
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
            ("cloud", "manager", Some("worker"), Some(1.0), true),
        ] {
            let relay = relay.map(str::to_owned);
            let link = TunnelLink { relay, round_trip_ms, ..TunnelLink::default() };
            let links = [(peer.to_owned(), link)].into();
            let warning = worker_warning(&links, &peers);
            assert_eq!(warning.is_some(), is_reported, "{node} {links:?}");
        }
    }
}
