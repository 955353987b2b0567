//! Decides whether the node may have direct routes, and to which nodes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use pontoon_agent_state::Assignments;
use pontoon_model::node_state::internal_address;
use pontoon_model::paths::PathOffer;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::settings::DIRECT_ROUTES;
use pontoon_network::{DIRECT_PEERS_MAX, DirectBorder, DirectPeer, PeerMac};
use pontoon_paths::Choice;

use crate::node_set::NodeSet;
use crate::topology::{own_range, pod_range};

/// What the assignments say about direct routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    Unknown,
    /// The cluster encrypts, so no plain packet may leave or enter.
    Forbidden,
    Off,
    On(Arc<Offers>),
}

/// The other nodes in the subnet of this node's link that answer probes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Offers {
    /// This node's pod range.
    pub(super) range: Ipv4Net,
    /// By their advertised addresses.
    pub(super) nodes: BTreeMap<Ipv4Addr, OfferingNode>,
    /// Whether a manager has said so since the daemon started.
    is_confirmed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OfferingNode {
    pub(super) name: String,
    pub(super) subnet: Ipv4Net,
    address: Ipv4Addr,
    probe: Ipv4Addr,
}

/// All such nodes, in the order of their addresses. `None` serves as a bound for searches.
pub(super) type OfferingNodes = NodeSet<(Ipv4Addr, Option<OfferingNode>)>;

impl Wanted {
    /// `link` is the subnet of the node's address, if that is known.
    pub(super) fn of(
        known: &mut OfferingNodes,
        assignments: &Assignments,
        own_name: &str,
        link: Option<Ipv4Net>,
    ) -> Self {
        let Some(range) = own_range(assignments, own_name).filter(|_| assignments.is_known())
        else {
            return Self::Unknown;
        };
        if assignments.is_encrypted() {
            return Self::Forbidden;
        }
        // A rehearsal lets pods' packets leave only by the cluster's own devices.
        let settings = assignments.settings();
        if !DIRECT_ROUTES.is_on(settings) || Outlet::Network.is_closed(settings) {
            return Self::Off;
        }

        let all = known.update(&assignments.nodes, |name, node| {
            let subnet = pod_range(node).filter(|_| name != own_name)?;
            let (address, probe) = (internal_address(node)?, PathOffer::of(node)?.probe);
            Some((address, Some(OfferingNode { name: name.to_owned(), subnet, address, probe })))
        });

        // One node beyond the limit is enough to rule direct routes out.
        let limit = if link.is_some() { DIRECT_PEERS_MAX + 1 } else { usize::MAX };
        let link = link.unwrap_or_default();
        let first: (_, Option<OfferingNode>) = (link.network(), None);
        let nodes = all
            .range(first..)
            .take_while(|(address, _)| link.contains(address))
            .filter_map(|(address, node)| Some((*address, node.clone()?)))
            .filter(|(_, node)| node.subnet.netmask() == range.netmask())
            .take(limit);
        let is_confirmed = assignments.complete;
        Self::On(Arc::new(Offers { range, nodes: nodes.collect(), is_confirmed }))
    }
}

impl Offers {
    /// The candidates with their MACs, given the nodes on the link and those admitted so far.
    /// Assignments from disk add none: the cluster may have turned encryption on since.
    pub(super) fn candidates(
        &self,
        macs: &BTreeMap<Ipv4Addr, PeerMac>,
        border: Option<&DirectBorder>,
    ) -> Vec<(&OfferingNode, [u8; 6])> {
        let candidates = macs.iter().filter_map(|(address, mac)| {
            let node = self.nodes.get(address)?;
            let admitted = border.and_then(|border| border.peers.get(&node.subnet));
            let mac = match mac {
                PeerMac::Own(mac) => mac,
                PeerMac::Unknown => admitted?,
                PeerMac::Shared => return None,
            };
            (self.is_confirmed || admitted.is_some()).then_some((node, *mac))
        });
        candidates.collect()
    }
}

