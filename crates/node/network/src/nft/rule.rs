//! Encodes the expressions of rules, which load registers, compare them and give a verdict.
//! Functions named `if_…` add a condition: the rest of the rule applies only to packets that meet
//! it.

mod admission;
mod connection;
mod direct;
mod marks;
mod mss;
mod nat;
mod sets;
mod vxlan;

pub(super) use connection::ConnectionField;
pub(super) use sets::{ANONYMOUS, SetRef, write_data};

use super::table::TransportProtocol;
use crate::netlink::{NetlinkMessage, nfta};
use ipnet::IpNet;
use pontoon_ip_family::{IpFamily, octets};

/// `NFT_REG_VERDICT`
const VERDICT_REGISTER: u32 = 0;

const LINK: u32 = libc::NFT_PAYLOAD_LL_HEADER as u32;
const NETWORK: u32 = libc::NFT_PAYLOAD_NETWORK_HEADER as u32;
const TRANSPORT: u32 = libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32;

/// The mark of packets to masquerade, the same as kube-proxy's.
const MASQUERADE_BIT: u32 = 0x4000;
/// `NF_CT_STATE_BIT(IP_CT_NEW)` and `NF_CT_STATE_INVALID_BIT`.
const STATE_NEW: u32 = 8;
const STATE_INVALID: u32 = 1;
/// `NF_CT_STATE_BIT(IP_CT_ESTABLISHED)`
const STATE_ESTABLISHED: u32 = 2;
/// `IPS_DST_NAT`
const STATUS_DNAT: u32 = 32;
/// `NFT_META_IIFKIND`: the kind of the input device, such as `bridge`.
const META_IIFKIND: u32 = 26;
/// `NFT_FIB_RESULT_ADDRTYPE`, and the flags `NFTA_FIB_F_SADDR` and `NFTA_FIB_F_DADDR`, which say
/// which address is looked up.
const FIB_ADDRESS_TYPE: u32 = 3;
const FIB_SOURCE: u32 = 1;
const FIB_DESTINATION: u32 = 2;
const RTN_LOCAL: u32 = libc::RTN_LOCAL as u32;
/// The loopback device has this index in every namespace.
const LOOPBACK: u32 = 1;

/// A four-byte register, 0 to 15. Longer values continue in the following registers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Register(u32);

impl Register {
    pub(super) const fn new(number: u32) -> Self {
        Self(libc::NFT_REG32_00 as u32 + number)
    }

    const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The register where lookup keys are assembled.
pub(super) const KEY: Register = Register::new(0);
/// The register for a backend's address and port, for DNAT.
pub(super) const TARGET: Register = Register::new(4);

/// The source or destination of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PacketEnd {
    Source,
    Destination,
}

impl PacketEnd {
    /// The `meta` key of the input or output device's name.
    pub(super) fn device_key(self) -> u32 {
        let key = match self {
            Self::Source => libc::NFT_META_IIFNAME,
            Self::Destination => libc::NFT_META_OIFNAME,
        };
        key as u32
    }
}

/// A device's name in the form that registers hold; the kernel allows 15 bytes.
pub(super) fn device_name(name: &str) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes.iter_mut().zip(name.bytes().take(15)).for_each(|(to, byte)| *to = byte);
    bytes
}

/// A rule's verdict.
#[derive(Debug, Clone, Copy)]
pub(super) enum RuleVerdict<'a> {
    Accept,
    Drop,
    Jump(&'a str),
    Goto(&'a str),
}

/// Writes a rule's expressions, in order.
pub(super) struct RuleWriter<'m> {
    message: &'m mut NetlinkMessage,
    /// The family of the addresses that it loads.
    family: IpFamily,
}

impl<'m> RuleWriter<'m> {
    pub(super) fn new(message: &'m mut NetlinkMessage, family: IpFamily) -> Self {
        Self { message, family }
    }

    /// The value for the rule's family.
    fn by_family<T>(&self, ipv4: T, ipv6: T) -> T {
        if self.family == IpFamily::V4 { ipv4 } else { ipv6 }
    }

    /// The register after an address.
    fn after_address(&self, address: Register) -> Register {
        Register(address.0 + self.by_family(1, 4))
    }

    fn expression(&mut self, name: &str, write: impl FnOnce(&mut NetlinkMessage)) -> &mut Self {
        self.message.nest(nfta::LIST_ELEM, |item| {
            item.put_text(nfta::EXPR_NAME, name).nest(nfta::EXPR_DATA, write);
        });
        self
    }

