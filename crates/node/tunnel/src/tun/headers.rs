//! The fields of packets and frames that splitting and merging change.

use tun_rs::checksum;

pub(super) const IPV4_BYTES: usize = 20;
pub(super) const IPV6_BYTES: usize = 40;
pub(super) const UDP_BYTES: usize = 8;
pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;
/// Positions in the headers of TCP and UDP.
pub(super) const TCP_CHECKSUM: usize = 16;
pub(super) const UDP_LENGTH: usize = 4;
pub(super) const UDP_CHECKSUM: usize = 6;

/// From the kernel's `virtio_net.h`: a flag, a bit of `gso_type`, and the positions of two fields.
pub(super) const NEEDS_CHECKSUM: u8 = 1;
pub(super) const IN_TUNNEL: u8 = 0x20;
pub(super) const OUTER_TRANSPORT: usize = 20;
pub(super) const INNER_NETWORK: usize = 22;

pub(super) fn get(header: &[u8], position: usize) -> u16 {
    u16::from_be_bytes([header[position], header[position + 1]])
}

pub(super) fn put(header: &mut [u8], position: usize, value: u16) {
    header[position..position + 2].copy_from_slice(&value.to_be_bytes());
}

pub(super) fn is_ipv6(ip: &[u8]) -> bool {
    ip[0] >> 4 == 6
}

pub(super) fn tcp_header_bytes(tcp: &[u8]) -> Option<usize> {
    Some(usize::from(tcp.get(12)? >> 4) * 4).filter(|bytes| *bytes >= 20)
}

/// The part of a checksum that is about the IP header. `length` is that of TCP or UDP.
pub(super) fn pseudo_header_sum(ip: &[u8], protocol: u8, length: usize) -> u16 {
    let addresses = if is_ipv6(ip) { &ip[8..IPV6_BYTES] } else { &ip[12..IPV4_BYTES] };
    checksum(addresses, u64::from(protocol) + length as u64)
}

/// Makes an IP header without options fit a packet of this length.
pub(super) fn set_ip_length(ip: &mut [u8], length: usize) {
    if is_ipv6(ip) {
        put(ip, 4, (length - IPV6_BYTES) as u16);
    } else {
        put(ip, 2, length as u16);
        put(ip, 10, 0);
        put(ip, 10, !checksum(&ip[..IPV4_BYTES], 0));
    }
}

/// The same for headers of IPv4 and UDP, which is left without a checksum.
pub(super) fn set_udp_length(headers: &mut [u8], length: usize) {
    set_ip_length(headers, length);
    put(headers, IPV4_BYTES + UDP_LENGTH, (length - IPV4_BYTES) as u16);
    put(headers, IPV4_BYTES + UDP_CHECKSUM, 0);
}
