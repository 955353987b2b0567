//! Makes sure that a VXLAN packet has the VNI that the filters have checked.
//!
//! With `UDP_SEGMENT`, one packet holds several datagrams. The filters see only the first VNI, and
//! the kernel splits the packet later. nftables cannot recognize such a batch. So the input filter
//! records the VNI that it has seen, and each of our VXLAN devices drops the frames whose record
//! names another VNI. The record is in the packet's priority, which unlike the mark survives the
//! move into a segment's namespace.

use super::batch::{Hook, NftBatch, TableFamily};
use super::filter::{FilterTable, SetMembers};
use super::rule::{PacketEnd, RuleVerdict};
use crate::Result;

/// Before defragmentation and connection tracking.
const HOOK: Hook = Hook {
    chain: "decapsulated",
    kind: "filter",
    number: libc::NF_INET_PRE_ROUTING,
    priority: -450,
};

/// Drops the frames from a VXLAN device that were checked with another VNI than the device's.
pub(super) fn add_check(batch: &mut NftBatch, device: &str, vni: u32) {
    batch.add_hook(HOOK);
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_checked_with_other_vni(vni)
            .if_device(PacketEnd::Source, device)
            .verdict(RuleVerdict::Drop);
    });
}

/// The table with that check in the namespace of a segment.
#[derive(Debug)]
pub(crate) struct CheckedVniGuard {
    table: FilterTable,
    vni: Option<u32>,
}

impl CheckedVniGuard {
    /// Opens the calling thread's namespace.
    pub(crate) fn new(table: &str) -> Result<Self> {
        Ok(Self { table: FilterTable::new(TableFamily::Ipv4, table, HOOK.chain)?, vni: None })
    }

    /// Creates or updates the table. A correct one is not touched.
    pub(crate) fn set(&mut self, device: &str, vni: u32) -> Result<()> {
        if self.vni.replace(vni) != Some(vni) {
            self.table.force_replace();
        }
        self.table.sync(SetMembers::new(), |batch| add_check(batch, device, vni))
    }
}