    /// Loads `length` bytes at this offset of the header `base`.
    fn payload(&mut self, base: u32, offset: u32, length: u32, to: Register) -> &mut Self {
        self.expression("payload", |m| {
            m.put_be32(nfta::PAYLOAD_DREG, to.0).put_be32(nfta::PAYLOAD_BASE, base);
            m.put_be32(nfta::PAYLOAD_OFFSET, offset).put_be32(nfta::PAYLOAD_LEN, length);
        })
    }

    /// Loads the source or destination address.
    pub(super) fn address(&mut self, end: PacketEnd, to: Register) -> &mut Self {
        let (source, length) = self.by_family((12, 4), (8, 16));
        let offset = if end == PacketEnd::Source { source } else { source + length };
        self.payload(NETWORK, offset, length, to)
    }

    /// Loads the index of the input device.
    pub(super) fn input_device(&mut self, to: Register) -> &mut Self {
        self.meta(libc::NFT_META_IIF as u32, to)
    }

    /// Loads input device . input or output device.
    pub(super) fn device_pair(&mut self, second: PacketEnd, to: Register) -> &mut Self {
        let key = match second {
            PacketEnd::Source => libc::NFT_META_IIF,
            PacketEnd::Destination => libc::NFT_META_OIF,
        };
        self.input_device(to).meta(key as u32, to.next())
    }

    /// Loads input device . source MAC of the frame.
    pub(super) fn source_mac(&mut self, to: Register) -> &mut Self {
        self.input_device(to).payload(LINK, 6, 6, to.next())
    }

    /// Loads input device . source MAC . source address.
    pub(super) fn frame_sender(&mut self, to: Register) -> &mut Self {
        self.source_mac(to).address(PacketEnd::Source, to.next().next().next())
    }

    /// Loads input device . sender's MAC . sender's address of an ARP packet.
    pub(super) fn arp_sender(&mut self, to: Register) -> &mut Self {
        self.input_device(to).payload(NETWORK, 8, 6, to.next()).payload(
            NETWORK,
            14,
            4,
            to.next().next().next(),
        )
    }

    /// Loads source address . destination address.
    pub(super) fn address_pair(&mut self, to: Register) -> &mut Self {
        let next = self.after_address(to);
        self.address(PacketEnd::Source, to).address(PacketEnd::Destination, next)
    }

    /// Loads address . protocol . port of the destination.
    pub(super) fn destination(&mut self, to: Register) -> &mut Self {
        let next = self.after_address(to);
        self.address(PacketEnd::Destination, to).protocol_port(next)
    }

    /// Loads protocol . port of the destination.
    pub(super) fn protocol_port(&mut self, to: Register) -> &mut Self {
        self.meta(libc::NFT_META_L4PROTO as u32, to).payload(TRANSPORT, 2, 2, to.next())
    }

    /// Loads a `meta` key.
    fn meta(&mut self, key: u32, to: Register) -> &mut Self {
        self.expression("meta", |m| {
            m.put_be32(nfta::META_DREG, to.0).put_be32(nfta::META_KEY, key);
        })
    }

    /// Matches the name of the input or output device.
    pub(super) fn if_device(&mut self, end: PacketEnd, name: &str) -> &mut Self {
        self.meta(end.device_key(), KEY).if_equal(KEY, &device_name(name))
    }

    /// Matches packets with any other input or output device.
    pub(super) fn if_not_device(&mut self, end: PacketEnd, name: &str) -> &mut Self {
        self.meta(end.device_key(), KEY).if_not_equal(KEY, &device_name(name))
    }

    /// Matches packets that arrive by a bridge.
    pub(super) fn if_from_bridge(&mut self) -> &mut Self {
        self.meta(META_IIFKIND, KEY).if_equal(KEY, &device_name("bridge"))
    }

    /// Adds a counter, which `iptables` expects in every rule.
    pub(super) fn count(&mut self) -> &mut Self {
        self.expression("counter", |m| {
            m.put_be64(nfta::COUNTER_BYTES, 0).put_be64(nfta::COUNTER_PACKETS, 0);
        })
    }

    /// Matches UDP packets to this port.
    pub(super) fn if_udp_to(&mut self, port: u16) -> &mut Self {
        self.if_to_port(TransportProtocol::Udp, port)
    }

    /// Matches packets of this protocol to this port.
    pub(super) fn if_to_port(&mut self, protocol: TransportProtocol, port: u16) -> &mut Self {
        self.meta(libc::NFT_META_L4PROTO as u32, KEY)
            .if_equal(KEY, &[protocol.number()])
            .payload(TRANSPORT, 2, 2, KEY)
            .if_equal(KEY, &port.to_be_bytes())
    }

