//! The table in a container's namespace that leads its queries to the daemon's sockets there.

use super::batch::{Hook, NftBatch, TableFamily};
use super::kernel::NetfilterSocket;
use super::rule::PacketEnd;
use super::table::TransportProtocol;
use crate::{EMBEDDED_DNS, Result};
use ipnet::Ipv4Net;

const TABLE: &str = "pontoon-dns";
const HOOK: Hook = Hook {
    chain: "output",
    kind: "nat",
    number: libc::NF_INET_LOCAL_OUT,
    priority: libc::NF_IP_PRI_NAT_DST,
};
const DNS_PORT: u16 = 53;

/// Redirects port 53 of [`EMBEDDED_DNS`] to these ports, in the calling thread's namespace.
pub(crate) fn redirect_dns(udp: u16, tcp: u16) -> Result<()> {
    let mut kernel = NetfilterSocket::open()?;
    let mut batch = NftBatch::new(TableFamily::Ipv4, TABLE);
    // After a deletion, closing the socket waits for an RCU grace period.
    match kernel.handle(TableFamily::Ipv4, TABLE)? {
        Some(_) => batch.replace_table(),
        None => batch.add_table(),
    }
    batch.add_hook(HOOK);
    for (protocol, port) in [(TransportProtocol::Udp, udp), (TransportProtocol::Tcp, tcp)] {
        batch.add_rule(HOOK.chain, |rule| {
            rule.if_in(PacketEnd::Destination, Ipv4Net::from(EMBEDDED_DNS))
                .if_to_port(protocol, DNS_PORT)
                .dnat_to_backend((EMBEDDED_DNS, port).into());
        });
    }
    kernel.commit(batch)
}
