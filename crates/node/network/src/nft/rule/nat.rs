//! Expressions that translate addresses and ports.

use super::{Register, RuleWriter, TARGET};
use crate::netlink::nfta;
use pontoon_ip_family::octets;
use std::net::{Ipv4Addr, SocketAddr};

/// `NF_NAT_RANGE_PROTO_RANDOM_FULLY`: random source ports, which rarely collide.
const RANDOM_FULLY: u32 = 16;

impl RuleWriter<'_> {
    /// Loads a backend's address and port into [`TARGET`] by separate expressions, as `nft list`
    /// requires.
    fn load_target(&mut self, target: SocketAddr) -> &mut Self {
        let port = self.after_address(TARGET);
        self.load(&octets(target.ip()), TARGET).load(&target.port().to_be_bytes(), port)
    }

    /// DNAT to the address and port from this register on.
    pub(in crate::nft) fn dnat_to(&mut self, from: Register) -> &mut Self {
        self.dnat(from, Some(self.after_address(from)))
    }

    /// DNAT to the address in this register. Works for all protocols, since the port is unchanged.
    pub(in crate::nft) fn dnat_to_address(&mut self, from: Register) -> &mut Self {
        self.dnat(from, None)
    }

    fn dnat(&mut self, address: Register, port: Option<Register>) -> &mut Self {
        let family = self.by_family(libc::NFPROTO_IPV4, libc::NFPROTO_IPV6);
        self.expression("nat", |m| {
            m.put_be32(nfta::NAT_TYPE, libc::NFT_NAT_DNAT as u32);
            m.put_be32(nfta::NAT_FAMILY, family as u32);
            m.put_be32(nfta::NAT_REG_ADDR_MIN, address.0);
            if let Some(port) = port {
                m.put_be32(nfta::NAT_REG_PROTO_MIN, port.0);
            }
        })
    }

    /// DNAT to a backend. If the backend's port is 0, the destination port is unchanged.
    pub(in crate::nft) fn dnat_to_backend(&mut self, backend: SocketAddr) -> &mut Self {
        match backend.port() {
            0 => self.load(&octets(backend.ip()), TARGET).dnat_to_address(TARGET),
            _ => self.load_target(backend).dnat_to(TARGET),
        }
    }

    /// SNAT to this address.
    pub(in crate::nft) fn snat_to(&mut self, address: Ipv4Addr) -> &mut Self {
        self.load(&address.octets(), TARGET).snat(TARGET)
    }

    pub(super) fn snat(&mut self, address: Register) -> &mut Self {
        self.expression("nat", |m| {
            m.put_be32(nfta::NAT_TYPE, libc::NFT_NAT_SNAT as u32);
            m.put_be32(nfta::NAT_FAMILY, libc::NFPROTO_IPV4 as u32);
            m.put_be32(nfta::NAT_REG_ADDR_MIN, address.0);
        })
    }

    pub(in crate::nft) fn masquerade(&mut self) -> &mut Self {
        self.expression("masq", |m| {
            m.put_be32(nfta::MASQ_FLAGS, RANDOM_FULLY);
        })
    }
}
