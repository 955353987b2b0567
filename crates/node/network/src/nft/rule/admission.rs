//! Expressions that tell which packets the host's firewall has to judge.

use super::{KEY, NETWORK, RuleWriter, STATE_ESTABLISHED};
use crate::netlink::nfta;

/// `NF_CT_STATE_BIT(IP_CT_RELATED)`
const STATE_RELATED: u32 = 4;
/// The bits of the DSCP in the second byte of an IPv4 header.
const DSCP_BITS: u8 = 0xfc;
/// DSCP 7, which is reserved for local use (RFC 2474).
const STAMP: u8 = 7 << 2;
/// `NFT_PAYLOAD_CSUM_INET`, and the offset of the checksum in an IPv4 header.
const INTERNET_CHECKSUM: u32 = 1;
const CHECKSUM_OFFSET: u32 = 10;

impl RuleWriter<'_> {
    pub(in crate::nft) fn if_established_or_related(&mut self) -> &mut Self {
        self.if_state(STATE_ESTABLISHED | STATE_RELATED)
    }

    /// Matches the ICMP of the table's IP version.
    pub(in crate::nft) fn if_icmp(&mut self) -> &mut Self {
        let protocol = self.by_family(libc::IPPROTO_ICMP, libc::IPPROTO_ICMPV6) as u8;
        self.meta(libc::NFT_META_L4PROTO as u32, KEY).if_equal(KEY, &[protocol])
    }

    /// Marks an IPv4 packet as that of a container. Unlike its source, this survives masquerading.
    pub(in crate::nft) fn stamp(&mut self) -> &mut Self {
        self.payload(NETWORK, 0, 2, KEY).bitwise(KEY, [0xff, !DSCP_BITS], [0, STAMP]);
        self.expression("payload", |m| {
            m.put_be32(nfta::PAYLOAD_SREG, KEY.0).put_be32(nfta::PAYLOAD_BASE, NETWORK);
            m.put_be32(nfta::PAYLOAD_OFFSET, 0).put_be32(nfta::PAYLOAD_LEN, 2);
            m.put_be32(nfta::PAYLOAD_CSUM_TYPE, INTERNET_CHECKSUM);
            m.put_be32(nfta::PAYLOAD_CSUM_OFFSET, CHECKSUM_OFFSET);
        })
    }

    /// Matches the packets that another node has [stamped](Self::stamp).
    pub(in crate::nft) fn if_stamped(&mut self) -> &mut Self {
        self.payload(NETWORK, 1, 1, KEY).bitwise(KEY, [DSCP_BITS], [0]).if_equal(KEY, &[STAMP])
    }
}
