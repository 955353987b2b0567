//! The static part of the services' table: sets, base chains, and the chains between them.
//!
//! The path of a packet, by netfilter hook (→ is a jump to another chain):
//!
//! ```text
//! prerouting (raw)          drop packets from other devices with a loopback address
//! prerouting, output (nat)  first for addresses of the pool: services → balancer-…
//! prerouting, output (nat)  → dispatch: services → service-…, internal-…, external-… or balancer-…
//!                             shared-services → the chain of that name
//!                             service-addresses → service-…
//!                             local address → host-ports, node-ports → the same
//! prerouting, output (nat)  → dispatch again, for a service address that is not translated yet
//! postrouting (nat)         masquerade: marked, from a pod to itself (hairpin), from loopback,
//!                             from a pod to outside; a dummy source for relayed IPv6 clients
//! forward                   accept established connections; drop pods' packets in state invalid
//! input, output             accept VXLAN packets after the first of their flow
//! forward, input, output    → refuse: services without backends, unused service addresses,
//!                             unused ports of the pool's addresses
//!                             → rejection: a reset or an ICMP error
//! ```

use super::batch::{Hook, MapValues, NftBatch, SetSpec};
use super::element::ElementField;
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef, TARGET};
use super::shared;
use super::table::{ServiceTable, TransportProtocol};
use crate::source_address::{DUMMY_MARK, DUMMY_SOURCE};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// address . protocol . port of a service → its chain.
pub(super) const DESTINATIONS: &str = "services";
/// address of a service for all ports → its chain.
pub(super) const ADDRESSES: &str = "service-addresses";
/// protocol . port on this node → a chain.
pub(super) const NODE_PORTS: &str = "node-ports";
/// protocol . port on this node → a pod's address . port.
pub(super) const HOST_PORTS: &str = "host-ports";
/// address . protocol . port → a pod's address . port, for host ports on one of the node's
/// addresses.
pub(super) const HOST_PORTS_AT: &str = "host-ports-at";
/// backend . backend: a pod that connects to itself through a service.
pub(super) const HAIRPIN: &str = "hairpin";
/// Services without backends.
pub(super) const REFUSED: &str = "refused";
/// The addresses of services for all ports without backends.
pub(super) const REFUSED_ADDRESSES: &str = "refused-addresses";
/// The node ports of services without backends.
pub(super) const REFUSED_PORTS: &str = "refused-ports";
/// Node ports with `externalTrafficPolicy: Local` and no local backend.
pub(super) const DROPPED_PORTS: &str = "dropped-ports";
/// The same for address . protocol . port.
pub(super) const DROPPED: &str = "dropped";
/// The load balancers' own addresses, which this node or another one has.
pub(super) const POOL: &str = "pool";
/// address . protocol . port: the open ports of these.
pub(super) const POOL_PORTS: &str = "pool-ports";

/// Published ports on which a program of the host already listens at 127.0.0.1. There, they are not
/// forwarded to pods.
pub(super) const KEPT_PORTS: &str = "kept-ports";

const DNS_PORT: u16 = 53;

/// This chain always has a rule.
pub(super) const PREROUTING: &str = "nat-prerouting";
const RAW: &str = "raw-prerouting";
const OUTPUT: &str = "nat-output";
const POSTROUTING: &str = "nat-postrouting";
const FORWARD: &str = "filter-forward";
const FILTERS: [(&str, i32); 3] = [
    (FORWARD, libc::NF_INET_FORWARD),
    ("filter-input", libc::NF_INET_LOCAL_IN),
    ("filter-output", libc::NF_INET_LOCAL_OUT),
];
const DISPATCH: &str = "dispatch";
/// For packets to an address of this node.
const OWN_ADDRESS: &str = "own-address";
const REFUSE: &str = "refuse";
/// Rejects all packets. (`reject` is a keyword of `nft`.)
const REJECTION: &str = "rejection";

const DESTINATION: &[ElementField] =
    &[ElementField::Address, ElementField::Protocol, ElementField::Port];
const ADDRESS: &[ElementField] = &[ElementField::Address];
const PROTOCOL_PORT: &[ElementField] = &[ElementField::Protocol, ElementField::Port];

