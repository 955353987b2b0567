//! Expressions for the maximum segment size (MSS), which each end of a TCP connection announces.

use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::{KEY, PacketEnd, RuleWriter, SetRef, TRANSPORT};
use crate::netlink::nfta;

/// The offset of TCP's flags.
const FLAGS: u32 = 13;
const SYN: u8 = 2;
/// `NFT_EXTHDR_OP_TCPOPT`, and the kind of the option. Its value follows the kind and the length.
const TCP_OPTION: u32 = 1;
const MSS: u8 = 2;

impl RuleWriter<'_> {
    /// Matches the first TCP packet of either direction.
    pub(in crate::nft) fn if_syn(&mut self) -> &mut Self {
        self.if_tcp().payload(TRANSPORT, FLAGS, 1, KEY).bitwise(KEY, [SYN], [0]);
        self.if_not_equal(KEY, &[0])
    }

    /// Matches TCP packets whose source or destination port is in the range.
    pub(in crate::nft) fn if_tcp_port_in(
        &mut self,
        end: PacketEnd,
        ports: &RangeInclusive<u16>,
    ) -> &mut Self {
        let offset = if end == PacketEnd::Source { 0 } else { 2 };
        self.if_tcp().payload(TRANSPORT, offset, 2, KEY);
        if ports.start() == ports.end() {
            return self.if_equal(KEY, &ports.start().to_be_bytes());
        }
        self.compare(KEY, libc::NFT_CMP_GTE, &ports.start().to_be_bytes());
        self.compare(KEY, libc::NFT_CMP_LTE, &ports.end().to_be_bytes())
    }

    /// Matches addresses in any of several subnets, which are as large as `example`. The set has
    /// their first addresses.
    pub(in crate::nft) fn if_in_any(
        &mut self,
        end: PacketEnd,
        example: IpNet,
        subnets: SetRef<'_>,
    ) -> &mut Self {
        self.address(end, KEY).mask_host_bits(example).if_member(subnets, KEY)
    }

    /// Lowers the MSS in a SYN. The kernel never raises it.
    pub(in crate::nft) fn clamp_mss(&mut self, mss: u16) -> &mut Self {
        self.load(&mss.to_be_bytes(), KEY).expression("exthdr", |m| {
            m.put_be32(nfta::EXTHDR_SREG, KEY.0).put_be32(nfta::EXTHDR_OP, TCP_OPTION);
            m.put_u8(nfta::EXTHDR_TYPE, MSS);
            m.put_be32(nfta::EXTHDR_OFFSET, 2).put_be32(nfta::EXTHDR_LEN, 2);
        })
    }
}
