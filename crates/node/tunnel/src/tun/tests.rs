//! Splitting restores the packets that were merged, and no others are merged.

mod fuzz;

use pontoon_network::tun_offloads::HEADER_BYTES;
use tun_rs::{VirtioNetHdr, checksum};

use super::headers::{NEEDS_CHECKSUM, TCP, UDP, put};
use super::merge::merge;
use super::segment::Offload;
use super::split::split;

const ACK: u8 = 0x10;
const ACK_PSH: u8 = 0x18;
const ACK_FIN: u8 = 0x11;

/// A segment of TCP, in VXLAN if it has a VNI.
#[derive(Clone, Copy, Debug)]
struct Sample {
    vni: Option<u8>,
    is_ipv6: bool,
    port: u8,
    identification: u16,
    sequence: u32,
    flags: u8,
    length: usize,
}

const PLAIN: Sample = Sample {
    vni: None,
    is_ipv6: false,
    port: 80,
    identification: u16::MAX,
    sequence: u32::MAX - 1_500,
    flags: ACK,
    length: 1_000,
};
const POD: Sample = Sample { vni: Some(1), ..PLAIN };
const POD_IPV6: Sample = Sample { is_ipv6: true, ..POD };

impl Sample {
    fn next(self) -> Self {
        let sequence = self.sequence.wrapping_add(self.length as u32);
        Self { sequence, identification: self.identification.wrapping_add(1), ..self }
    }

    fn stream(self, count: usize) -> Vec<Self> {
        std::iter::successors(Some(self), |sample| Some(sample.next())).take(count).collect()
    }

    fn packet(&self) -> Vec<u8> {
        let mut tcp = vec![9, 9, 0, self.port];
        tcp.extend(self.sequence.to_be_bytes());
        tcp.extend([0, 0, 0, 1, 0x60, self.flags, 1, 0, 0, 0, 0, 0, 1, 1, 1, 1]);
        tcp.extend(self.sequence.to_be_bytes().iter().cycle().take(self.length));
        let inner = self.in_ip(self.is_ipv6, TCP, tcp);
        let Some(vni) = self.vni else { return inner };

        let mut udp = vec![9, 9, 0x12, 0xb5, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, vni, 0];
        put(&mut udp, 4, 30 + inner.len() as u16);
        udp.extend([2; 12]);
        udp.extend(if self.is_ipv6 { [0x86, 0xdd] } else { [8, 0] });
        udp.extend(inner);
        self.in_ip(false, UDP, udp)
    }

    fn in_ip(&self, is_ipv6: bool, protocol: u8, mut transport: Vec<u8>) -> Vec<u8> {
        let addresses: Vec<u8> = (0..if is_ipv6 { 32 } else { 8 }).collect();
        let length = transport.len() as u16;
        let summed = [&addresses[..], &[0, protocol], &length.to_be_bytes(), &transport].concat();
        put(&mut transport, if protocol == TCP { 16 } else { 6 }, !checksum(&summed, 0));

        if is_ipv6 {
            let [high, low] = length.to_be_bytes();
            return [vec![0x60, 0, 0, 0, high, low, protocol, 64], addresses, transport].concat();
        }
        let mut ip = [vec![0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, protocol, 0, 0], addresses].concat();
        put(&mut ip, 2, 20 + length);
        put(&mut ip, 4, self.identification);
        let sum = checksum(&ip, 0);
        put(&mut ip, 10, !sum);
        [ip, transport].concat()
    }
}

fn packets(samples: &[Sample]) -> Vec<Vec<u8>> {
    samples.iter().map(Sample::packet).collect()
}

fn split_all(frame: &mut [u8]) -> Vec<Vec<u8>> {
    let mut packets = Vec::new();
    split(frame, &mut packets).unwrap();
    packets.iter().map(|packet| packet.to_vec()).collect()
}

/// How many packets are in the first frame. Asserts that splitting restores them.
fn merged_count(samples: &[Sample], limit: Offload) -> usize {
    let packets = packets(samples);
    let Some(merged) = merge(&packets, limit) else { return 1 };
    let count = merged.payloads.len();

    let mut frame = [merged.headers, merged.payloads.concat()].concat();
    assert!(split_all(&mut frame) == packets[..count], "{limit:?} {samples:?}");
    count
}