    /// Matches packets to any other port.
    pub(super) fn if_not_to_port(&mut self, port: u16) -> &mut Self {
        self.payload(TRANSPORT, 2, 2, KEY).if_not_equal(KEY, &port.to_be_bytes())
    }

    /// Matches VXLAN packets with this VNI.
    pub(super) fn if_vxlan(&mut self, vni: u32) -> &mut Self {
        // After the 8 bytes of UDP: flags, three reserved bytes, the VNI in three bytes, one
        // reserved.
        let [_, network @ ..] = vni.to_be_bytes();
        self.payload(TRANSPORT, 12, 3, KEY).if_equal(KEY, &network)
    }

    fn set_mark(&mut self, from: Register) -> &mut Self {
        self.expression("meta", |m| {
            m.put_be32(nfta::META_KEY, libc::NFT_META_MARK as u32)
                .put_be32(nfta::META_SREG, from.0);
        })
    }

    fn if_equal(&mut self, from: Register, value: &[u8]) -> &mut Self {
        self.compare(from, libc::NFT_CMP_EQ, value)
    }

    fn if_not_equal(&mut self, from: Register, value: &[u8]) -> &mut Self {
        self.compare(from, libc::NFT_CMP_NEQ, value)
    }

    fn compare(&mut self, from: Register, operator: i32, value: &[u8]) -> &mut Self {
        self.expression("cmp", |m| {
            m.put_be32(nfta::CMP_SREG, from.0).put_be32(nfta::CMP_OP, operator as u32);
            m.nest(nfta::CMP_DATA, |data| {
                data.put(nfta::DATA_VALUE, value);
            });
        })
    }

    /// register = (register & mask) ^ toggle
    fn bitwise<B: AsRef<[u8]>>(&mut self, register: Register, mask: B, toggle: B) -> &mut Self {
        let (mask, toggle) = (mask.as_ref(), toggle.as_ref());
        self.expression("bitwise", |m| {
            m.put_be32(nfta::BITWISE_SREG, register.0).put_be32(nfta::BITWISE_DREG, register.0);
            m.put_be32(nfta::BITWISE_LEN, mask.len() as u32);
            m.nest(nfta::BITWISE_MASK, |data| {
                data.put(nfta::DATA_VALUE, mask);
            });
            m.nest(nfta::BITWISE_XOR, |data| {
                data.put(nfta::DATA_VALUE, toggle);
            });
        })
    }

    /// Matches packets whose source or destination is in the subnet.
    pub(super) fn if_in(&mut self, end: PacketEnd, subnet: impl Into<IpNet>) -> &mut Self {
        let subnet = subnet.into();
        self.address(end, KEY).mask_host_bits(subnet).if_equal(KEY, &octets(subnet.network()))
    }

    /// Matches packets whose source or destination is outside the subnet.
    pub(super) fn if_not_in(&mut self, end: PacketEnd, subnet: impl Into<IpNet>) -> &mut Self {
        let subnet = subnet.into();
        self.address(end, KEY).mask_host_bits(subnet).if_not_equal(KEY, &octets(subnet.network()))
    }

    /// Matches packets of connections whose original destination, before any DNAT, is in the
    /// subnet.
    pub(super) fn if_original_destination_in(&mut self, subnet: impl Into<IpNet>) -> &mut Self {
        let subnet = subnet.into();
        self.original_destination(KEY)
            .mask_host_bits(subnet)
            .if_equal(KEY, &octets(subnet.network()))
    }

    /// Loads the original destination address of the packet's connection, before any DNAT.
    pub(super) fn original_destination(&mut self, to: Register) -> &mut Self {
        self.original(self.by_family(libc::NFT_CT_DST_IP, libc::NFT_CT_DST_IP6), to)
    }

    /// Loads address . protocol . port of the original destination.
    pub(super) fn original_destination_port(&mut self, to: Register) -> &mut Self {
        let next = self.after_address(to);
        self.original_destination(to)
            .meta(libc::NFT_META_L4PROTO as u32, next)
            .original(libc::NFT_CT_PROTO_DST, next.next())
    }

    /// Loads a `ct` key of the direction of the connection's first packet.
    fn original(&mut self, key: i32, to: Register) -> &mut Self {
        const ORIGINAL: u8 = 0;
        self.expression("ct", |m| {
            m.put_be32(nfta::CT_DREG, to.0).put_be32(nfta::CT_KEY, key as u32);
            m.put_u8(nfta::CT_DIRECTION, ORIGINAL);
        })
    }

