//! Which packets may be merged, and with which others.

use tun_rs::checksum;

use super::headers::{
    IPV4_BYTES, IPV6_BYTES, TCP, TCP_CHECKSUM, UDP, UDP_BYTES, UDP_LENGTH, get, is_ipv6,
    pseudo_header_sum, put, tcp_header_bytes,
};

/// Earlier kernels pass merged UDP to a VXLAN device without splitting it.
const FIRST_KERNEL_FOR_UDP: [u32; 3] = [6, 8, 5];
const VXLAN_BYTES: usize = 8;
/// The headers of IPv4, UDP, VXLAN and Ethernet before a pod's packet.
const OUTER_BYTES: usize = 50;
/// With TCP's longest header.
const HEADERS_BYTES_MAX: usize = OUTER_BYTES + IPV6_BYTES + 60;
/// Positions in TCP's header, and two flags.
const TCP_SEQUENCE: usize = 4;
pub(super) const TCP_FLAGS: usize = 13;
const PSH: u8 = 0x08;
const ACK: u8 = 0x10;

/// A kind of merged packets. A kernel that takes one kind also takes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Offload {
    Tcp,
    Udp,
    TcpInVxlan,
}

impl Offload {
    /// The last kind for a kernel without the offloads for VXLAN. `release` is from `uname -r`.
    pub(super) fn for_kernel(release: &str) -> Self {
        let version = release.split(['-', '+', '_']).next().unwrap_or_default();
        let numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
        if numbers.ge(FIRST_KERNEL_FOR_UDP) { Self::Udp } else { Self::Tcp }
    }

    pub(super) fn previous(self) -> Option<Self> {
        match self {
            Self::Tcp => None,
            Self::Udp => Some(Self::Tcp),
            Self::TcpInVxlan => Some(Self::Udp),
        }
    }
}

/// A packet that may be merged.
#[derive(Clone, Copy)]
pub(super) struct Segment<'a> {
    pub(super) packet: &'a [u8],
    pub(super) offload: Offload,
    /// Where the headers and the data start. For TCP in VXLAN, they are those of the inner packet.
    pub(super) network: usize,
    pub(super) transport: usize,
    pub(super) data: usize,
}

impl<'a> Segment<'a> {
    /// `limit` is the last kind that the kernel takes.
    pub(super) fn parse(packet: &'a [u8], limit: Offload) -> Option<Self> {
        let (offload, network, transport) = match ip_payload(packet)? {
            (TCP, start) => (Offload::Tcp, 0, start),
            (UDP, IPV4_BYTES) if is_whole_datagram(&packet[IPV4_BYTES..]) => {
                match vxlan_payload(packet).and_then(ip_payload) {
                    Some((TCP, start)) if limit == Offload::TcpInVxlan => {
                        (limit, OUTER_BYTES, OUTER_BYTES + start)
                    }
                    _ => (Offload::Udp, 0, IPV4_BYTES),
                }
            }
            _ => return None,
        };

        let data = match offload {
            Offload::Udp => transport + UDP_BYTES,
            _ if packet.get(transport + TCP_FLAGS)? & !PSH != ACK => return None,
            _ => transport + tcp_header_bytes(&packet[transport..])?,
        };
        let segment = Self { packet, offload, network, transport, data };
        (offload <= limit && data < packet.len()).then_some(segment)
    }

    pub(super) fn payload(&self) -> &'a [u8] {
        &self.packet[self.data..]
    }

    pub(super) fn protocol(&self) -> u8 {
        if self.offload == Offload::Udp { UDP } else { TCP }
    }

    /// The kernel trusts a merged packet, so a damaged one must stay alone.
    pub(super) fn has_valid_checksum(&self) -> bool {
        let (ip, transport) = (&self.packet[self.network..], &self.packet[self.transport..]);
        let pseudo_header = pseudo_header_sum(ip, self.protocol(), transport.len());
        checksum(transport, pseudo_header.into()) == u16::MAX
    }

    /// Whether this is the next packet of the same flow.
    pub(super) fn follows(&self, previous: &Self) -> bool {
        let continues_stream = || {
            let expected = previous.sequence().wrapping_add(previous.payload().len() as u32);
            self.sequence() == expected && previous.packet[previous.transport + TCP_FLAGS] == ACK
        };
        self.offload == previous.offload
            && self.flow() == previous.flow()
            && (self.offload == Offload::Udp || continues_stream())
    }

    fn sequence(&self) -> u32 {
        let half = |position| u32::from(get(self.packet, self.transport + position));
        (half(TCP_SEQUENCE) << 16) | half(TCP_SEQUENCE + 2)
    }

    /// The headers without the fields in which the segments of one packet differ.
    fn flow(&self) -> [u8; HEADERS_BYTES_MAX] {
        // The filters that keep networks apart see only the first VNI of merged UDP.
        let end = if self.offload == Offload::Udp { self.data + VXLAN_BYTES } else { self.data };
        let mut flow = [0; HEADERS_BYTES_MAX];
        flow[..end].copy_from_slice(&self.packet[..end]);

        clear_ip_fields(&mut flow);
        clear_ip_fields(&mut flow[self.network..]);
        if self.offload != Offload::Tcp {
            flow[IPV4_BYTES..][UDP_LENGTH..UDP_BYTES].fill(0);
        }
        if self.offload != Offload::Udp {
            let tcp = &mut flow[self.transport..];
            tcp[TCP_SEQUENCE..][..4].fill(0);
            tcp[TCP_FLAGS] = 0;
            put(tcp, TCP_CHECKSUM, 0);
        }
        flow
    }
}

/// Clears the length and, for IPv4, the identification and the checksum.
fn clear_ip_fields(ip: &mut [u8]) {
    let fields: &[usize] = if is_ipv6(ip) { &[4] } else { &[2, 4, 10] };
    fields.iter().for_each(|position| put(ip, *position, 0));
}

/// The protocol and the start of the payload, if the packet is whole and has no options.
fn ip_payload(ip: &[u8]) -> Option<(u8, usize)> {
    let header = ip.get(..IPV4_BYTES)?;
    if is_ipv6(header) {
        let is_whole = IPV6_BYTES + usize::from(get(header, 4)) == ip.len();
        return is_whole.then_some((header[6], IPV6_BYTES));
    }

    let (has_options, is_fragment) = (header[0] != 0x45, get(header, 6) & 0x3fff != 0);
    let is_whole = usize::from(get(header, 2)) == ip.len() && checksum(header, 0) == u16::MAX;
    (is_whole && !has_options && !is_fragment).then_some((header[9], IPV4_BYTES))
}

/// Whether UDP's length is right, and leaves room for a header of VXLAN.
fn is_whole_datagram(udp: &[u8]) -> bool {
    udp.len() >= UDP_BYTES + VXLAN_BYTES && usize::from(get(udp, UDP_LENGTH)) == udp.len()
}

/// The IP packet inside a packet of UDP that has VXLAN's flags.
fn vxlan_payload(packet: &[u8]) -> Option<&[u8]> {
    let (outer, inner) = packet.split_at_checked(OUTER_BYTES)?;
    let is_vxlan = outer[IPV4_BYTES + UDP_BYTES..].starts_with(&[8, 0, 0, 0]);
    let (ether_type, version) = (get(outer, OUTER_BYTES - 2), inner.first()? >> 4);
    (is_vxlan && matches!((ether_type, version), (0x0800, 4) | (0x86dd, 6))).then_some(inner)
}
