//! What probers conclude on networks with faults.

use std::time::Duration;

use super::simulation::{FULL, HEALTHY, Link, OTHER_ADDRESSES, Simulation};
use crate::packet::{Kind, Probe};
use crate::{Choice, Fault, MTU_MIN};

const CLOSED: Link = Link { is_open: false, ..HEALTHY };

fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    let all = (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to)
}

#[test]
fn each_drawn_fault_heals_or_is_reported_with_its_direction() {
    for seed in 0..300 {
        let mut network = Simulation::new(seed, 4, 4);
        network.loss_percent = 1;
        let healthy_seconds = network.draw(20);
        network.run(healthy_seconds.into());
        for pair in pairs(4) {
            let link = match network.draw(6) {
                0 => CLOSED,
                1 => Link { mtu: 500 + network.draw(FULL - 500), ..HEALTHY },
                _ => HEALTHY,
            };
            network.links.insert(pair, link);
        }

        network.run(18);
        for _ in 0..10 {
            for (from, to) in pairs(4) {
                let (there, back) = (network.link(from, to), network.link(to, from));
                let mtu = there.mtu.min(back.mtu);
                let expected = match there.is_open && back.is_open {
                    true => (mtu < MTU_MIN).then_some(Fault::TooNarrow),
                    false => Some(Fault::Cut { hears_peer: Some(back.is_open) }),
                };
                assert_eq!(network.fault(from, to), expected, "seed {seed}, {from} to {to}");
                if expected.is_none() {
                    assert_eq!(network.choice(from, to).mtu.unwrap_or(FULL), mtu, "seed {seed}");
                }
            }
            network.run(11);
        }
    }
}

#[test]
fn loss_queues_stalls_and_restarts_change_nothing() {
    for (loss_percent, round_trip_ms) in [(1, 0), (10, 0), (1, 2_000)] {
        let mut network = Simulation::new(1, 3, 3);
        network.loss_percent = loss_percent;
        network.round_trip = Duration::from_millis(round_trip_ms);

        for _ in 0..20_000 {
            match network.draw(200) {
                0 => network.probers[0] = network.start(0),
                1 => network.now += Duration::from_secs(60),
                _ => network.run(1),
            }
            for (from, to) in pairs(3) {
                let choice = Choice { is_direct: false, ..network.choice(from, to) };
                assert_eq!((choice, network.fault(from, to)), (Choice::default(), None));
            }
        }
    }
}

#[test]
fn a_lost_node_is_no_fault_but_its_narrow_path_heals() {
    let mut network = Simulation::new(1, 2, 1);
    (network.lost, network.other_links) = (Some(1), CLOSED);
    network.probers[0] = network.start(0);
    network.run(60);
    assert_eq!((network.fault(0, 1), network.sent), (None, 30));

    network.other_links = Link { mtu: 1_300, ..HEALTHY };
    network.run(10);
    assert_eq!(network.choice(0, 1).mtu, Some(1_300));
}

#[test]
fn a_firewall_that_drops_only_icmp_cuts_nothing() {
    let mut network = Simulation::new(1, 2, 2);
    network.other_links.drops = |probe| matches!(probe.kind, Kind::Echo(_));
    network.run(60);
    assert_eq!((network.choice(0, 1), network.fault(0, 1)), (Choice::default(), None));
}

#[test]
fn both_ends_find_the_addresses_that_work() {
    let addresses = [None, Some(OTHER_ADDRESSES[0]), Some(OTHER_ADDRESSES[1])];
    // How long nothing works, and how long the search may then take.
    for (outage, timeout) in [(0, 20), (7, 20), (101, 260)] {
        for (there, back) in pairs(3).chain([(0, 0), (1, 1), (2, 2)]) {
            let mut network = Simulation::new(1, 2, 2);
            network.other_links = CLOSED;
            network.run(outage);
            network.links.insert((0, 1), Link { address: addresses[there], ..HEALTHY });
            network.links.insert((1, 0), Link { address: addresses[back], ..HEALTHY });
            network.run(timeout);

            let found = [network.choice(0, 1), network.choice(1, 0)];
            let found = found.map(|choice| (choice.address, choice.is_unreachable));
            assert_eq!(found, [(addresses[there], false), (addresses[back], false)], "{outage}");
        }
    }
}

