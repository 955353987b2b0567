//! Expressions for VXLAN packets of which nftables sees the outer headers.

use super::{KEY, NETWORK, Register, RuleWriter, TRANSPORT};
use crate::netlink::nfta;

/// The identifier follows the 8 bytes of UDP, the flags and three reserved bytes. Another reserved
/// byte is after it, so it is loaded together with the one before.
const IDENTIFIER: u32 = 11;
const IDENTIFIER_MASK: [u8; 4] = [0, 0xff, 0xff, 0xff];
/// The flags and the reserved bytes, with which every VXLAN header starts.
const HEADER_START: [u8; 4] = [8, 0, 0, 0];
/// The first byte of a priority whose other three bytes are a checked VNI.
const CHECKED: u8 = 0xb7;
const PRIORITY: u32 = libc::NFT_META_PRIORITY as u32;
/// `IPS_CONFIRMED`
const STATUS_CONFIRMED: u32 = 8;

impl RuleWriter<'_> {
    /// Matches UDP packets.
    pub(in crate::nft) fn if_udp(&mut self) -> &mut Self {
        self.meta(libc::NFT_META_L4PROTO as u32, KEY).if_equal(KEY, &[libc::IPPROTO_UDP as u8])
    }

    /// Matches VXLAN packets, on any port, if all filters have passed an earlier one of their flow.
    pub(in crate::nft) fn if_admitted_vxlan(&mut self) -> &mut Self {
        self.if_udp().payload(TRANSPORT, 8, 4, KEY).if_equal(KEY, &HEADER_START);
        self.conntrack_bits(libc::NFT_CT_STATUS, STATUS_CONFIRMED).if_not_equal(KEY, &[0; 4])
    }

    /// Loads UDP port . VNI.
    pub(in crate::nft) fn vxlan_network(&mut self, to: Register) -> &mut Self {
        self.payload(TRANSPORT, 2, 2, to).vni(to.next())
    }

    /// Loads VNI . source address.
    pub(in crate::nft) fn vxlan_sender(&mut self, to: Register) -> &mut Self {
        self.vni(to).payload(NETWORK, 12, 4, to.next())
    }

    fn vni(&mut self, to: Register) -> &mut Self {
        self.payload(TRANSPORT, IDENTIFIER, 4, to).bitwise(to, IDENTIFIER_MASK, [0; 4])
    }

    /// Records the VNI that the filters see; see [`crate::nft::checked_vni`].
    pub(in crate::nft) fn record_checked_vni(&mut self) -> &mut Self {
        self.payload(TRANSPORT, IDENTIFIER, 4, KEY).bitwise(
            KEY,
            IDENTIFIER_MASK,
            [CHECKED, 0, 0, 0],
        );
        self.expression("meta", |m| {
            m.put_be32(nfta::META_KEY, PRIORITY).put_be32(nfta::META_SREG, KEY.0);
        })
    }

    /// Matches decapsulated packets for which another VNI than this one is recorded.
    pub(in crate::nft) fn if_checked_with_other_vni(&mut self, vni: u32) -> &mut Self {
        let mut own = vni.to_be_bytes();
        own[0] = CHECKED;
        self.meta(PRIORITY, KEY).bitwise(KEY, [0xff, 0, 0, 0], [0; 4]);
        self.if_equal(KEY, &[CHECKED, 0, 0, 0]).meta(PRIORITY, KEY).if_not_equal(KEY, &own)
    }
}
