//! Clamps the MSS of new TCP connections across narrow paths. That helps where a route's MTU cannot:
//! on the host's own routes, below the smallest MTU of IPv6, and with clients that get no ICMP.
//! Both directions are clamped, so one end of the path is enough.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;
use parking_lot::Mutex;
use pontoon_ip_family::{IpFamily, octets};

use super::batch::{Hook, MapValues, NftBatch, TableFamily};
use super::element::{Data, ElementField};
use super::filter::{FilterTable, SetMembers};
use super::kernel::with_lock;
use super::rule::{PacketEnd, RuleVerdict, SetRef};
use crate::Result;

/// These hooks see the far end's real address, also if a Service leads there.
const ARRIVING: Hook = Hook {
    chain: "prerouting",
    kind: "filter",
    number: libc::NF_INET_PRE_ROUTING,
    priority: libc::NF_IP_PRI_MANGLE,
};
const LEAVING: Hook = Hook { chain: "postrouting", number: libc::NF_INET_POST_ROUTING, ..ARRIVING };
const RANGES: &str = "ranges";
const HOSTS: &str = "hosts";
const ENDS: [PacketEnd; 2] = [PacketEnd::Source, PacketEnd::Destination];

/// The addresses behind narrow paths, each with the largest packet that gets there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NarrowPaths {
    /// All connections with these are clamped.
    pub ranges: BTreeMap<IpNet, u32>,
    /// With these, only connections from or to one of the `ports` are.
    pub hosts: BTreeMap<IpNet, u32>,
    pub ports: Vec<RangeInclusive<u16>>,
}

impl NarrowPaths {
    fn of_family(&self, family: IpFamily) -> Self {
        let mut paths = self.clone();
        for mtus in [&mut paths.ranges, &mut paths.hosts] {
            mtus.retain(|range, _| IpFamily::of(range.addr()) == family);
        }
        paths
    }
}

/// The tables that do so, in the namespace in which this was created. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MssClamp(Arc<Mutex<[ClampTable; 2]>>);

impl MssClamp {
    /// Opens the calling thread's namespace. The tables get this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(name: &str) -> Result<Self> {
        let [ipv4, ipv6] = IpFamily::BOTH.map(|family| {
            let table = FilterTable::new(TableFamily::packets(family), name, ARRIVING.chain);
            table.map(|table| ClampTable { family, table, written: NarrowPaths::default() })
        });
        Ok(Self(Arc::new(Mutex::new([ipv4?, ipv6?]))))
    }

    /// Sets the paths. A correct table is not touched, and a family without any has no table.
    pub async fn set(&self, paths: NarrowPaths) -> Result<()> {
        with_lock(&self.0, "clamp the MSS on narrow paths", move |tables| {
            tables.iter_mut().try_for_each(|table| table.set(&paths))
        })
        .await
    }
}

#[derive(Debug)]
struct ClampTable {
    family: IpFamily,
    table: FilterTable,
    written: NarrowPaths,
}

impl ClampTable {
    fn set(&mut self, paths: &NarrowPaths) -> Result<()> {
        let paths = paths.of_family(self.family);
        if paths.ranges.is_empty() && paths.hosts.is_empty() {
            return self.table.remove().map(drop);
        }

        if self.written != paths {
            self.table.force_replace();
            self.written = paths;
        }
        self.table.sync(SetMembers::new(), |batch| add_rules(batch, &self.written))
    }
}

fn add_rules(batch: &mut NftBatch, paths: &NarrowPaths) {
    add_clamps(batch, RANGES, &paths.ranges);
    add_clamps(batch, HOSTS, &paths.hosts);
    for ports in &paths.ports {
        for end in ENDS {
            batch.add_rule(RANGES, |rule| {
                rule.if_tcp_port_in(end, ports).verdict(RuleVerdict::Goto(HOSTS));
            });
        }
    }

    for hook in [ARRIVING, LEAVING] {
        batch.add_hook(hook);
        batch.add_rule(hook.chain, |rule| {
            rule.if_syn().verdict(RuleVerdict::Goto(RANGES));
        });
    }
}

/// Adds a chain with rules for each MTU. A node on a narrow line has many paths, but few MTUs.
fn add_clamps(batch: &mut NftBatch, chain: &str, mtus: &BTreeMap<IpNet, u32>) {
    let mut groups = BTreeMap::new();
    for (range, mtu) in mtus {
        let (_, elements) =
            groups.entry((*mtu, range.prefix_len())).or_insert((*range, Vec::new()));
        elements.push((octets(range.network()), Data::Member));
    }

    batch.add_chain(chain);
    for ((mtu, _), (example, elements)) in groups {
        let headers = if example.addr().is_ipv4() { 40 } else { 60 };
        let mss = u16::try_from(mtu.saturating_sub(headers)).unwrap_or(u16::MAX);
        for end in ENDS {
            let set = batch.add_anonymous(&[ElementField::Address], MapValues::None, &elements);
            batch.add_rule(chain, |rule| {
                rule.if_in_any(end, example, SetRef::Anonymous(set)).clamp_mss(mss);
            });
        }
    }
}