    /// Leaves only the network's bits of the address in `KEY`.
    fn mask_host_bits(&mut self, subnet: IpNet) -> &mut Self {
        let mask = octets(subnet.netmask());
        self.bitwise(KEY, &mask, &vec![0; mask.len()])
    }

    /// Matches addresses of this host.
    pub(super) fn if_local_address(&mut self, end: PacketEnd) -> &mut Self {
        let looked_up = if end == PacketEnd::Source { FIB_SOURCE } else { FIB_DESTINATION };
        self.expression("fib", |m| {
            m.put_be32(nfta::FIB_DREG, KEY.0).put_be32(nfta::FIB_RESULT, FIB_ADDRESS_TYPE);
            m.put_be32(nfta::FIB_FLAGS, looked_up);
        })
        .if_equal(KEY, &RTN_LOCAL.to_ne_bytes())
    }

    /// Matches `ct state new`.
    pub(super) fn if_new(&mut self) -> &mut Self {
        self.if_state(STATE_NEW)
    }

    /// Matches `ct state established`.
    pub(super) fn if_established(&mut self) -> &mut Self {
        self.if_state(STATE_ESTABLISHED)
    }

    /// Matches `ct state invalid`.
    pub(super) fn if_invalid(&mut self) -> &mut Self {
        self.if_state(STATE_INVALID)
    }

    /// Matches packets without an established or related connection.
    pub(super) fn if_new_or_invalid(&mut self) -> &mut Self {
        self.if_state(STATE_NEW | STATE_INVALID)
    }

    fn if_state(&mut self, state: u32) -> &mut Self {
        self.conntrack_bits(libc::NFT_CT_STATE, state).if_not_equal(KEY, &[0; 4])
    }

    /// Matches packets without DNAT.
    pub(super) fn if_no_dnat(&mut self) -> &mut Self {
        self.conntrack_bits(libc::NFT_CT_STATUS, STATUS_DNAT).if_equal(KEY, &[0; 4])
    }

    fn conntrack_bits(&mut self, key: i32, mask: u32) -> &mut Self {
        self.expression("ct", |m| {
            m.put_be32(nfta::CT_DREG, KEY.0).put_be32(nfta::CT_KEY, key as u32);
        })
        .bitwise(KEY, mask.to_ne_bytes(), [0; 4])
    }

    /// Matches packets that do not arrive by loopback.
    pub(super) fn if_from_outside(&mut self) -> &mut Self {
        self.meta(libc::NFT_META_IIF as u32, KEY).if_not_equal(KEY, &LOOPBACK.to_ne_bytes())
    }

    /// Matches packets that leave by loopback.
    pub(super) fn if_to_loopback(&mut self) -> &mut Self {
        self.meta(libc::NFT_META_OIF as u32, KEY).if_equal(KEY, &LOOPBACK.to_ne_bytes())
    }

    /// Matches frames of the table's IP version.
    pub(super) fn if_ip(&mut self) -> &mut Self {
        self.if_protocol(self.by_family(libc::ETH_P_IP, libc::ETH_P_IPV6))
    }

    /// Matches frames with IPv6. The rest of the rule loads such addresses.
    pub(super) fn if_ipv6(&mut self) -> &mut Self {
        self.family = IpFamily::V6;
        self.if_ip()
    }

    /// Matches frames with ARP.
    pub(super) fn if_arp(&mut self) -> &mut Self {
        self.if_protocol(libc::ETH_P_ARP)
    }

    fn if_protocol(&mut self, number: i32) -> &mut Self {
        let number = (number as u16).to_be_bytes();
        self.meta(libc::NFT_META_PROTOCOL as u32, KEY).if_equal(KEY, &number)
    }

    /// Marks the packet for masquerading.
    pub(super) fn mark_for_masquerade(&mut self) -> &mut Self {
        let bit = MASQUERADE_BIT.to_ne_bytes();
        self.meta(libc::NFT_META_MARK as u32, KEY)
            .bitwise(KEY, (!MASQUERADE_BIT).to_ne_bytes(), bit)
            .set_mark(KEY)
    }

