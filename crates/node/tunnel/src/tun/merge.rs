//! Merges consecutive packets of a flow into a frame, without copying their data.

use pontoon_network::tun_offloads::HEADER_BYTES;
use tun_rs::{
    VIRTIO_NET_HDR_GSO_TCPV4, VIRTIO_NET_HDR_GSO_TCPV6, VIRTIO_NET_HDR_GSO_UDP_L4, VirtioNetHdr,
};

use super::headers::{
    IN_TUNNEL, INNER_NETWORK, IPV4_BYTES, NEEDS_CHECKSUM, OUTER_TRANSPORT, TCP_CHECKSUM,
    UDP_CHECKSUM, is_ipv6, pseudo_header_sum, put, set_ip_length, set_udp_length,
};
use super::segment::{Offload, Segment, TCP_FLAGS};

/// The most segments of UDP that all kernels take in one frame.
const SEGMENTS_MAX: usize = 64;

/// A frame of two or more packets.
pub(super) struct Merged<'a> {
    pub(super) offload: Offload,
    /// The headers of the frame and of its packet.
    pub(super) headers: Vec<u8>,
    pub(super) payloads: Vec<&'a [u8]>,
}

/// Merges as many of the first packets as possible. `limit` is the last kind that the kernel takes.
pub(super) fn merge<P: AsRef<[u8]>>(packets: &[P], limit: Offload) -> Option<Merged<'_>> {
    let mut segments = packets.iter().map_while(|packet| Segment::parse(packet.as_ref(), limit));
    let first = segments.next()?;
    let (mut last, mut length, mut payloads) = (first, first.packet.len(), vec![first.payload()]);

    for next in segments.take(SEGMENTS_MAX - 1) {
        // Only the last segment may be shorter.
        let fits = last.packet.len() == first.packet.len()
            && next.packet.len() <= first.packet.len()
            && length + next.payload().len() <= usize::from(u16::MAX);
        if !(fits && next.follows(&last) && next.has_valid_checksum()) {
            break;
        }
        length += next.payload().len();
        payloads.push(next.payload());
        last = next;
    }
    if payloads.len() == 1 || !first.has_valid_checksum() {
        return None;
    }

    let mut headers = [&frame_header(&first), &first.packet[..first.data]].concat();
    extend_headers(&mut headers[HEADER_BYTES..], &last, length);
    Some(Merged { offload: first.offload, headers, payloads })
}

fn checksum_position(offload: Offload) -> usize {
    if offload == Offload::Udp { UDP_CHECKSUM } else { TCP_CHECKSUM }
}

fn frame_header(first: &Segment<'_>) -> [u8; HEADER_BYTES] {
    let mut header = VirtioNetHdr {
        flags: NEEDS_CHECKSUM,
        gso_type: match first.offload {
            Offload::Udp => VIRTIO_NET_HDR_GSO_UDP_L4,
            _ if is_ipv6(&first.packet[first.network..]) => VIRTIO_NET_HDR_GSO_TCPV6,
            _ => VIRTIO_NET_HDR_GSO_TCPV4,
        },
        hdr_len: first.data as u16,
        gso_size: first.payload().len() as u16,
        csum_start: first.transport as u16,
        csum_offset: checksum_position(first.offload) as u16,
    };

    let mut bytes = [0; HEADER_BYTES];
    if first.offload == Offload::TcpInVxlan {
        header.gso_type |= IN_TUNNEL;
        bytes[OUTER_TRANSPORT..][..2].copy_from_slice(&(IPV4_BYTES as u16).to_le_bytes());
        bytes[INNER_NETWORK..][..2].copy_from_slice(&(first.network as u16).to_le_bytes());
    }
    header.encode(&mut bytes).expect("the plain header is the start of ours");
    bytes
}

/// Makes the first segment's headers fit a packet of this length that ends with `last`.
fn extend_headers(headers: &mut [u8], last: &Segment<'_>, length: usize) {
    let Segment { packet, offload, network, transport, .. } = *last;
    if offload != Offload::Tcp {
        set_udp_length(headers, length);
    }
    if offload != Offload::Udp {
        set_ip_length(&mut headers[network..], length - network);
        headers[transport + TCP_FLAGS] = packet[transport + TCP_FLAGS];
    }

    let sum = pseudo_header_sum(&headers[network..], last.protocol(), length - transport);
    put(headers, transport + checksum_position(offload), sum);
}
