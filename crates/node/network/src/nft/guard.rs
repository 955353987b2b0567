//! Filters for incoming VXLAN packets: those of our VNIs are accepted only from the addresses of
//! other nodes. They see only the first datagram of a batch; [`super::checked_vni`] covers the rest.

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::element::{ElementField, vxlan_network, vxlan_sender};
use super::filter::{AddressKeys, FilterTable, SetMembers};
use super::kernel::with_lock;
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef};
use crate::Result;
use crate::bridges::GROUP;
use imbl::OrdSet;
use ipnet::Ipv4Net;
use pontoon_ip_family::Stack;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Its priority is that of `raw`: it runs before all other input filters. Packets are already
/// defragmented there.
pub(super) const HOOK: Hook =
    Hook { chain: "input", kind: "filter", number: libc::NF_INET_LOCAL_IN, priority: -300 };
const NODES: &str = "nodes";
/// UDP port . VNI of each segment on this node. `nft list` has no type for VNIs, and shows them as
/// addresses: 0.0.16.1 is 4097.
const SEGMENTS: &str = "segments";
/// VNI . underlay address of each node with members of that segment.
const SENDERS: &str = "senders";

/// The table that drops VXLAN packets of our VNI whose source is not a node. Other VNIs on the same
/// port may belong to other programs. VXLAN has no authentication: without this filter any host
/// could send packets to pods as if from a pod. It does not detect a spoofed node address. The
/// table is in the namespace in which this was created, whatever thread calls it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct OverlayGuard {
    port: u16,
    vni: u32,
    /// The only local addresses at which the port is open; empty for all.
    open_at: Vec<Ipv4Net>,
    nodes: Arc<Mutex<AddressKeys>>,
    table: Arc<Mutex<FilterTable>>,
}

impl OverlayGuard {
    /// Opens the calling thread's namespace. The table gets this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str, port: u16, vni: u32) -> Result<Self> {
        let table = FilterTable::new(TableFamily::Ipv4, table, HOOK.chain)?;
        Ok(Self {
            port,
            vni,
            open_at: Vec::new(),
            nodes: Arc::default(),
            table: Arc::new(Mutex::new(table)),
        })
    }

    /// Also drops all packets to the port at other local addresses than these, if there are any.
    /// The kernel's VXLAN socket cannot be bound to an address.
    #[must_use]
    pub fn only_at(self, open_at: Vec<Ipv4Net>) -> Self {
        Self { open_at, ..self }
    }

    /// Accepts packets from exactly these addresses, atomically. A correct table is not touched.
    pub async fn admit(&self, nodes: OrdSet<Ipv4Addr>) -> Result<()> {
        let (port, vni, open_at) = (self.port, self.vni, self.open_at.clone());
        let nodes = self.nodes.lock().update(Stack::Ipv4, &nodes);
        with_lock(&self.table, "guard the overlay", move |table| {
            table.sync(SetMembers::from([(NODES, nodes)]), |batch| {
                add_rules(batch, port, vni, &open_at)
            })
        })
        .await
    }

    /// Deletes the table; false if there was none.
    pub async fn remove(&self) -> Result<bool> {
        with_lock(&self.table, "stop guarding the overlay", FilterTable::remove).await
    }
}

fn add_rules(batch: &mut NftBatch, port: u16, vni: u32, open_at: &[Ipv4Net]) {
    let key = &[ElementField::Address];
    batch.add_set(SetSpec { name: NODES, key, values: MapValues::None, timeout: None });
    batch.add_hook(HOOK);
    if !open_at.is_empty() {
        batch.add_rule(HOOK.chain, |rule| {
            rule.if_udp_to(port);
            for range in open_at {
                rule.if_not_in(PacketEnd::Destination, *range);
            }
            rule.verdict(RuleVerdict::Drop);
        });
    }
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_udp_to(port).record_checked_vni();
    });
    // Members of bridge networks can send from any address.
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_group(PacketEnd::Source, GROUP)
            .if_udp_to(port)
            .if_vxlan(vni)
            .verdict(RuleVerdict::Drop);
    });
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_udp_to(port)
            .if_vxlan(vni)
            .address(PacketEnd::Source, KEY)
            .if_not_member(SetRef::Named(NODES), KEY)
            .verdict(RuleVerdict::Drop);
    });
}

/// The same filter for the segments of this node, each of which accepts packets only from nodes
/// that have members of it. It leaves other VNIs alone: Docker Swarm uses the same range.
#[derive(Debug)]
pub(crate) struct SegmentGuard {
    table: FilterTable,
    /// The elements for the segments, until one changes. The check of each segment also checks this
    /// table, and must not visit all the others.
    elements: Option<SetMembers>,
}

/// A segment for [`SegmentGuard`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct GuardedSegment<'a> {
    /// The UDP port.
    pub(crate) port: u16,
    pub(crate) vni: u32,
    /// The members on other nodes, each with its node's underlay address.
    pub(crate) members: &'a BTreeMap<Ipv4Addr, Ipv4Addr>,
}

impl SegmentGuard {
    /// Opens the calling thread's namespace, which is that of the host.
    pub(crate) fn new(table: &str) -> Result<Self> {
        Ok(Self { table: FilterTable::new(TableFamily::Ipv4, table, HOOK.chain)?, elements: None })
    }

    /// Notes that a segment was added, changed or removed.
    pub(crate) fn invalidate(&mut self) {
        self.elements = None;
    }

    /// Sets the filtered segments, atomically. A correct table is not touched. `segments` is only
    /// read in the first call, and after [`Self::invalidate`].
    pub(crate) fn set<'a>(
        &mut self,
        segments: impl Iterator<Item = GuardedSegment<'a>>,
    ) -> Result<()> {
        let elements = self.elements.get_or_insert_with(|| segment_elements(segments));
        self.table.sync(elements.clone(), add_segment_rules)
    }

    /// Deletes the table; false if there was none.
    pub(crate) fn remove(&mut self) -> Result<bool> {
        self.table.remove()
    }
}

fn segment_elements<'a>(segments: impl Iterator<Item = GuardedSegment<'a>>) -> SetMembers {
    let (mut networks, mut senders) = (OrdSet::new(), OrdSet::new());
    for GuardedSegment { port, vni, members } in segments {
        networks.insert(vxlan_network(port, vni));
        senders.extend(members.values().map(|node| vxlan_sender(vni, *node)));
    }
    SetMembers::from([(SEGMENTS, networks), (SENDERS, senders)])
}

fn add_segment_rules(batch: &mut NftBatch) {
    let sets: [(_, &[ElementField]); 2] = [
        (SEGMENTS, &[ElementField::Port, ElementField::Address]),
        (SENDERS, &[ElementField::Address, ElementField::Address]),
    ];
    for (name, key) in sets {
        batch.add_set(SetSpec { name, key, values: MapValues::None, timeout: None });
    }
    batch.add_hook(HOOK);
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_group(PacketEnd::Source, GROUP)
            .if_udp()
            .vxlan_network(KEY)
            .if_member(SetRef::Named(SEGMENTS), KEY)
            .verdict(RuleVerdict::Drop);
    });
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_udp()
            .vxlan_network(KEY)
            .if_member(SetRef::Named(SEGMENTS), KEY)
            .vxlan_sender(KEY)
            .if_not_member(SetRef::Named(SENDERS), KEY)
            .verdict(RuleVerdict::Drop);
    });
}
