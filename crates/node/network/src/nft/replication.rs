//! The filter for the ports at which the kernel replicates volumes: each is open to one other node.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::Arc;

use parking_lot::Mutex;

use super::batch::{MapValues, NftBatch, SetSpec, TableFamily};
use super::element::{ElementField, destination};
use super::filter::{FilterTable, SetMembers};
use super::kernel::with_lock;
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef};
use super::table::TransportProtocol::Tcp;
use super::{forward, guard};
use crate::Result;

/// Each is a set of address . protocol . port: this node's ends of the links, the peers' addresses
/// with this node's ports, and the peers' ends.
const OWN: &str = "own";
const ADMITTED: &str = "admitted";
const PEERS: &str = "peers";

/// The table of that filter, in the namespace in which this was created. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ReplicationGuard(Arc<Mutex<FilterTable>>);

impl ReplicationGuard {
    /// Opens the calling thread's namespace. The table gets this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str) -> Result<Self> {
        let table = FilterTable::new(TableFamily::Ipv4, table, guard::HOOK.chain)?;
        Ok(Self(Arc::new(Mutex::new(table))))
    }

    /// Replaces the guarded links, which map this node's end to the peer's. An empty map deletes
    /// the table.
    pub async fn set(&self, links: BTreeMap<SocketAddrV4, SocketAddrV4>) -> Result<()> {
        let key = |address: &SocketAddrV4, port: &SocketAddrV4| {
            destination(*address.ip(), Tcp, port.port())
        };
        let members = SetMembers::from([
            (OWN, links.keys().map(|own| key(own, own)).collect()),
            (ADMITTED, links.iter().map(|(own, peer)| key(peer, own)).collect()),
            (PEERS, links.values().map(|peer| key(peer, peer)).collect()),
        ]);

        with_lock(&self.0, "guard replication", move |table| match links.is_empty() {
            true => table.remove().map(drop),
            false => table.sync(members, add_rules),
        })
        .await
    }
}

fn add_rules(batch: &mut NftBatch) {
    let key = &[ElementField::Address, ElementField::Protocol, ElementField::Port];
    for name in [OWN, ADMITTED, PEERS] {
        batch.add_set(SetSpec { name, key, values: MapValues::None, timeout: None });
    }

    batch.add_hook(guard::HOOK);
    batch.add_rule(guard::HOOK.chain, |rule| {
        rule.destination(KEY)
            .if_member(SetRef::Named(OWN), KEY)
            .address(PacketEnd::Source, KEY)
            .if_not_member(SetRef::Named(ADMITTED), KEY)
            .verdict(RuleVerdict::Drop);
    });

    // Pods' connections would reach the peer with this node's address.
    batch.add_hook(forward::HOOK);
    batch.add_rule(forward::HOOK.chain, |rule| {
        rule.destination(KEY).if_member(SetRef::Named(PEERS), KEY).verdict(RuleVerdict::Drop);
    });
}
