//! A simulated packet, of which only some bytes are known.

use super::expression::PacketField;
use crate::TransportProtocol;
use pontoon_ip_family::IpFamily;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

const NETWORK: u32 = libc::NFT_PAYLOAD_NETWORK_HEADER as u32;
const TRANSPORT: u32 = libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32;
const INTERFACE_NAME: usize = 16;

/// The bits of `ct state`.
pub(super) const ESTABLISHED: u32 = 2;
pub(super) const NEW: u32 = 8;

const RTN_UNICAST: u32 = 1;
const RTN_LOCAL: u32 = 2;
/// `NFT_FIB_RESULT_ADDRTYPE`
const FIB_ADDRESS_TYPE: u32 = 3;
/// `NFTA_FIB_F_DADDR`
const FIB_DESTINATION: u32 = 2;

/// The `meta pkttype` of a packet that is neither a broadcast nor a multicast.
const PACKET_HOST: u8 = 0;

/// Stands for a port that is not known.
pub(super) const ANY_PORT: u16 = 0;

/// A port that no firewall opens on purpose.
pub(super) const UNUSED_PORT: u16 = 49_151;

/// Stands for a source address that is not known.
pub(super) const ANY_ADDRESS: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

const SYN: u8 = 2;
const ACK: u8 = 16;

/// The indexes of network devices, by name.
pub(super) type DeviceIndexes = BTreeMap<String, u32>;

/// A packet that this host forwards, receives or sends.
#[derive(Debug, Clone)]
pub(crate) struct Packet {
    /// With IPv6, the addresses below are ignored, and count as unknown.
    pub(crate) family: IpFamily,
    /// The input device; empty if this host sends the packet.
    pub(crate) input: String,
    /// The output device; `None` if the packet is for this host.
    pub(crate) output: Option<String>,
    /// The indexes of these devices, which `iif` and `oif` compare, as far as they exist.
    pub(super) indexes: DeviceIndexes,
    pub(crate) source: Ipv4Addr,
    pub(crate) destination: Ipv4Addr,
    pub(crate) protocol: TransportProtocol,
    pub(crate) source_port: u16,
    pub(crate) destination_port: u16,
    /// Whether it is a reply, and so belongs to an established connection. Other packets open one.
    pub(crate) is_reply: bool,
}

impl Packet {
    /// The hook that it passes after routing, and the chain that iptables has there.
    pub(super) fn hook(&self) -> (i32, &'static str) {
        match self.output {
            None => (libc::NF_INET_LOCAL_IN, "INPUT"),
            Some(_) if self.input.is_empty() => (libc::NF_INET_LOCAL_OUT, "OUTPUT"),
            Some(_) => (libc::NF_INET_FORWARD, "FORWARD"),
        }
    }

    /// The packet's `ct state`.
    pub(super) fn ct_state(&self) -> u32 {
        if self.is_reply { ESTABLISHED } else { NEW }
    }

    /// The ports of source and destination, if both are known.
    pub(super) fn ports(&self) -> Option<[u16; 2]> {
        Some([self.source_port, self.destination_port]).filter(|ports| !ports.contains(&ANY_PORT))
    }

    /// TCP's flags.
    pub(super) fn tcp_flags(&self) -> u8 {
        if self.is_reply { ACK } else { SYN }
    }

    /// The bytes of a field as a register would have them; `None` for unknown ones.
    pub(super) fn load(&self, field: PacketField) -> Vec<Option<u8>> {
        match field {
            PacketField::Header { base, offset, length } => {
                let header = match base {
                    NETWORK if self.family == IpFamily::V4 => self.ip_header(),
                    NETWORK => self.ipv6_header(),
                    TRANSPORT => self.transport_header(),
                    _ => Vec::new(),
                };
                (offset..offset + length).map(|at| header.get(at).copied().flatten()).collect()
            }
            PacketField::Meta(key) => self.meta(key),
            PacketField::Conntrack(key) => match key.cast_signed() {
                libc::NFT_CT_STATE => known_bytes(&self.ct_state().to_ne_bytes()),
                libc::NFT_CT_DIRECTION => known_bytes(&[u8::from(self.is_reply)]),
                // No bit is set for a new connection without NAT.
                libc::NFT_CT_STATUS if !self.is_reply => known_bytes(&[0; 4]),
                _ => unknown(),
            },
            PacketField::Fib { result: FIB_ADDRESS_TYPE, flags: FIB_DESTINATION } => {
                let kind = if self.output.is_none() { RTN_LOCAL } else { RTN_UNICAST };
                known_bytes(&kind.to_ne_bytes())
            }
            PacketField::Fib { .. } => unknown(),
        }
    }