#[test]
fn a_stream_is_merged_as_far_as_the_kernel_allows() {
    for (first, limit, expected) in [
        (PLAIN, Offload::Tcp, Some(Offload::Tcp)),
        (PLAIN, Offload::TcpInVxlan, Some(Offload::Tcp)),
        (POD, Offload::Tcp, None),
        (POD, Offload::Udp, Some(Offload::Udp)),
        (POD, Offload::TcpInVxlan, Some(Offload::TcpInVxlan)),
        (POD_IPV6, Offload::TcpInVxlan, Some(Offload::TcpInVxlan)),
    ] {
        let mut stream = first.stream(5);
        (stream[4].flags, stream[4].length) = (ACK_PSH, 333);

        assert_eq!(merge(&packets(&stream), limit).map(|merged| merged.offload), expected);
        assert_eq!(merged_count(&stream, limit), if expected.is_some() { 5 } else { 1 });
    }
}

#[test]
fn a_frame_ends_where_its_flow_does_not_simply_go_on() {
    let second = POD.next();
    for (second, expected) in [
        (second, 3),
        (Sample { flags: ACK_PSH, ..second }, 2),
        (Sample { length: 999, ..second }, 2),
        (Sample { length: 1_001, ..second }, 1),
        (Sample { length: 0, ..second }, 1),
        (Sample { flags: ACK_FIN, ..second }, 1),
        (Sample { port: 81, ..second }, 1),
        (second.next(), 1),
        (POD, 1),
    ] {
        let count = merged_count(&[POD, second, second.next()], Offload::TcpInVxlan);
        assert_eq!(count, expected, "{second:?}");
    }
}

#[test]
fn packets_of_two_networks_stay_apart() {
    for limit in [Offload::Udp, Offload::TcpInVxlan] {
        assert_eq!(merged_count(&[POD, Sample { vni: Some(2), ..POD.next() }], limit), 1);
    }
}

#[test]
fn a_frame_has_at_most_64_segments_and_64_kib() {
    for (length, expected) in [(100, 64), (1_300, 50)] {
        let stream = Sample { length, ..POD }.stream(70);
        assert_eq!(merged_count(&stream, Offload::TcpInVxlan), expected);
    }
}

#[test]
fn a_damaged_or_truncated_packet_stays_alone() {
    // WireGuard vouches for the outer headers, which the peer itself has made.
    const OUTER_CHECKSUM: [usize; 2] = [26, 27];

    for first in [PLAIN, POD, POD_IPV6] {
        let intact = packets(&Sample { length: 10, ..first }.stream(2));
        for position in (0..intact[0].len()).filter(|at| !OUTER_CHECKSUM.contains(at)) {
            for (index, limit) in
                [(0, Offload::TcpInVxlan), (1, Offload::TcpInVxlan), (1, Offload::Udp)]
            {
                let mut pair = intact.clone();
                pair[index][position] ^= 0x20;
                assert!(merge(&pair, limit).is_none(), "{first:?} {position}");

                pair[index].truncate(position);
                assert!(merge(&pair, limit).is_none(), "{first:?} {position}");
            }
        }
    }
}

#[test]
fn a_single_packet_gets_its_checksum_which_is_never_zero() {
    let header =
        VirtioNetHdr { flags: NEEDS_CHECKSUM, csum_start: 2, csum_offset: 2, ..Default::default() };
    for (data, expected) in [(0xf0, [0, 0x0e]), (0xfe, [0xff, 0xff])] {
        let mut frame = [&[0; HEADER_BYTES][..], &[7, 7, 0xff, data, 0, 1]].concat();
        header.encode(&mut frame).unwrap();
        assert_eq!(split_all(&mut frame)[0][4..], expected);
    }
}

#[test]
fn udp_is_merged_from_linux_6_8_5_on() {
    for release in ["5.15.0-119-generic", "6.1.112+", "6.8.0-45-generic", "6.8.4", "6.8-9", ""] {
        assert_eq!(Offload::for_kernel(release), Offload::Tcp, "{release}");
    }
    for release in ["6.8.5", "6.8.12-4-pve", "6.12.43+deb13-amd64", "6.10-rc1", "7.0.0"] {
        assert_eq!(Offload::for_kernel(release), Offload::Udp, "{release}");
    }
}
