//! The forward guard's rules for [direct routes](crate::DirectRoutes): which packets may take them,
//! and which may arrive by them.
//!
//! Without these rules, all packets take the overlay. So direct routes end when the rule set is
//! flushed, and when the daemon of an older version replaces the table.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::batch::{Hook, MapValues, NftBatch, SetSpec};
use super::element::{ElementField, neighbour};
use super::filter::SetMembers;
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef};

/// The mark of packets that may take a direct route. They have it only while they are routed.
pub(crate) const DIRECT_MARK: u32 = 0x2380;

/// After DNAT, and before the routing decision.
const MARKING: Hook = Hook {
    chain: "direct-marks",
    kind: "filter",
    number: libc::NF_INET_PRE_ROUTING,
    priority: libc::NF_IP_PRI_FILTER,
};
/// Before the masquerading of other programs.
const SOURCES: Hook = Hook {
    chain: "direct-sources",
    kind: "nat",
    number: libc::NF_INET_POST_ROUTING,
    priority: libc::NF_IP_PRI_NAT_SRC - 1,
};
/// Before the port forwarding of other programs.
const DESTINATIONS: Hook = Hook {
    chain: "direct-destinations",
    kind: "nat",
    number: libc::NF_INET_PRE_ROUTING,
    priority: libc::NF_IP_PRI_NAT_DST - 1,
};
/// Set of link . MAC of a node . first address of its pod range.
const PEERS: &str = "direct-peers";

/// Where pods' packets leave and enter the node without the overlay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectBorder {
    /// The pods' bridge, and their range.
    pub bridge: String,
    pub range: Ipv4Net,
    /// The index of the link to the other nodes.
    pub link: u32,
    /// The MACs of the nodes that may send there, by their pod ranges. All have the size of ours.
    pub peers: BTreeMap<Ipv4Net, [u8; 6]>,
}

impl DirectBorder {
    /// What the rules depend on. The peers are only in a set.
    pub(super) fn without_peers(&self) -> Self {
        Self { peers: BTreeMap::new(), bridge: self.bridge.clone(), ..*self }
    }

    pub(super) fn members(&self) -> SetMembers {
        let senders = self.peers.iter().map(|(range, mac)| {
            [&neighbour(self.link, *mac)[..], &range.network().octets()].concat()
        });
        SetMembers::from([(PEERS, senders.collect())])
    }

    /// Marks what pods send from their own addresses to other pods, and clears the mark in the
    /// chain `forward`.
    pub(super) fn add_marks(&self, batch: &mut NftBatch, forward: &str, cluster: Ipv4Net) {
        // A masqueraded connection ends when its device changes. Its first packet has another
        // mark, and so have the replies on a return path.
        batch.add_hook(MARKING);
        batch.add_rule(MARKING.chain, |rule| {
            rule.if_in(PacketEnd::Source, self.range)
                .if_in(PacketEnd::Destination, cluster)
                .if_not_in(PacketEnd::Destination, self.range)
                .if_device(PacketEnd::Source, &self.bridge)
                .if_no_snat()
                .replace_mark(0, DIRECT_MARK);
        });
        batch.add_rule(forward, |rule| {
            rule.replace_mark(DIRECT_MARK, 0);
        });
    }

    /// Keeps the host's own NAT from packets between pods. It may masquerade all that leaves by
    /// the link, or forward a port whatever the destination.
    pub(super) fn add_nat_exemptions(&self, batch: &mut NftBatch, cluster: Ipv4Net) {
        batch.add_hook(DESTINATIONS);
        batch.add_rule(DESTINATIONS.chain, |rule| {
            rule.if_from_device(self.link)
                .if_in(PacketEnd::Source, cluster)
                .if_in(PacketEnd::Destination, self.range)
                .address(PacketEnd::Destination, KEY)
                .dnat_to_address(KEY);
        });

        batch.add_hook(SOURCES);
        batch.add_rule(SOURCES.chain, |rule| {
            rule.if_to_device(self.link)
                .if_in(PacketEnd::Source, self.range)
                .if_in(PacketEnd::Destination, cluster)
                .keep_source();
        });
    }

    /// Accepts what a peer sends from its own pod range to this node's pods.
    pub(super) fn add_admission(&self, batch: &mut NftBatch, forward: &str) {
        let key = &[ElementField::Interface, ElementField::Mac, ElementField::Address];
        batch.add_set(SetSpec { name: PEERS, key, values: MapValues::None, timeout: None });
        batch.add_rule(forward, |rule| {
            rule.if_device(PacketEnd::Destination, &self.bridge)
                .if_from_ethernet()
                .frame_sender_range(self.range.netmask(), KEY)
                .if_member(SetRef::Named(PEERS), KEY)
                .verdict(RuleVerdict::Accept);
        });
    }
}