    /// The device whose index is in this field, if there is one.
    pub(super) fn indexed_device(&self, field: PacketField) -> Option<&str> {
        let PacketField::Meta(key) = field else { return None };
        match key.cast_signed() {
            libc::NFT_META_IIF => Some(self.input.as_str()).filter(|name| !name.is_empty()),
            libc::NFT_META_OIF => self.output.as_deref(),
            _ => None,
        }
    }

    fn meta(&self, key: u32) -> Vec<Option<u8>> {
        let (version, frame_type) = match self.family {
            IpFamily::V4 => (libc::NFPROTO_IPV4, libc::ETH_P_IP),
            IpFamily::V6 => (libc::NFPROTO_IPV6, libc::ETH_P_IPV6),
        };
        match key.cast_signed() {
            libc::NFT_META_IIF | libc::NFT_META_OIF => {
                let index = match self.indexed_device(PacketField::Meta(key)) {
                    Some(device) => self.indexes.get(device).copied(),
                    None => Some(0),
                };
                index.map_or_else(unknown, |index| known_bytes(&index.to_ne_bytes()))
            }
            libc::NFT_META_PKTTYPE => known_bytes(&[PACKET_HOST]),
            libc::NFT_META_IIFNAME => known_bytes(&interface_name(&self.input)),
            libc::NFT_META_OIFNAME => {
                known_bytes(&interface_name(self.output.as_deref().unwrap_or_default()))
            }
            libc::NFT_META_L4PROTO => known_bytes(&[self.protocol.number()]),
            libc::NFT_META_NFPROTO => known_bytes(&[version as u8]),
            libc::NFT_META_PROTOCOL => known_bytes(&(frame_type as u16).to_be_bytes()),
            _ => unknown(),
        }
    }

    fn ip_header(&self) -> Vec<Option<u8>> {
        let mut header = vec![None; 20];
        // Version 4, and a length of five words.
        header[0] = Some(0x45);
        // Not a fragment.
        header[6..8].fill(Some(0));
        header[9] = Some(self.protocol.number());
        if self.source != ANY_ADDRESS {
            header[12..16].copy_from_slice(&self.source.octets().map(Some));
        }
        header[16..20].copy_from_slice(&self.destination.octets().map(Some));
        header
    }

    fn ipv6_header(&self) -> Vec<Option<u8>> {
        let mut header = vec![None; 40];
        header[6] = Some(self.protocol.number());
        header
    }

    fn transport_header(&self) -> Vec<Option<u8>> {
        let mut header = match self.ports() {
            Some(ports) => known_bytes(&ports.map(u16::to_be_bytes).concat()),
            None => vec![None; 4],
        };
        if self.protocol == TransportProtocol::Tcp {
            // Sequence numbers and the header's length.
            header.extend([None; 9]);
            header.push(Some(self.tcp_flags()));
        }
        header
    }
}

/// A field whose value is not known. No such field is longer.
fn unknown() -> Vec<Option<u8>> {
    vec![None; 16]
}

fn known_bytes(bytes: &[u8]) -> Vec<Option<u8>> {
    bytes.iter().copied().map(Some).collect()
}

/// An interface name as registers hold it.
fn interface_name(name: &str) -> [u8; INTERFACE_NAME] {
    let mut bytes = [0; INTERFACE_NAME];
    let length = name.len().min(INTERFACE_NAME - 1);
    bytes[..length].copy_from_slice(&name.as_bytes()[..length]);
    bytes
}