#[test]
fn an_outage_that_ends_leaves_the_pair_at_the_advertised_addresses() {
    for outage in 1..40 {
        let mut network = Simulation::new(1, 2, 2);
        network.other_links = CLOSED;
        network.run(outage);
        network.other_links = Link { takes_any_address: true, ..HEALTHY };
        network.run(5);
        assert_eq!([network.choice(0, 1).address, network.choice(1, 0).address], [None; 2]);
    }
}

#[test]
fn choices_survive_a_restart_and_the_mtu_rises_again() {
    let mut network = Simulation::new(1, 2, 2);
    let address = Some(OTHER_ADDRESSES[0]);
    network.other_links = Link { mtu: 1_300, address, ..HEALTHY };
    network.run(40);

    network.probers[0] = network.start(0);
    let expected = Choice { mtu: Some(1_300), address, is_direct: true, is_unreachable: false };
    for _ in 0..30 {
        assert_eq!(network.choice(0, 1), expected);
        network.run(1);
    }

    network.other_links.mtu = FULL;
    network.run(600);
    assert_eq!(network.choice(0, 1).mtu, None);
}

#[test]
fn a_direct_route_must_carry_every_kind_of_packet() {
    let filters: [fn(&Probe) -> bool; 4] = [
        |probe| probe.is_direct && probe.kind == Kind::Syn,
        |probe| probe.is_direct && probe.kind == Kind::Ack,
        |probe| probe.is_direct && probe.kind == Kind::Datagram,
        |probe| probe.is_direct && probe.kind == Kind::Echo(FULL),
    ];
    for drops in filters {
        let mut network = Simulation::new(1, 2, 2);
        network.run(1);
        assert!(network.choice(0, 1).is_direct);

        network.other_links.drops = drops;
        network.run(12);
        for _ in 0..100 {
            assert_eq!(network.choice(0, 1), Choice::default());
            network.run(1);
        }

        network.other_links = HEALTHY;
        network.run(130);
        assert!(network.choice(0, 1).is_direct);
    }
}

#[test]
fn all_direct_routes_end_soon_after_the_first() {
    let mut network = Simulation::new(1, 250, 1);
    network.run(20);
    assert_eq!(network.probers[0].choices().len(), 249);

    network.other_links.drops = |probe| probe.is_direct;
    network.run(5);
    assert!(network.probers[0].choices().is_empty());
}

#[test]
fn the_number_of_probes_does_not_grow_with_the_cluster() {
    for link in [HEALTHY, CLOSED] {
        let [small, large] = [2_000, 5_000].map(|nodes| {
            let mut network = Simulation::new(1, nodes, 1);
            network.other_links = link;
            network.run(320);
            assert_eq!(network.probers[0].is_isolated(network.now), !link.is_open);

            let last = network.probers[0].measurement(&(nodes - 2).to_string()).unwrap();
            assert_eq!(last.mtu, link.is_open.then_some(FULL), "every peer has its turn");
            network.sent
        });
        assert!(large < small * 11 / 10, "{small} and {large}");
    }
}

#[test]
fn among_many_nodes_the_neighbours_tell_the_direction() {
    let mut network = Simulation::new(1, 5_000, 3);
    network.run(30);
    network.links.extend((0..5_000).map(|from| ((from, 1), CLOSED)));
    network.run(13);
    for neighbour in [0, 2] {
        assert_eq!(network.fault(neighbour, 1), Some(Fault::Cut { hears_peer: Some(true) }));
        assert_eq!(network.fault(1, neighbour), Some(Fault::Cut { hears_peer: Some(false) }));
    }

    network.run(100);
    network.links.clear();
    network.run(5);
    assert!(network.probers[1].choices().is_empty());
}
