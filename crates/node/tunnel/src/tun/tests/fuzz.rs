//! Fuzzes the splitting of a pod's frames, and the merging of a peer's packets.

use pontoon_test_support::fuzz_target;

use super::{PLAIN, POD, POD_IPV6, Sample, packets, split_all};
use crate::tun::merge::merge;
use crate::tun::segment::Offload;
use crate::tun::split::split;

const LIMITS: [Offload; 3] = [Offload::Tcp, Offload::Udp, Offload::TcpInVxlan];

fuzz_target!(tunnel_frames, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for first in [PLAIN, Sample { is_ipv6: true, ..PLAIN }, POD, POD_IPV6] {
        let packets = packets(&Sample { length: 10, ..first }.stream(3));
        let merged = LIMITS.iter().filter_map(|limit| merge(&packets, *limit));
        seeds.extend(merged.map(|merged| [merged.headers, merged.payloads.concat()].concat()));
        seeds.push(packets[..2].concat());
    }
    seeds
}

/// The input is used as two packets, and as a frame, whose packets then have valid checksums.
fn tunnel_frames(input: &[u8]) -> bool {
    let (first, second) = input.split_at(input.len().div_ceil(2));
    check_merging(&[first, second]);

    let mut packets = Vec::new();
    let is_valid = split(&mut input.to_vec(), &mut packets).is_some();
    check_merging(&Vec::from_iter(packets.iter().map(|packet| &packet[..])));
    is_valid
}

/// A merged frame splits into packets with the lengths and the data that went in.
fn check_merging(packets: &[&[u8]]) {
    for merged in LIMITS.iter().filter_map(|limit| merge(packets, *limit)) {
        let restored = split_all(&mut [merged.headers, merged.payloads.concat()].concat());
        assert_eq!(restored.len(), merged.payloads.len());
        for ((after, before), payload) in restored.iter().zip(packets).zip(merged.payloads) {
            assert!(after.len() == before.len() && after.ends_with(payload));
        }
    }
}