/// The loopback range in the family of `cluster`. Only 127.0.0.1 leads to pods; resolvers and other
/// programs listen on the rest, and the kernel does not route ::1.
fn loopback(cluster: IpNet) -> IpNet {
    match cluster {
        IpNet::V4(_) => IpNet::new_assert([127, 0, 0, 0].into(), 8),
        IpNet::V6(_) => IpAddr::V6(Ipv6Addr::LOCALHOST).into(),
    }
}

/// Adds the static part to an empty table.
pub(super) fn add(batch: &mut NftBatch, table: &ServiceTable) {
    add_sets(batch);
    for chain in [DISPATCH, OWN_ADDRESS, REFUSE, REJECTION] {
        batch.add_chain(chain);
    }
    add_service_lookup(batch);
    add_dispatch(batch, table.cluster_cidr);
    add_own_address(batch, table.cluster_cidr);
    add_refusal(batch, table.cluster_cidr, table.service_cidr);
    add_masquerade(batch, table.cluster_cidr);
    add_hooks(batch, table.cluster_cidr);
    add_loopback_guard(batch, table.cluster_cidr);
    if let Some(range) = table.service_cidr {
        add_pool_hooks(batch);
        add_retry_hooks(batch, range);
    }
}

fn add_sets(batch: &mut NftBatch) {
    let sets = [
        (DESTINATIONS, DESTINATION, MapValues::Verdicts),
        (ADDRESSES, ADDRESS, MapValues::Verdicts),
        (NODE_PORTS, PROTOCOL_PORT, MapValues::Verdicts),
        (HOST_PORTS, PROTOCOL_PORT, MapValues::Targets),
        (HOST_PORTS_AT, DESTINATION, MapValues::Targets),
        (HAIRPIN, &[ElementField::Address, ElementField::Address], MapValues::None),
        (REFUSED, DESTINATION, MapValues::None),
        (REFUSED_ADDRESSES, ADDRESS, MapValues::None),
        (REFUSED_PORTS, PROTOCOL_PORT, MapValues::None),
        (DROPPED_PORTS, PROTOCOL_PORT, MapValues::None),
        (DROPPED, DESTINATION, MapValues::None),
        (POOL, ADDRESS, MapValues::None),
        (POOL_PORTS, DESTINATION, MapValues::None),
        (KEPT_PORTS, PROTOCOL_PORT, MapValues::None),
    ];
    for (name, key, values) in sets {
        batch.add_set(SetSpec { name, key, values, timeout: None });
    }
}

/// Prepares the table for its first shared service.
pub(super) fn add_sharing(batch: &mut NftBatch, cluster: IpNet) {
    shared::add(batch, cluster);

    // A transaction can move a service in either direction while a packet is between two lookups.
    batch.flush_chain(DISPATCH);
    shared::add_jump(batch, DISPATCH);
    add_service_lookup(batch);
    shared::add_jump(batch, DISPATCH);
    add_dispatch(batch, cluster);
}

fn add_service_lookup(batch: &mut NftBatch) {
    batch.add_rule(DISPATCH, |rule| {
        rule.destination(KEY).vmap(SetRef::Named(DESTINATIONS), KEY);
    });
}

/// Adds the rules for packets that are not for a service's address and port.
fn add_dispatch(batch: &mut NftBatch, cluster: IpNet) {
    batch.add_rule(DISPATCH, |rule| {
        rule.address(PacketEnd::Destination, KEY).vmap(SetRef::Named(ADDRESSES), KEY);
    });
    // An address of the pool has no host ports and node ports, even on its holder.
    batch.add_rule(DISPATCH, |rule| {
        rule.address(PacketEnd::Destination, KEY)
            .if_member(SetRef::Named(POOL), KEY)
            .verdict(RuleVerdict::Accept);
    });
    batch.add_rule(DISPATCH, |rule| {
        rule.if_local_address(PacketEnd::Destination)
            .if_not_in(PacketEnd::Destination, loopback(cluster))
            .verdict(RuleVerdict::Goto(OWN_ADDRESS));
    });
    if cluster.addr().is_ipv4() {
        batch.add_rule(DISPATCH, |rule| {
            rule.if_in(PacketEnd::Destination, IpAddr::V4(Ipv4Addr::LOCALHOST))
                .protocol_port(KEY)
                .if_not_member(SetRef::Named(KEPT_PORTS), KEY)
                .verdict(RuleVerdict::Goto(OWN_ADDRESS));
        });
    }
}

