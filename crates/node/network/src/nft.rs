//! nftables over netlink, without the `nft` program: an encoder for its messages, and the tables of
//! a node.

// NetworkPolicies are enforced in nftables, because a filter in user space fails open. There is no
// "accept established" rule, which would keep a newly forbidden connection alive, and no rule per
// policy, which would slow new connections. Each packet is judged by its connection, with a cache
// that any restricting change empties. Managers and nodes derive a set's name from the selector's
// text, so that derivation is part of the protocol. Forbidden packets are dropped rather than
// rejected, so a peer that a node learns of late gets through on TCP's retry.

mod admission;
mod balance;
mod batch;
mod bridges;
mod checked_vni;
mod clamp;
mod direct;
mod docker;
mod element;
mod embedded_dns;
mod enclosure;
mod exclusive;
mod filter;
mod forward;
mod gate;
mod guard;
mod kernel;
mod masquerade;
mod own_address;
mod part;
mod partitions;
mod pods;
mod policy;
mod ports;
mod program;
mod replication;
mod return_marks;
mod rule;
mod schema;
mod shared;
mod sync;
mod table;
mod tunnel;
mod update;

/// Whether this chain always has rules in a table of ours. If it has none, another program has
/// flushed the table.
pub(crate) fn is_marker_chain(chain: &str) -> bool {
    let hooks = [guard::HOOK.chain, ports::HOOK.chain, forward::HOOK.chain];
    hooks.contains(&chain) || [schema::PREROUTING, admission::FROM_OUTSIDE].contains(&chain)
}

pub use admission::{AdmissionGuard, AdmissionRules, AdmissionSets, OpenPort, PortGroup};
pub(crate) use bridges::BridgeRules;
pub(crate) use checked_vni::CheckedVniGuard;
pub use clamp::{MssClamp, NarrowPaths};
pub(crate) use direct::DIRECT_MARK;
pub use direct::DirectBorder;
pub use docker::DockerUser;
pub(crate) use embedded_dns::redirect_dns;
pub use enclosure::Enclosure;
pub use forward::{ForwardGuard, ForwardingSettings};
pub use gate::ClientGate;
pub use guard::OverlayGuard;
pub(crate) use guard::{GuardedSegment, SegmentGuard};
pub use masquerade::Masquerade;
pub use own_address::redirect_to_listeners;
pub use partitions::Partitions;
pub use pods::{PodGuard, PodGuardRules, PodLink};
pub use policy::{PolicyDirection, PolicyGuard, PolicyPeers, PolicyPorts, PolicyRule, PolicyTable};
pub(crate) use ports::MemberGuard;
pub use ports::PortGuard;
pub use replication::ReplicationGuard;
pub(crate) use return_marks::{MARK, MARK_MASK, PeerMarks, ReturnMarks};
pub use sync::ServiceRules;
pub use table::{
    ExternalAccess, HostPortForward, NodePort, ServicePortKey, ServiceTable, SyncResult,
    TransportProtocol, VirtualService,
};
pub use tunnel::{TunnelGuard, TunnelRules};
