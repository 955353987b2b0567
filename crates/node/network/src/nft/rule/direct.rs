//! Expressions for packets that cross a link with the addresses of pods.

use std::net::Ipv4Addr;

use super::{KEY, LINK, PacketEnd, Register, RuleWriter, TARGET};

/// `IPS_SRC_NAT`
const STATUS_SNAT: u32 = 16;

impl RuleWriter<'_> {
    /// Matches packets of connections without SNAT.
    pub(in crate::nft) fn if_no_snat(&mut self) -> &mut Self {
        self.conntrack_bits(libc::NFT_CT_STATUS, STATUS_SNAT).if_equal(KEY, &[0; 4])
    }

    /// Gives packets with exactly the old mark the new one.
    pub(in crate::nft) fn replace_mark(&mut self, old: u32, new: u32) -> &mut Self {
        self.meta(libc::NFT_META_MARK as u32, KEY).if_equal(KEY, &old.to_ne_bytes());
        self.load(&new.to_ne_bytes(), KEY).set_mark(KEY)
    }

    /// SNAT to the packet's own source, after which no other rule translates it.
    pub(in crate::nft) fn keep_source(&mut self) -> &mut Self {
        self.address(PacketEnd::Source, TARGET).snat(TARGET)
    }

    /// Matches packets that arrive by Ethernet. Without it, `nft` cannot load what it lists of a
    /// rule with a MAC.
    pub(in crate::nft) fn if_from_ethernet(&mut self) -> &mut Self {
        self.meta(libc::NFT_META_IIFTYPE as u32, KEY)
            .if_equal(KEY, &libc::ARPHRD_ETHER.to_ne_bytes())
    }

    /// Loads input device . source MAC . the bits of `mask` in the source address.
    pub(in crate::nft) fn frame_sender_range(&mut self, mask: Ipv4Addr, to: Register) -> &mut Self {
        self.frame_sender(to).bitwise(to.next().next().next(), mask.octets(), [0; 4])
    }

    /// Loads source MAC . destination MAC.
    pub(in crate::nft) fn mac_pair(&mut self, to: Register) -> &mut Self {
        self.payload(LINK, 6, 6, to).payload(LINK, 0, 6, to.next().next())
    }
}