fn add_own_address(batch: &mut NftBatch, cluster: IpNet) {
    // Port 53 of the pods' gateway belongs to the cluster's DNS, even if a pod has it as a host
    // port.
    batch.add_rule(OWN_ADDRESS, |rule| {
        rule.if_not_in(PacketEnd::Destination, cluster)
            .destination(KEY)
            .lookup(SetRef::Named(HOST_PORTS_AT), KEY, TARGET)
            .dnat_to(TARGET);
    });
    batch.add_rule(OWN_ADDRESS, |rule| {
        rule.if_not_in(PacketEnd::Destination, cluster)
            .protocol_port(KEY)
            .lookup(SetRef::Named(HOST_PORTS), KEY, TARGET)
            .dnat_to(TARGET);
    });
    // The same holds for a node port.
    batch.add_rule(OWN_ADDRESS, |rule| {
        rule.if_not_to_port(DNS_PORT).protocol_port(KEY).vmap(SetRef::Named(NODE_PORTS), KEY);
    });
    batch.add_rule(OWN_ADDRESS, |rule| {
        rule.if_not_in(PacketEnd::Destination, cluster)
            .protocol_port(KEY)
            .vmap(SetRef::Named(NODE_PORTS), KEY);
    });
}

fn add_refusal(batch: &mut NftBatch, cluster: IpNet, service_cidr: Option<IpNet>) {
    let reject = RuleVerdict::Goto(REJECTION);
    batch.add_rule(REFUSE, |rule| {
        rule.destination(KEY).if_member(SetRef::Named(REFUSED), KEY).verdict(reject);
    });
    batch.add_rule(REFUSE, |rule| {
        rule.address(PacketEnd::Destination, KEY)
            .if_member(SetRef::Named(REFUSED_ADDRESSES), KEY)
            .verdict(reject);
    });
    if let Some(range) = service_cidr {
        batch.add_rule(REFUSE, |rule| {
            rule.if_in(PacketEnd::Destination, range).verdict(reject);
        });
        batch.add_rule(REFUSE, |rule| {
            rule.destination(KEY).if_member(SetRef::Named(DROPPED), KEY).verdict(RuleVerdict::Drop);
        });
        // By the original destination: another table may have led the connection to a container.
        batch.add_rule(REFUSE, |rule| {
            rule.original_destination(KEY)
                .if_member(SetRef::Named(POOL), KEY)
                .if_not_icmp()
                .original_destination_port(KEY)
                .if_not_member(SetRef::Named(POOL_PORTS), KEY)
                .verdict(reject);
        });
    }
    // The cluster's DNS answers even if a service without backends has its port.
    for protocol in [TransportProtocol::Tcp, TransportProtocol::Udp] {
        batch.add_rule(REFUSE, |rule| {
            rule.if_in(PacketEnd::Destination, cluster)
                .if_to_port(protocol, DNS_PORT)
                .verdict(RuleVerdict::Accept);
        });
    }
    for (set, verdict) in [(REFUSED_PORTS, reject), (DROPPED_PORTS, RuleVerdict::Drop)] {
        batch.add_rule(REFUSE, |rule| {
            rule.protocol_port(KEY)
                .if_member(SetRef::Named(set), KEY)
                .if_local_address(PacketEnd::Destination)
                .if_not_in(PacketEnd::Destination, loopback(cluster))
                .verdict(verdict);
        });
    }
    // The first packet after the deletion of a conntrack entry counts as new, even if the client's
    // connection is established.
    batch.add_rule(REJECTION, |rule| {
        rule.reset_tcp();
    });
    batch.add_rule(REJECTION, |rule| {
        rule.reject();
    });
}

fn add_masquerade(batch: &mut NftBatch, cluster: IpNet) {
    batch.add_hook(Hook {
        chain: POSTROUTING,
        kind: "nat",
        number: libc::NF_INET_POST_ROUTING,
        priority: libc::NF_IP_PRI_NAT_SRC,
    });
    batch.add_rule(POSTROUTING, |rule| {
        rule.if_to_loopback().verdict(RuleVerdict::Accept);
    });
    if cluster.addr().is_ipv4() {
        batch.add_rule(POSTROUTING, |rule| {
            rule.if_marked(DUMMY_MARK, u32::MAX).snat_to(DUMMY_SOURCE);
        });
    }
    batch.add_rule(POSTROUTING, |rule| {
        rule.if_marked_for_masquerade().masquerade();
    });
    batch.add_rule(POSTROUTING, |rule| {
        rule.if_in(PacketEnd::Source, loopback(cluster)).masquerade();
    });
    batch.add_rule(POSTROUTING, |rule| {
        rule.address_pair(KEY).if_member(SetRef::Named(HAIRPIN), KEY).masquerade();
    });
    batch.add_rule(POSTROUTING, |rule| {
        rule.if_in(PacketEnd::Source, cluster)
            .if_not_in(PacketEnd::Destination, cluster)
            .masquerade();
    });
}

