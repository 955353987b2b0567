//! Expressions for the ends of a packet's connection, which are the same in both directions: the
//! client before masquerading, and the server after DNAT.

use super::{KEY, Register, RuleWriter};
use crate::netlink::nfta;

/// `IP_CT_DIR_ORIGINAL` and `IP_CT_DIR_REPLY`
const ORIGINAL: u8 = 0;
const REPLY: u8 = 1;

/// A part of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nft) enum ConnectionField {
    Client,
    Server,
    Protocol,
    /// The server's port.
    Port,
}

impl RuleWriter<'_> {
    /// Loads these fields, concatenated, into [`KEY`]. No packet without a connection matches.
    pub(in crate::nft) fn connection(&mut self, fields: &[ConnectionField]) -> &mut Self {
        let mut to: Register = KEY;
        let source = self.by_family(libc::NFT_CT_SRC_IP, libc::NFT_CT_SRC_IP6);
        for field in fields {
            let (key, direction) = match field {
                ConnectionField::Client => (source, ORIGINAL),
                ConnectionField::Server => (source, REPLY),
                ConnectionField::Protocol => (libc::NFT_CT_PROTOCOL, ORIGINAL),
                ConnectionField::Port => (libc::NFT_CT_PROTO_SRC, REPLY),
            };
            self.expression("ct", |m| {
                m.put_be32(nfta::CT_DREG, to.0).put_be32(nfta::CT_KEY, key as u32);
                m.put_u8(nfta::CT_DIRECTION, direction);
            });
            to = if key == source { self.after_address(to) } else { to.next() };
        }
        self
    }

    /// Matches if a field is from `first` to `last`, which are in network byte order.
    pub(in crate::nft) fn if_connection_has(
        &mut self,
        field: ConnectionField,
        first: &[u8],
        last: &[u8],
    ) -> &mut Self {
        self.connection(&[field]);
        if first == last {
            return self.if_equal(KEY, first);
        }
        self.compare(KEY, libc::NFT_CMP_GTE, first).compare(KEY, libc::NFT_CMP_LTE, last)
    }
}
