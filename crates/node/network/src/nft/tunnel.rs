//! The filter that keeps the tunnel's packets inside it, also while its device or a route is
//! missing and the default route would take them.

use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::Mutex;

use super::batch::{Hook, NftBatch, TableFamily};
use super::filter::{FilterTable, SetMembers};
use super::kernel::with_lock;
use super::rule::{PacketEnd, RuleVerdict};
use crate::Result;

/// Before routing, so that a relay forwards no forged packet either.
const ARRIVING: Hook =
    Hook { chain: "prerouting", kind: "filter", number: libc::NF_INET_PRE_ROUTING, priority: -300 };
/// After NAT, and after the hooks of other programs.
const LEAVING: Hook = Hook {
    chain: "postrouting",
    kind: "filter",
    number: libc::NF_INET_POST_ROUTING,
    priority: 300,
};
const SOURCES: Hook =
    Hook { chain: "sources", kind: "nat", priority: libc::NF_IP_PRI_NAT_SRC, ..LEAVING };
const FORWARDED: Hook = Hook { chain: "forward", number: libc::NF_INET_FORWARD, ..LEAVING };
const LOOPBACK: &str = "lo";

/// What the filter protects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelRules {
    pub device: String,
    /// Packets from and to these addresses pass no other device.
    pub range: Ipv4Net,
    /// The range of pods, if all their traffic is encrypted, and the only devices that lead there.
    pub pods: Option<(Ipv4Net, Vec<String>)>,
}

/// The table of that filter, in the namespace in which this was created. Cheap to clone.
#[derive(Debug, Clone)]
pub struct TunnelGuard(Arc<Mutex<(FilterTable, Option<TunnelRules>)>>);

impl TunnelGuard {
    /// Opens the calling thread's namespace. The table gets this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str) -> Result<Self> {
        let table = FilterTable::new(TableFamily::Ipv4, table, ARRIVING.chain)?;
        Ok(Self(Arc::new(Mutex::new((table, None)))))
    }

    /// Creates or updates the table. A correct one is not touched.
    pub async fn set(&self, rules: TunnelRules) -> Result<()> {
        with_lock(&self.0, "guard the tunnel", move |(table, written)| {
            if written.replace(rules.clone()).as_ref() != Some(&rules) {
                table.force_replace();
            }
            let stamping = table.sync(SetMembers::new(), |batch| {
                add_rules(batch, &rules);
                stamp_containers(batch, &rules.device);
            });
            stamping.or_else(|error| {
                // Some kernels let no rule change a header in a user namespace.
                tracing::warn!(%error, "other nodes can't recognize containers in the tunnel");
                table.sync(SetMembers::new(), |batch| add_rules(batch, &rules))
            })
        })
        .await
    }

    /// Deletes the table; false if there was none.
    pub async fn remove(&self) -> Result<bool> {
        with_lock(&self.0, "stop guarding the tunnel", |(table, _)| table.remove()).await
    }
}

/// Containers that connect to another node's address in the tunnel are masqueraded. The stamp lets
/// that node [apply its firewall](super::admission) to them, but not to this node.
fn stamp_containers(batch: &mut NftBatch, device: &str) {
    batch.add_hook(FORWARDED);
    batch.add_rule(FORWARDED.chain, |rule| {
        rule.if_device(PacketEnd::Destination, device).if_from_bridge().stamp();
    });
}

fn add_rules(batch: &mut NftBatch, TunnelRules { device, range, pods }: &TunnelRules) {
    let mut confine = |hook: Hook, end: PacketEnd, range: Ipv4Net, devices: &[String]| {
        batch.add_hook(hook);
        batch.add_rule(hook.chain, |rule| {
            rule.if_in(end, range).if_not_device(end, LOOPBACK);
            for device in devices {
                rule.if_not_device(end, device);
            }
            rule.verdict(RuleVerdict::Drop);
        });
    };

    let tunnel = std::slice::from_ref(device);
    confine(ARRIVING, PacketEnd::Source, *range, tunnel);
    confine(LEAVING, PacketEnd::Destination, *range, tunnel);
    if let Some((range, devices)) = pods {
        confine(Hook { chain: "pods", ..LEAVING }, PacketEnd::Destination, *range, devices);
    }

    // Peers accept only addresses of the tunnel, and a socket may be bound to another one.
    batch.add_hook(SOURCES);
    batch.add_rule(SOURCES.chain, |rule| {
        rule.if_device(PacketEnd::Destination, device).if_not_in(PacketEnd::Source, *range);
        rule.if_local_address(PacketEnd::Source).masquerade();
    });
}