impl OfferingNode {
    pub(super) fn peer(&self, link: u32, choice: Choice) -> DirectPeer {
        let Self { subnet, address, probe, .. } = *self;
        DirectPeer { link, address, subnet, probe, is_chosen: choice.is_direct, mtu: choice.mtu }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_PATH_OFFER, ANNOTATION_REHEARSAL};
    use serde_json::{Value, from_value, json};

    use super::*;

    const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

    /// The decision of the first of three nodes. The third is too old for an offer.
    fn wanted(settings: &Value, complete: bool) -> Wanted {
        wanted_on("192.0.2.0/24", settings, complete)
    }

    fn wanted_on(link: &str, settings: &Value, complete: bool) -> Wanted {
        let system =
            Some(Arc::new(from_value(json!({"metadata": {"annotations": settings}})).unwrap()));
        let mut assignments =
            Assignments { complete, remembered: true, system, ..Assignments::default() };
        for number in 1..=3 {
            let offer = json!({"probe": format!("10.244.{number}.254")}).to_string();
            let annotations = (number < 3).then(|| json!({ANNOTATION_PATH_OFFER: offer}));
            let address = json!({"type": "InternalIP", "address": format!("192.0.2.{number}")});
            let node = json!({
                "metadata": {"annotations": annotations},
                "spec": {"podCIDR": format!("10.244.{number}.0/24")},
                "status": {"addresses": [address]},
            });
            assignments.nodes.insert(format!("n{number}"), Arc::new(from_value(node).unwrap()));
        }
        Wanted::of(&mut NodeSet::default(), &assignments, "n1", link.parse().ok())
    }

    #[test]
    fn nodes_in_other_subnets_do_not_count() {
        for (link, expected) in
            [("192.0.2.0/31", 0), ("192.0.2.2/31", 1), ("192.0.2.4/31", 0), ("unknown", 1)]
        {
            let Wanted::On(offers) = wanted_on(link, &json!({}), true) else { panic!("not on") };
            assert_eq!(offers.nodes.len(), expected, "{link}");
        }
    }

    #[test]
    fn encryption_the_setting_and_a_rehearsal_end_direct_routes() {
        for (settings, expected) in [
            (json!({"settings.pontoon.io/encryption": "true"}), Wanted::Forbidden),
            (json!({"settings.pontoon.io/direct-routes": "false"}), Wanted::Off),
            (json!({ANNOTATION_REHEARSAL: ""}), Wanted::Off),
        ] {
            assert_eq!(wanted(&settings, true), expected, "{settings}");
        }
    }

    #[test]
    fn a_candidate_needs_an_offer_and_a_mac_of_its_own() {
        let (old, new) = ([1; 6], [2; 6]);
        for (is_confirmed, is_admitted, mac, expected) in [
            (true, false, PeerMac::Own(new), Some(new)),
            (true, false, PeerMac::Unknown, None),
            (true, true, PeerMac::Own(new), Some(new)),
            (true, true, PeerMac::Unknown, Some(old)),
            (true, true, PeerMac::Shared, None),
            (false, true, PeerMac::Own(new), Some(new)),
            (false, false, PeerMac::Own(new), None),
        ] {
            let Wanted::On(offers) = wanted(&json!({}), is_confirmed) else { panic!("not on") };
            assert_eq!(Vec::from_iter(offers.nodes.keys()), [&PEER]);

            let peers = [(offers.nodes[&PEER].subnet, old)].into();
            let border = DirectBorder { bridge: "br0".into(), range: offers.range, link: 2, peers };
            let found = offers.candidates(&[(PEER, mac)].into(), is_admitted.then_some(&border));
            let found = found.first().map(|(_, mac)| *mac);
            assert_eq!(found, expected, "{is_confirmed} {is_admitted} {mac:?}");
        }
    }
}
