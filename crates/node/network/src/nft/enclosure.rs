//! The filter that keeps pods, the members of bridges and the proxy inside the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_ip_family::{IpFamily, octets};

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::element::ElementField;
use super::filter::{FilterTable, SetMembers};
use super::forward::HOOK as FORWARD;
use super::kernel::with_lock;
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef};
use crate::Result;
use crate::bridges::GROUP;
use crate::listeners::PROXY_UID;

/// The proxy's packets have their final device only here: a Service's DNAT changes their route.
const POSTROUTING: Hook =
    Hook { chain: "postrouting", number: libc::NF_INET_POST_ROUTING, ..FORWARD };
/// The chain that accepts what stays inside.
const INSIDE: &str = "inside";
const NODES: &str = "nodes";

/// The tables of that filter, in the namespace in which this was created. Connections from outside
/// still get their replies.
///
/// The rules go by devices: the default route may lead to another cluster with the same ranges.
#[derive(Debug)]
pub struct Enclosure {
    devices: Arc<[String]>,
    tables: [(IpFamily, Arc<Mutex<FilterTable>>); 2],
}

impl Enclosure {
    /// Opens the calling thread's namespace. The tables get this name (1 to 60 letters, digits,
    /// `-`, `_`). `devices` lead to the cluster's pods.
    pub fn new(table: &str, devices: Vec<String>) -> Result<Self> {
        let open = |family| {
            let table = FilterTable::new(TableFamily::packets(family), table, FORWARD.chain);
            table.map(|table| (family, Arc::new(Mutex::new(table))))
        };
        Ok(Self { devices: devices.into(), tables: [open(IpFamily::V4)?, open(IpFamily::V6)?] })
    }

    /// Stops all new connections to other servers than these. A correct table is not touched.
    pub async fn close(&self, nodes: &BTreeSet<IpAddr>) -> Result<()> {
        for (family, table) in &self.tables {
            let nodes = nodes.iter().copied().filter(|node| IpFamily::of(*node) == *family);
            let members = SetMembers::from([(NODES, nodes.map(octets).collect())]);
            let devices = Arc::clone(&self.devices);
            with_lock(table, "keep pods inside the cluster", move |table| {
                table.sync(members, |batch| add_rules(batch, &devices))
            })
            .await?;
        }
        Ok(())
    }

    /// Deletes the tables.
    pub async fn open(&self) -> Result<()> {
        for (_, table) in &self.tables {
            with_lock(table, "let pods out of the cluster", FilterTable::remove).await?;
        }
        Ok(())
    }
}

fn add_rules(batch: &mut NftBatch, devices: &[String]) {
    add_inside(batch, devices);

    batch.add_hook(FORWARD);
    batch.add_rule(FORWARD.chain, |rule| {
        for device in devices {
            rule.if_not_device(PacketEnd::Source, device);
        }
        rule.if_not_group(PacketEnd::Source, GROUP).verdict(RuleVerdict::Accept);
    });
    batch.add_rule(FORWARD.chain, |rule| {
        rule.if_new_or_invalid().verdict(RuleVerdict::Jump(INSIDE));
    });
    // The kernel limits the rate of ICMP errors, and a client without one waits.
    batch.add_rule(FORWARD.chain, |rule| {
        rule.if_new().reset_tcp();
    });
    batch.add_rule(FORWARD.chain, |rule| {
        rule.if_new_or_invalid().reject();
    });

    // The kernel cannot reject at this hook.
    batch.add_hook(POSTROUTING);
    for verdict in [RuleVerdict::Jump(INSIDE), RuleVerdict::Drop] {
        batch.add_rule(POSTROUTING.chain, |rule| {
            rule.if_sent_by(PROXY_UID).if_new().if_tcp().verdict(verdict);
        });
    }
}

fn add_inside(batch: &mut NftBatch, devices: &[String]) {
    let key = &[ElementField::Address];
    batch.add_set(SetSpec { name: NODES, key, values: MapValues::None, timeout: None });

    batch.add_chain(INSIDE);
    for device in devices.iter().map(String::as_str).chain(["lo"]) {
        batch.add_rule(INSIDE, |rule| {
            rule.if_device(PacketEnd::Destination, device).verdict(RuleVerdict::Accept);
        });
    }
    batch.add_rule(INSIDE, |rule| {
        rule.if_group(PacketEnd::Destination, GROUP).verdict(RuleVerdict::Accept);
    });
    batch.add_rule(INSIDE, |rule| {
        rule.address(PacketEnd::Destination, KEY)
            .if_member(SetRef::Named(NODES), KEY)
            .verdict(RuleVerdict::Accept);
    });
}
