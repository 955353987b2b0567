//! Simulates network partitions between machines on a bridge: drops packets between pairs of
//! addresses.

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::element::{Data, ElementField, address_pair};
use super::kernel::{NetfilterSocket, check_name, with_lock};
use super::rule::{KEY, RuleVerdict, SetRef};
use crate::{Result, mac};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;

/// `NF_BR_FORWARD`, before all other filters.
const HOOK: Hook = Hook { chain: "forward", kind: "filter", number: 2, priority: -300 };
const PAIRS: &str = "pairs";
/// The MACs of the same machines: on direct routes, packets have the addresses of pods.
const MAC_PAIRS: &str = "mac-pairs";

/// The bridge table that drops IPv4 packets between pairs of addresses, for tests or to isolate a
/// machine. It is in the namespace in which this was created, the one with the bridge. Cheap to
/// clone.
#[derive(Debug, Clone)]
pub struct Partitions {
    table: Arc<str>,
    kernel: Arc<Mutex<NetfilterSocket>>,
}

impl Partitions {
    /// Opens the calling thread's namespace. The table gets this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str) -> Result<Self> {
        check_name(table)?;
        Ok(Self { table: Arc::from(table), kernel: Arc::new(Mutex::new(NetfilterSocket::open()?)) })
    }

    /// Drops packets from the first address of each pair to the second, and no others. Only this
    /// direction is affected, so a full partition needs both pairs. An empty set removes the table.
    pub async fn set(&self, pairs: BTreeSet<(Ipv4Addr, Ipv4Addr)>) -> Result<()> {
        let table = Arc::clone(&self.table);
        with_lock(&self.kernel, "isolate machines", move |kernel| {
            if pairs.is_empty() {
                return kernel.remove(TableFamily::Bridge, &table).map(|_| ());
            }
            kernel.commit(drop_between(&table, &pairs))
        })
        .await
    }
}

/// The table that drops packets between these pairs.
fn drop_between(table: &str, pairs: &BTreeSet<(Ipv4Addr, Ipv4Addr)>) -> NftBatch {
    let mut batch = NftBatch::new(TableFamily::Bridge, table);
    batch.replace_table();
    let key = &[ElementField::Address, ElementField::Address];
    batch.add_set(SetSpec { name: PAIRS, key, values: MapValues::None, timeout: None });
    let elements: Vec<_> = pairs
        .iter()
        .map(|(from, to)| (address_pair((*from).into(), (*to).into()), Data::Member))
        .collect();
    batch.add_elements(PAIRS, &elements);
    batch.add_hook(HOOK);
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_ip()
            .address_pair(KEY)
            .if_member(SetRef::Named(PAIRS), KEY)
            .verdict(RuleVerdict::Drop);
    });

    let key = &[ElementField::Mac, ElementField::Mac];
    batch.add_set(SetSpec { name: MAC_PAIRS, key, values: MapValues::None, timeout: None });
    let field = |machine: &Ipv4Addr| [&mac::of(*machine)[..], &[0, 0]].concat();
    let macs = pairs.iter().map(|(from, to)| ([field(from), field(to)].concat(), Data::Member));
    batch.add_elements(MAC_PAIRS, &macs.collect::<Vec<_>>());
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_ip()
            .mac_pair(KEY)
            .if_member(SetRef::Named(MAC_PAIRS), KEY)
            .verdict(RuleVerdict::Drop);
    });
    batch
}
