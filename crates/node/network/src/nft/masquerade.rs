//! Masquerades a subnet behind this namespace, so that local machines can reach the internet.

use super::batch::{Hook, NftBatch, TableFamily};
use super::kernel::{NetfilterSocket, check_name, with_lock};
use super::rule::PacketEnd;
use crate::Result;
use ipnet::Ipv4Net;
use std::sync::Arc;

use parking_lot::Mutex;

const HOOK: Hook = Hook {
    chain: "postrouting",
    kind: "nat",
    number: libc::NF_INET_POST_ROUTING,
    priority: libc::NF_IP_PRI_NAT_SRC,
};

/// The table that masquerades packets from a subnet to the outside. It is in the namespace in which
/// this was created, whatever thread calls it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Masquerade {
    table: Arc<str>,
    subnet: Ipv4Net,
    kernel: Arc<Mutex<NetfilterSocket>>,
}

impl Masquerade {
    /// Opens the calling thread's namespace. The table gets the name of the subnet's bridge.
    pub fn new(bridge: &str, subnet: Ipv4Net) -> Result<Self> {
        check_name(bridge)?;
        let kernel = Arc::new(Mutex::new(NetfilterSocket::open()?));
        Ok(Self { table: Arc::from(bridge), subnet, kernel })
    }

    /// Creates or replaces the table.
    pub async fn ensure(&self) -> Result<()> {
        let mut batch = NftBatch::new(TableFamily::Ipv4, &self.table);
        batch.replace_table();
        batch.add_hook(HOOK);
        batch.add_rule(HOOK.chain, |rule| {
            // With `br_netfilter`, frames between the bridge's ports traverse this chain, too. One
            // machine may route other addresses through another.
            rule.if_in(PacketEnd::Source, self.subnet)
                .if_not_in(PacketEnd::Destination, self.subnet)
                .if_not_device(PacketEnd::Destination, &self.table)
                .masquerade();
        });
        with_lock(&self.kernel, "masquerade a subnet", |kernel| kernel.commit(batch)).await
    }

    /// Deletes the table; false if there was none.
    pub async fn remove(&self) -> Result<bool> {
        let table = Arc::clone(&self.table);
        with_lock(&self.kernel, "stop masquerading a subnet", move |kernel| {
            kernel.remove(TableFamily::Ipv4, &table)
        })
        .await
    }
}
