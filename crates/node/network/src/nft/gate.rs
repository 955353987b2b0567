//! The table in a database's pod that keeps clients away while its server must not have any. It
//! needs no manager, outlives the daemon, and ends with the pod's namespace.

use std::net::{IpAddr, Ipv4Addr};

use pontoon_ip_family::IpFamily;

use super::batch::{Hook, NftBatch, TableFamily};
use super::kernel::NetfilterSocket;
use super::rule::{PacketEnd, RuleVerdict};
use super::table::TransportProtocol;
use crate::challenge::{self, Challenge};
use crate::connections::established_at;
use crate::{Netns, Result};

const TABLE: &str = "pontoon-gate";
const INPUT: Hook = Hook {
    chain: "input",
    kind: "filter",
    number: libc::NF_INET_LOCAL_IN,
    priority: libc::NF_IP_PRI_FILTER,
};
const OUTPUT: Hook = Hook { chain: "output", number: libc::NF_INET_LOCAL_OUT, ..INPUT };

/// Who may connect to a server's TCP port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientGate {
    pub port: u16,
    /// The other server of the pair. It always may, and so may the pod itself.
    pub peer: Option<Ipv4Addr>,
    /// Whether all others may, too.
    pub is_open: bool,
}

impl ClientGate {
    /// Applies this to a pod's namespace. Closing the gate also resets both ends of the clients'
    /// connections, so that no session keeps its locks. Blocking.
    ///
    /// # Errors
    /// If the kernel refuses the rules.
    pub fn apply(self, netns: &Netns) -> Result<()> {
        netns.run(|| {
            let mut kernel = NetfilterSocket::open()?;
            for family in IpFamily::BOTH {
                let applied = if self.is_open {
                    kernel.remove(TableFamily::packets(family), TABLE).map(drop)
                } else {
                    kernel.commit(self.closing_rules(family))
                };
                match applied {
                    Err(error) if family == IpFamily::V6 && error.is_unsupported() => {}
                    applied => applied?,
                }
            }
            if !self.is_open {
                self.challenge_connections();
            }
            Ok(())
        })?
    }

    fn closing_rules(self, family: IpFamily) -> NftBatch {
        let mut batch = NftBatch::new(TableFamily::packets(family), TABLE);
        batch.replace_table();
        for (hook, remote_end) in [(INPUT, PacketEnd::Source), (OUTPUT, PacketEnd::Destination)] {
            batch.add_hook(hook);
            if let Some(peer) = self.peer.filter(|_| family == IpFamily::V4) {
                batch.add_rule(hook.chain, |rule| {
                    rule.if_in(remote_end, IpAddr::V4(peer)).verdict(RuleVerdict::Accept);
                });
            }
        }

        batch.add_rule(INPUT.chain, |rule| {
            rule.if_from_outside().if_to_port(TransportProtocol::Tcp, self.port).reset_tcp();
        });
        batch.add_rule(OUTPUT.chain, |rule| {
            rule.if_to_loopback().verdict(RuleVerdict::Accept);
        });
        // Challenges and resets must leave.
        batch.add_rule(OUTPUT.chain, |rule| {
            rule.if_tcp_from(self.port).if_neither_syn_nor_reset().reset_tcp();
        });
        batch
    }

    fn challenge_connections(self) {
        let connections = established_at(self.port).unwrap_or_else(|error| {
            tracing::warn!(%error, "idle clients are only reset at their next packet");
            Vec::new()
        });
        let both_ends = |(server, client)| {
            [Challenge { from: server, to: client }, Challenge { from: client, to: server }]
        };
        let challenges = Vec::from_iter(connections.into_iter().flat_map(both_ends));
        for family in IpFamily::BOTH {
            challenge::send(family, &challenges);
        }
    }
}
