//! Fuzzes the packets that arrive at a probe endpoint.

use std::net::Ipv4Addr;

use pontoon_test_support::fuzz_target;

use super::{Arrival, Kind, Probe};

fuzz_target!(probe_packets, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let address = Ipv4Addr::new(10, 244, 0, 254);
    let encode =
        |kind| Probe { to: address, id: 40_000, kind, is_direct: false }.encode(address, 0);
    [Kind::SMALL_ECHO, Kind::Syn, Kind::Ack, Kind::Datagram].map(encode).to_vec()
}

/// Only the beginning of a packet is read, so further bytes must not change its meaning.
fn probe_packets(input: &[u8]) -> bool {
    let arrival = Arrival::decode(input);
    if let Some(of_beginning) = Arrival::decode(&input[..input.len() / 2]) {
        assert_eq!(Some(of_beginning), arrival);
    }
    arrival.is_some()
}