/// Our devices have `route_localnet` set, so that node ports work on 127.0.0.1. Without these
/// rules, pods and neighbours could reach services on the host's loopback (CVE-2020-8558). Replies
/// are not affected, since their address is translated later.
fn add_loopback_guard(batch: &mut NftBatch, cluster: IpNet) {
    let (number, priority) = (libc::NF_INET_PRE_ROUTING, libc::NF_IP_PRI_RAW);
    batch.add_hook(Hook { chain: RAW, kind: "filter", number, priority });
    for end in [PacketEnd::Source, PacketEnd::Destination] {
        batch.add_rule(RAW, |rule| {
            rule.if_in(end, loopback(cluster)).if_from_outside().verdict(RuleVerdict::Drop);
        });
    }
}

/// An address of the pool is a local one on its holder. Its services come before other tables,
/// which publish the ports of containers at all local addresses.
fn add_pool_hooks(batch: &mut NftBatch) {
    let hooks =
        [("pool-prerouting", libc::NF_INET_PRE_ROUTING), ("pool-output", libc::NF_INET_LOCAL_OUT)];
    for (chain, number) in hooks {
        batch.add_hook(Hook { chain, kind: "nat", number, priority: libc::NF_IP_PRI_NAT_DST - 1 });
        batch.add_rule(chain, |rule| {
            rule.address(PacketEnd::Destination, KEY)
                .if_member(SetRef::Named(POOL), KEY)
                .destination(KEY)
                .vmap(SetRef::Named(DESTINATIONS), KEY);
        });
    }
}

/// A packet keeps one generation of rules throughout a base chain, but sees the newest elements. So
/// during a transaction, a map can lead it to a chain that has no rules yet. It then gets a second
/// try in another base chain. Packets that were translated never come here.
fn add_retry_hooks(batch: &mut NftBatch, services: IpNet) {
    let hooks = [
        ("retry-prerouting", libc::NF_INET_PRE_ROUTING),
        ("retry-output", libc::NF_INET_LOCAL_OUT),
    ];
    for (chain, number) in hooks {
        batch.add_hook(Hook { chain, kind: "nat", number, priority: libc::NF_IP_PRI_NAT_DST + 1 });
        batch.add_rule(chain, |rule| {
            rule.if_in(PacketEnd::Destination, services).verdict(RuleVerdict::Jump(DISPATCH));
        });
    }
}

fn add_hooks(batch: &mut NftBatch, cluster: IpNet) {
    let nat = [(PREROUTING, libc::NF_INET_PRE_ROUTING), (OUTPUT, libc::NF_INET_LOCAL_OUT)];
    for (chain, number) in nat {
        batch.add_hook(Hook { chain, kind: "nat", number, priority: libc::NF_IP_PRI_NAT_DST });
        batch.add_rule(chain, |rule| {
            rule.verdict(RuleVerdict::Jump(DISPATCH));
        });
    }
    for (chain, number) in FILTERS {
        batch.add_hook(Hook { chain, kind: "filter", number, priority: libc::NF_IP_PRI_FILTER });
        if chain == FORWARD {
            batch.add_rule(chain, |rule| {
                rule.if_established().verdict(RuleVerdict::Accept);
            });
            // NAT ignores packets in state invalid. The client would see the pod's address, and
            // reset the connection.
            for end in [PacketEnd::Source, PacketEnd::Destination] {
                batch.add_rule(chain, |rule| {
                    rule.if_in(end, cluster).if_invalid().verdict(RuleVerdict::Drop);
                });
            }
        } else {
            // VXLAN's flows get no replies, so all of their packets are in state new.
            batch.add_rule(chain, |rule| {
                rule.if_admitted_vxlan().verdict(RuleVerdict::Accept);
            });
        }
        batch.add_rule(chain, |rule| {
            rule.if_new().verdict(RuleVerdict::Jump(REFUSE));
        });
    }
}
