//! Connection marks for return paths. A mark identifies the node that has forwarded the connection
//! here.

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::element::{Data, ElementField, neighbour};
use super::kernel::{NetfilterSocket, check_name};
use super::rule::{KEY, PacketEnd, SetRef, TARGET};
use crate::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The low half of our marks; the high half is the number of a peer. The bit of packets to
/// masquerade is not among them.
pub(crate) const MARK: u32 = 0x2377;
pub(crate) const MARK_MASK: u32 = 0xffff;

/// After connection tracking, and before the routing decision and NAT.
const PREROUTING: Hook = Hook {
    chain: "prerouting",
    kind: "filter",
    number: libc::NF_INET_PRE_ROUTING,
    priority: libc::NF_IP_PRI_MANGLE,
};
const POSTROUTING: Hook =
    Hook { chain: "postrouting", number: libc::NF_INET_POST_ROUTING, ..PREROUTING };
/// interface . MAC of a peer's VXLAN device → its mark.
const PEERS: &str = "peers";
/// The peers' underlay addresses.
const NODES: &str = "nodes";

/// The content of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerMarks {
    /// Interface index of the VXLAN device.
    pub(crate) vxlan: u32,
    /// The peers' marks by the MACs of their VXLAN devices.
    pub(crate) marks: BTreeMap<[u8; 6], u32>,
    /// The peers' underlay addresses.
    pub(crate) nodes: BTreeSet<Ipv4Addr>,
}

/// The table that marks replies of connections that a peer has forwarded here with the client's
/// address. It also masquerades connections of the peers themselves that this node forwards: the
/// peer with the pod would drop a packet from its own address.
#[derive(Debug)]
pub(crate) struct ReturnMarks {
    table: String,
    kernel: NetfilterSocket,
    /// What was last written, and the table's handle.
    applied: Option<(PeerMarks, u64)>,
}

impl ReturnMarks {
    /// Opens the calling thread's namespace.
    pub(crate) fn new(table: &str) -> Result<Self> {
        check_name(table)?;
        Ok(Self { table: table.to_owned(), kernel: NetfilterSocket::open()?, applied: None })
    }

    /// Creates or replaces the table. A correct one is not touched.
    pub(crate) fn set(&mut self, marks: PeerMarks) -> Result<()> {
        let current = self.handle()?;
        if self
            .applied
            .as_ref()
            .is_some_and(|(applied, handle)| *applied == marks && Some(*handle) == current)
        {
            return Ok(());
        }
        self.applied = None;
        self.kernel.commit(build(&self.table, &marks))?;
        self.applied = self.handle()?.map(|handle| (marks, handle));
        Ok(())
    }

    /// Adds peers to the existing table.
    pub(crate) fn add(&mut self, new: PeerMarks) -> Result<()> {
        let mut batch = NftBatch::new(TableFamily::Ipv4, &self.table);
        add_elements(&mut batch, &new);
        self.kernel.commit(batch)?;

        if let Some((applied, _)) = &mut self.applied {
            applied.marks.extend(new.marks);
            applied.nodes.extend(new.nodes);
        }
        Ok(())
    }

    /// Whether the kernel has the table, from this process or an earlier one.
    pub(crate) fn exists(&mut self) -> Result<bool> {
        Ok(self.kernel.handle(TableFamily::Ipv4, &self.table)?.is_some())
    }

    /// Deletes the table; false if there was none.
    pub(crate) fn remove(&mut self) -> Result<bool> {
        self.applied = None;
        self.kernel.remove(TableFamily::Ipv4, &self.table)
    }

    fn handle(&mut self) -> Result<Option<u64>> {
        self.kernel.handle_if_intact(TableFamily::Ipv4, &self.table, PREROUTING.chain)
    }
}

fn add_elements(batch: &mut NftBatch, marks: &PeerMarks) {
    let peers = marks.marks.iter().map(|(mac, mark)| {
        (neighbour(marks.vxlan, *mac), Data::Value(mark.to_ne_bytes().to_vec()))
    });
    batch.add_elements(PEERS, &peers.collect::<Vec<_>>());
    let nodes = marks.nodes.iter().map(|node| (node.octets().to_vec(), Data::Member));
    batch.add_elements(NODES, &nodes.collect::<Vec<_>>());
}

fn build(table: &str, marks: &PeerMarks) -> NftBatch {
    let mut batch = NftBatch::new(TableFamily::Ipv4, table);
    batch.replace_table();
    let key = &[ElementField::Interface, ElementField::Mac];
    batch.add_set(SetSpec { name: PEERS, key, values: MapValues::Marks, timeout: None });
    let key = &[ElementField::Address];
    batch.add_set(SetSpec { name: NODES, key, values: MapValues::None, timeout: None });
    add_elements(&mut batch, marks);
    batch.add_hook(PREROUTING);
    batch.add_rule(PREROUTING.chain, |rule| {
        rule.if_from_device(marks.vxlan)
            .if_new()
            .if_replies_leave_elsewhere()
            .source_mac(KEY)
            .lookup(SetRef::Named(PEERS), KEY, TARGET)
            .set_connection_mark(TARGET);
    });
    batch.add_rule(PREROUTING.chain, |rule| {
        rule.if_connection_mark(MARK, MARK_MASK).if_reply().copy_connection_mark();
    });
    batch.add_hook(POSTROUTING);
    batch.add_rule(POSTROUTING.chain, |rule| {
        rule.if_to_device(marks.vxlan)
            .if_new()
            .if_dnat()
            .address(PacketEnd::Source, KEY)
            .if_member(SetRef::Named(NODES), KEY)
            .mark_for_masquerade();
    });
    // The tunnel would copy the mark to the outer packet, which would then take the same route.
    batch.add_rule(POSTROUTING.chain, |rule| {
        rule.if_marked(MARK, MARK_MASK).clear_mark();
    });
    batch
}