    /// Matches packets marked for masquerading, and clears the mark, which a tunnel would copy to
    /// the outer packet.
    pub(super) fn if_marked_for_masquerade(&mut self) -> &mut Self {
        let bit = MASQUERADE_BIT.to_ne_bytes();
        self.meta(libc::NFT_META_MARK as u32, KEY)
            .bitwise(KEY, bit, [0; 4])
            .if_equal(KEY, &bit)
            .meta(libc::NFT_META_MARK as u32, KEY)
            .bitwise(KEY, (!MASQUERADE_BIT).to_ne_bytes(), [0; 4])
            .set_mark(KEY)
    }

    /// Loads 0, 1, … `count` - 1, 0, …: the next number for each packet (`numgen inc`).
    pub(super) fn numgen_inc(&mut self, count: u32, to: Register) -> &mut Self {
        self.numgen(libc::NFT_NG_INCREMENTAL, count, to)
    }

    /// Matches at random, with a chance of 1 in `count`.
    pub(super) fn if_one_in(&mut self, count: u32) -> &mut Self {
        self.numgen(libc::NFT_NG_RANDOM, count, KEY).if_equal(KEY, &[0; 4])
    }

    fn numgen(&mut self, kind: i32, count: u32, to: Register) -> &mut Self {
        self.expression("numgen", |m| {
            m.put_be32(nfta::NG_DREG, to.0).put_be32(nfta::NG_MODULUS, count);
            m.put_be32(nfta::NG_TYPE, kind as u32);
            m.put_be32(nfta::NG_OFFSET, 0);
        })
    }

    fn load(&mut self, value: &[u8], to: Register) -> &mut Self {
        self.expression("immediate", |m| {
            m.put_be32(nfta::IMMEDIATE_DREG, to.0).nest(nfta::IMMEDIATE_DATA, |data| {
                data.put(nfta::DATA_VALUE, value);
            });
        })
    }

    pub(super) fn verdict(&mut self, verdict: RuleVerdict<'_>) -> &mut Self {
        self.expression("immediate", |m| {
            m.put_be32(nfta::IMMEDIATE_DREG, VERDICT_REGISTER)
                .nest(nfta::IMMEDIATE_DATA, |data| write_verdict(data, verdict));
        })
    }

    pub(super) fn if_tcp(&mut self) -> &mut Self {
        self.meta(libc::NFT_META_L4PROTO as u32, KEY).if_equal(KEY, &[libc::IPPROTO_TCP as u8])
    }

    /// Matches TCP packets from this port.
    pub(super) fn if_tcp_from(&mut self, port: u16) -> &mut Self {
        self.if_tcp().payload(TRANSPORT, 0, 2, KEY).if_equal(KEY, &port.to_be_bytes())
    }

    /// Matches TCP packets without the flags SYN and RST.
    pub(super) fn if_neither_syn_nor_reset(&mut self) -> &mut Self {
        const SYN_AND_RESET: u8 = 0x06;
        self.payload(TRANSPORT, 13, 1, KEY).bitwise(KEY, [SYN_AND_RESET], [0]).if_equal(KEY, &[0])
    }

    /// Rejects TCP packets with a reset, which also ends an established connection. The client
    /// would ignore an ICMP error there.
    pub(super) fn reset_tcp(&mut self) -> &mut Self {
        self.if_tcp().expression("reject", |m| {
            m.put_be32(nfta::REJECT_TYPE, libc::NFT_REJECT_TCP_RST as u32);
        })
    }

    /// Rejects with ICMP "port unreachable", which clients report as "connection refused".
    pub(super) fn reject(&mut self) -> &mut Self {
        let port_unreachable = self.by_family(3, 4);
        self.expression("reject", |m| {
            m.put_be32(nfta::REJECT_TYPE, libc::NFT_REJECT_ICMP_UNREACH as u32);
            m.put_u8(nfta::REJECT_ICMP_CODE, port_unreachable);
        })
    }
}

fn write_verdict(data: &mut NetlinkMessage, verdict: RuleVerdict<'_>) {
    let (code, chain) = match verdict {
        RuleVerdict::Accept => (libc::NF_ACCEPT, None),
        RuleVerdict::Drop => (libc::NF_DROP, None),
        RuleVerdict::Jump(chain) => (libc::NFT_JUMP, Some(chain)),
        RuleVerdict::Goto(chain) => (libc::NFT_GOTO, Some(chain)),
    };
    data.nest(nfta::DATA_VERDICT, |m| {
        m.put(nfta::VERDICT_CODE, &code.to_be_bytes());
        if let Some(chain) = chain {
            m.put_text(nfta::VERDICT_CHAIN, chain);
        }
    });
}

#[cfg(test)]
mod tests;
