//! The port guard, a filter on the pods' bridge ports: a pod can send only from its own MAC and
//! addresses.

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::element::{ElementField, sender};
use super::filter::{FilterTable, SetMembers};
use super::kernel::with_lock;
use super::rule::{KEY, RuleVerdict, SetRef};
use crate::Result;
use imbl::OrdSet;
use pontoon_ip_family::{Ipv6Prefix, Stack};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;

/// `NF_BR_PRE_ROUTING`, before the FDB learns from a frame, and before all other filters.
pub(super) const HOOK: Hook =
    Hook { chain: "prerouting", kind: "filter", number: 0, priority: -300 };
/// Set of the pods' ports: interface
const PORTS: &str = "ports";
/// Set of permitted sources: interface . MAC . IPv4 address
const SENDERS: &str = "senders";
/// The same for IPv6.
const IPV6_SENDERS: &str = "ipv6-senders";

/// The table that keeps pods from spoofing each other's addresses. On a pod's port it accepts IP
/// and ARP from the pod's own MAC and addresses, and drops the rest. Other ports are not
/// affected, on any bridge. The table is in the namespace in which this was created, whatever
/// thread calls it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PortGuard(Arc<Mutex<FilterTable>>);

impl PortGuard {
    /// Opens the calling thread's namespace. The table gets this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str) -> Result<Self> {
        let table = FilterTable::new(TableFamily::Bridge, table, HOOK.chain)?;
        Ok(Self(Arc::new(Mutex::new(table))))
    }

    /// Sets the filtered ports, atomically: for each port's interface index the pod's address.
    /// Indexes are never reused, so stale entries do no harm. Without a prefix, IPv6 is dropped.
    pub async fn set(
        &self,
        ports: BTreeMap<u32, Ipv4Addr>,
        ipv6: Option<Ipv6Prefix>,
    ) -> Result<()> {
        let on_ipv6 = ipv6.map(|prefix| senders(&ports, Stack::Ipv6(prefix)));
        let members = SetMembers::from([
            (PORTS, ports.keys().map(|port| port.to_ne_bytes().to_vec()).collect()),
            (SENDERS, senders(&ports, Stack::Ipv4)),
            (IPV6_SENDERS, on_ipv6.unwrap_or_default()),
        ]);
        with_lock(&self.0, "guard the pods' ports", move |table| table.sync(members, add_rules))
            .await
    }

    /// Deletes the table; false if there was none.
    pub async fn remove(&self) -> Result<bool> {
        with_lock(&self.0, "stop guarding the pods' ports", FilterTable::remove).await
    }
}

/// The same filter for a segment, where it applies to all ports: pods join while they run, and a
/// new port is blocked until its address is known.
#[derive(Debug)]
pub(crate) struct MemberGuard(FilterTable);

impl MemberGuard {
    /// Opens the calling thread's namespace, which is that of the segment.
    pub(crate) fn new(table: &str) -> Result<Self> {
        Ok(Self(FilterTable::new(TableFamily::Bridge, table, HOOK.chain)?))
    }

    /// Sets the members' ports as [`PortGuard::set`] does. Without nftables' family `bridge` in the
    /// kernel nothing is filtered.
    pub(crate) fn set(&mut self, ports: BTreeMap<u32, Ipv4Addr>) -> Result<()> {
        let senders = senders(&ports, Stack::Ipv4);
        let synced = self.0.sync(SetMembers::from([(SENDERS, senders)]), |batch| {
            add_senders(batch);
            batch.add_hook(HOOK);
            accept_senders(batch);
        });
        match synced {
            Err(error) if error.is_unsupported() => {
                tracing::debug!(%error, "no anti-spoofing filter for a segment");
                Ok(())
            }
            result => result,
        }
    }
}

fn senders(ports: &BTreeMap<u32, Ipv4Addr>, stack: Stack) -> OrdSet<Vec<u8>> {
    ports.iter().map(|(port, address)| sender(*port, stack.address(*address))).collect()
}

fn add_rules(batch: &mut NftBatch) {
    let key = &[ElementField::Interface];
    batch.add_set(SetSpec { name: PORTS, key, values: MapValues::None, timeout: None });
    add_senders(batch);
    batch.add_hook(HOOK);
    batch.add_rule(HOOK.chain, |rule| {
        rule.input_device(KEY)
            .if_not_member(SetRef::Named(PORTS), KEY)
            .verdict(RuleVerdict::Accept);
    });

    let key = &[ElementField::Interface, ElementField::Mac, ElementField::Ipv6Address];
    batch.add_set(SetSpec { name: IPV6_SENDERS, key, values: MapValues::None, timeout: None });
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_ipv6()
            .frame_sender(KEY)
            .if_member(SetRef::Named(IPV6_SENDERS), KEY)
            .verdict(RuleVerdict::Accept);
    });
    accept_senders(batch);
}

fn add_senders(batch: &mut NftBatch) {
    let key = &[ElementField::Interface, ElementField::Mac, ElementField::Address];
    batch.add_set(SetSpec { name: SENDERS, key, values: MapValues::None, timeout: None });
}

/// Accepts IPv4 and ARP from the permitted sources, and drops the rest.
fn accept_senders(batch: &mut NftBatch) {
    let senders = SetRef::Named(SENDERS);
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_ip().frame_sender(KEY).if_member(senders, KEY).verdict(RuleVerdict::Accept);
    });
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_arp()
            .arp_sender(KEY)
            .if_member(senders, KEY)
            .source_mac(KEY)
            .if_member(senders, KEY)
            .verdict(RuleVerdict::Accept);
    });
    batch.add_rule(HOOK.chain, |rule| {
        rule.verdict(RuleVerdict::Drop);
    });
}
