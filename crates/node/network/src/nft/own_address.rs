//! Leads connections from one address of a pod to another, on which its program listens.

use std::net::{Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;

use super::batch::{Hook, NftBatch, TableFamily};
use super::kernel::NetfilterSocket;
use super::rule::PacketEnd;
use super::table::TransportProtocol;
use crate::{Netns, Result};

const TABLE: &str = "pontoon-listeners";
const HOOK: Hook = Hook {
    chain: "prerouting",
    kind: "nat",
    number: libc::NF_INET_PRE_ROUTING,
    priority: libc::NF_IP_PRI_NAT_DST,
};

/// Sends the TCP connections for `address` to the listeners with the same ports. Blocking.
///
/// # Errors
/// If the kernel refuses the rules.
pub fn redirect_to_listeners(
    netns: &Netns,
    address: Ipv4Addr,
    listeners: &[SocketAddrV4],
) -> Result<()> {
    netns.run(|| {
        let mut batch = NftBatch::new(TableFamily::Ipv4, TABLE);
        batch.replace_table();
        batch.add_hook(HOOK);
        for listener in listeners {
            batch.add_rule(HOOK.chain, |rule| {
                rule.if_in(PacketEnd::Destination, Ipv4Net::from(address))
                    .if_to_port(TransportProtocol::Tcp, listener.port())
                    .dnat_to_backend((*listener).into());
            });
        }
        NetfilterSocket::open()?.commit(batch)
    })?
}
