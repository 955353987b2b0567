//! The table of [`crate::bridges`]: isolates the bridges from each other and from the outside, and
//! masquerades their members. Published ports have a table of services.

use super::batch::{Hook, NftBatch, TableFamily};
use super::filter::{FilterTable, SetMembers};
use super::forward::HOOK as FORWARD;
use super::rule::{PacketEnd, RuleVerdict};
use crate::Result;
use crate::bridges::{BridgeSet, GROUP, HostBridge};
use ipnet::IpNet;
use pontoon_ip_family::IpFamily;

/// Before the tables of services, which would give connections to pods the node's address.
const POSTROUTING: Hook = Hook {
    chain: "postrouting",
    kind: "nat",
    number: libc::NF_INET_POST_ROUTING,
    priority: libc::NF_IP_PRI_NAT_SRC - 1,
};
const INPUT: Hook = Hook { chain: "input", number: libc::NF_INET_LOCAL_IN, ..FORWARD };
/// The chain for new connections from or to a bridge.
const BRIDGES: &str = "bridges";

#[derive(Debug)]
pub(crate) struct BridgeRules {
    family: IpFamily,
    table: FilterTable,
    /// What the present rules were written for.
    written: Option<BridgeSet>,
}

impl BridgeRules {
    /// Opens the calling thread's namespace.
    pub(crate) fn new(family: IpFamily, table: &str) -> Result<Self> {
        let table = FilterTable::new(TableFamily::packets(family), table, FORWARD.chain)?;
        Ok(Self { family, table, written: None })
    }

    /// Writes the table, or deletes it if there are no bridges. A correct one is not touched.
    pub(crate) fn set(&mut self, mut set: BridgeSet) -> Result<()> {
        let family = self.family;
        if family == IpFamily::V6 {
            // The forward guard keeps members from the IPv6 addresses of pods.
            set.pods = None;
            set.bridges.retain(|bridge| bridge.ipv6.is_some());
        }

        if self.written.take().as_ref() != Some(&set) {
            self.table.force_replace();
        }
        if set.bridges.is_empty() {
            return self.table.remove().map(drop);
        }
        self.table.sync(SetMembers::new(), |batch| {
            add_filter(batch, family, &set);
            if family == IpFamily::V6 {
                close_relays(batch, &set.bridges);
            }
            add_masquerade(batch, family, &set);
        })?;
        self.written = Some(set);
        Ok(())
    }
}

/// Keeps internal networks from the host, whose relays lead to the published ports of others.
fn close_relays(batch: &mut NftBatch, bridges: &[HostBridge]) {
    batch.add_hook(INPUT);
    for bridge in bridges.iter().filter(|bridge| bridge.internal) {
        batch.add_rule(INPUT.chain, |rule| {
            rule.if_device(PacketEnd::Source, &bridge.name).if_new().verdict(RuleVerdict::Drop);
        });
    }
}

fn add_filter(batch: &mut NftBatch, family: IpFamily, BridgeSet { bridges, pods }: &BridgeSet) {
    batch.add_chain(BRIDGES);
    batch.add_hook(FORWARD);
    for end in [PacketEnd::Source, PacketEnd::Destination] {
        batch.add_rule(FORWARD.chain, |rule| {
            rule.if_group(end, GROUP).if_new_or_invalid().verdict(RuleVerdict::Goto(BRIDGES));
        });
    }
    for HostBridge { name, address, ipv6, internal, masquerade, connects_members, .. } in bridges {
        // With `br_netfilter`, frames between the ports of a bridge traverse this chain, too.
        batch.add_rule(BRIDGES, |rule| {
            rule.if_device(PacketEnd::Source, name).if_device(PacketEnd::Destination, name);
            if !connects_members {
                rule.if_dnat();
            }
            rule.verdict(RuleVerdict::Accept);
        });
        if let Some(pods) = pods {
            // Isolated pods would accept a forged address of a node.
            batch.add_rule(BRIDGES, |rule| {
                rule.if_device(PacketEnd::Source, name)
                    .if_not_in(PacketEnd::Source, address.trunc())
                    .if_in(PacketEnd::Destination, pods.cluster)
                    .verdict(RuleVerdict::Drop);
            });
        }
        if let Some(subnet) = ipv6.filter(|_| family == IpFamily::V6) {
            // By a published port, a member could reach a pod with the forged address of another.
            batch.add_rule(BRIDGES, |rule| {
                rule.if_device(PacketEnd::Source, name)
                    .if_not_in(PacketEnd::Source, subnet.trunc())
                    .verdict(RuleVerdict::Drop);
            });
        }
        if *internal {
            for end in [PacketEnd::Source, PacketEnd::Destination] {
                batch.add_rule(BRIDGES, |rule| {
                    rule.if_device(end, name).verdict(RuleVerdict::Drop);
                });
            }
        } else if *masquerade {
            // NAT ignores these, and they would leave with the member's own address.
            batch.add_rule(BRIDGES, |rule| {
                rule.if_device(PacketEnd::Source, name).if_invalid().verdict(RuleVerdict::Drop);
            });
        }
    }
    // Others reach members only by their published ports.
    batch.add_rule(BRIDGES, |rule| {
        rule.if_group(PacketEnd::Destination, GROUP).if_no_dnat().verdict(RuleVerdict::Drop);
    });
}

fn add_masquerade(batch: &mut NftBatch, family: IpFamily, BridgeSet { bridges, pods }: &BridgeSet) {
    batch.add_hook(POSTROUTING);
    // The host's own connections keep their addresses.
    batch.add_rule(POSTROUTING.chain, |rule| {
        rule.if_local_address(PacketEnd::Source).verdict(RuleVerdict::Accept);
    });
    for HostBridge { name, address, ipv6, masquerade, .. } in bridges {
        let ipv6 = ipv6.filter(|_| family == IpFamily::V6);
        let subnet = ipv6.map_or(IpNet::V4(*address), IpNet::V6).trunc();
        // The answer to a connection by a published port must return through the host.
        batch.add_rule(POSTROUTING.chain, |rule| {
            rule.if_in(PacketEnd::Source, subnet)
                .if_in(PacketEnd::Destination, subnet)
                .if_dnat()
                .masquerade();
        });
        if let Some(pods) = pods {
            batch.add_rule(POSTROUTING.chain, |rule| {
                rule.if_in(PacketEnd::Source, subnet)
                    .if_in(PacketEnd::Destination, pods.cluster)
                    .if_no_dnat()
                    .snat_to(pods.source);
            });
            // The first rule clears the mark, which most Services have set.
            for is_marked in [true, false] {
                batch.add_rule(POSTROUTING.chain, |rule| {
                    rule.if_in(PacketEnd::Source, subnet)
                        .if_in(PacketEnd::Destination, pods.cluster)
                        .if_original_destination_in(pods.services);
                    if is_marked {
                        rule.if_marked_for_masquerade();
                    }
                    rule.snat_to(pods.source);
                });
            }
        }
        if *masquerade {
            // The table of services masquerades what it has marked, and clears the mark.
            batch.add_rule(POSTROUTING.chain, |rule| {
                rule.if_in(PacketEnd::Source, subnet)
                    .if_not_device(PacketEnd::Destination, name)
                    .if_not_to_be_masqueraded()
                    .masquerade();
            });
        }
    }
}
