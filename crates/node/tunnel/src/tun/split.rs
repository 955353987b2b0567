//! Splits a frame into packets. `tun_rs` segments TCP and UDP, and this repeats VXLAN's headers.

use bytes::BytesMut;
use gotatun::packet::Packet;
use pontoon_network::tun_offloads::HEADER_BYTES;
use tun_rs::{VIRTIO_NET_HDR_GSO_UDP_L4, VirtioNetHdr, checksum, gso_split};

use super::headers::{
    IN_TUNNEL, INNER_NETWORK, IPV4_BYTES, NEEDS_CHECKSUM, UDP, UDP_BYTES, UDP_CHECKSUM, get,
    is_ipv6, pseudo_header_sum, put, set_udp_length, tcp_header_bytes,
};

/// Appends the packets of a frame, with complete checksums. `None` if the frame is malformed.
pub(super) fn split(frame: &mut [u8], packets: &mut Vec<Packet>) -> Option<()> {
    let (fields, packet) = frame.split_first_chunk_mut::<HEADER_BYTES>()?;
    let mut header = VirtioNetHdr::decode(fields).ok()?;
    if header.gso_type == 0 {
        if header.flags & NEEDS_CHECKSUM != 0 {
            complete_checksum(packet.get_mut(header.csum_start.into()..)?, header.csum_offset)?;
        }
        packets.push(Packet::copy_from(&*packet));
        return Some(());
    }
    if header.gso_type & IN_TUNNEL == 0 {
        packets.extend(segments(header, packet, 0)?);
        return Some(());
    }

    let inner_start = u16::from_le_bytes([fields[INNER_NETWORK], fields[INNER_NETWORK + 1]]);
    let (outer, inner) = packet.split_at_mut_checked(inner_start.into())?;
    if outer.len() < IPV4_BYTES + UDP_BYTES || is_ipv6(outer) {
        return None;
    }
    header.gso_type &= !IN_TUNNEL;
    header.csum_start = header.csum_start.checked_sub(inner_start)?;

    for mut segment in segments(header, inner, outer.len())? {
        set_udp_length(outer, segment.len());
        segment[..outer.len()].copy_from_slice(outer);
        // Receivers without the offloads for VXLAN merge only packets with a checksum.
        set_udp_checksum(&mut segment)?;
        packets.push(segment);

        let identification = get(outer, 4);
        put(outer, 4, identification.wrapping_add(1));
    }
    Some(())
}

/// The segments of a packet of TCP or UDP, each after `room` free bytes.
fn segments(mut header: VirtioNetHdr, packet: &mut [u8], room: usize) -> Option<Vec<Packet>> {
    // The kernel's `hdr_len` may include data.
    let transport = usize::from(header.csum_start);
    let data_start = match header.gso_type {
        VIRTIO_NET_HDR_GSO_UDP_L4 => transport + UDP_BYTES,
        _ => transport + tcp_header_bytes(packet.get(transport..)?)?,
    };
    header.hdr_len = data_start.try_into().ok()?;

    let size = usize::from(header.gso_size).max(1);
    let count = packet.len().checked_sub(data_start)?.div_ceil(size);
    let mut buffers: Vec<_> =
        (0..count).map(|_| BytesMut::zeroed(room + data_start + size)).collect();
    let mut lengths = vec![0; count];
    let is_ipv6 = is_ipv6(packet);
    gso_split(packet, header, &mut buffers, &mut lengths, room, is_ipv6).ok()?;

    let segments = buffers.into_iter().zip(lengths).map(|(mut buffer, length)| {
        buffer.truncate(room + length);
        Packet::from_bytes(buffer)
    });
    Some(segments.collect())
}

fn set_udp_checksum(packet: &mut [u8]) -> Option<()> {
    let (ip, udp) = packet.split_at_mut(IPV4_BYTES);
    put(udp, UDP_CHECKSUM, pseudo_header_sum(ip, UDP, udp.len()));
    complete_checksum(udp, UDP_CHECKSUM as u16)
}

/// The field at `position` has the sum of the pseudo-header.
fn complete_checksum(transport: &mut [u8], position: u16) -> Option<()> {
    // For UDP, zero would mean that there is no checksum, which IPv6 forbids.
    let sum = match !checksum(transport, 0) {
        0 => u16::MAX,
        sum => sum,
    };
    *transport.get_mut(position.into()..)?.first_chunk_mut()? = sum.to_be_bytes();
    Some(())
}
