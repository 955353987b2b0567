//! Tests of whole clusters, simulated in virtual time, and of damaged messages.
//!
//! Times are in milliseconds, and nodes are identified by their index:
//! `GossipCluster::joined(5, 11)` is a cluster of the nodes 0 to 4, whose random events are
//! determined by the seed 11, and `cluster.join(2, 1)` lets node 2 join through node 1.

mod cluster;
mod forged;

use std::collections::BTreeMap;
use std::time::Duration;

use self::cluster::{Crash, GossipCluster, name};
use crate::engine::{EngineAction, EngineConfig, GossipEngine};
use crate::exchange::{PeerState, SwimState};
use crate::member::{GossipMember, GossipStatus, MemberMeta};
use crate::tuning::REAP_AFTER_MS;

const HOUR_MS: u64 = 3_600_000;

/// Crashes a random node. Returns after how many milliseconds each other node has detected it,
/// sorted.
fn detection_times(size: usize, seed: u64, crash: Crash) -> Vec<u64> {
    let mut cluster = GossipCluster::joined(size, seed);
    // So that the node crashes at a random point of the probe interval.
    let pause = cluster.random(0..3000);
    cluster.run(pause);
    let crashed = cluster.random(0..size as u64) as usize;
    cluster.crash(crashed, crash);
    let (start, history_start) = (cluster.now, cluster.history.len());
    cluster.run_until("the failure is detected", 20_000, |cluster| {
        cluster.all_see(crashed, GossipStatus::Failed)
    });
    let history = cluster.history[history_start..].iter();
    let failures = history.filter(|change| change.status == GossipStatus::Failed);
    let mut times: Vec<u64> = failures
        .inspect(|change| assert_eq!(change.member, crashed))
        .map(|change| change.time - start)
        .collect();
    times.sort_unstable();
    assert_eq!(times.len(), size - 1, "each other node detects it once");
    times
}

/// Simulates the crash of a random node in `simulations` clusters, and asserts that all other nodes
/// detect it within `limit` milliseconds.
fn assert_detected(crash: Crash, size: usize, simulations: u64, limit: u64) {
    let mut all: Vec<u64> =
        (0..simulations).flat_map(|seed| detection_times(size, seed, crash)).collect();
    all.sort_unstable();
    let (median, worst) = (all[all.len() / 2], all[all.len() - 1]);
    println!("{size} nodes, {} detections: median {median} ms, worst {worst} ms", all.len());
    assert!(worst <= limit, "{size} nodes: worst {worst} ms");
}

#[test]
fn a_machine_failure_is_detected_within_seconds() {
    for (size, simulations, limit) in
        [(2, 40, 3_000), (3, 40, 3_000), (7, 20, 3_000), (50, 3, 5_000)]
    {
        assert_detected(Crash::Machine, size, simulations, limit);
    }
}

#[test]
fn a_process_crash_is_detected_sooner() {
    let (size, simulations, limit) = (3, 40, 2_200);
    assert_detected(Crash::Process, size, simulations, limit);
}

#[test]
fn simultaneous_failure_of_half_the_cluster_is_detected() {
    let mut cluster = GossipCluster::joined(10, 5);
    let crashed = [1, 3, 5, 7, 9];
    for node in crashed {
        cluster.crash(node, Crash::Machine);
    }
    let all_detected = |cluster: &GossipCluster| {
        crashed.iter().all(|node| cluster.all_see(*node, GossipStatus::Failed))
    };
    cluster.run_until("all failures are detected", 10_000, all_detected);
    assert!(cluster.all_see_all(GossipStatus::Alive), "no false positives");
}

#[test]
fn cpu_starvation_and_packet_loss_cause_no_false_positives() {
    for seed in 0..6 {
        let mut cluster = GossipCluster::joined(5, seed);
        cluster.loss = 0.1;
        for _ in 0..300 {
            // Each process stalls repeatedly for up to three seconds, several at the same time.
            for node in 0..5 {
                let (percent, ms) = (cluster.random(0..100), cluster.random(50..3000));
                if percent < 15 && !cluster.is_stalled(node) {
                    cluster.stall(node, ms);
                }
            }
            cluster.run(400);
        }
        assert_eq!(cluster.ever_seen(GossipStatus::Failed), [].into(), "seed {seed}");
        let suspected = cluster.ever_seen(GossipStatus::Suspect).len();
        assert!(suspected > 0, "the load is too low to test anything");
        cluster.loss = 0.0;
        cluster.run_until("all nodes are alive again", 10_000, |cluster| {
            cluster.all_see_all(GossipStatus::Alive)
        });
    }
}

#[test]
fn failures_are_detected_on_a_cpu_starved_cluster() {
    let mut cluster = GossipCluster::joined(5, 11);
    cluster.crash(4, Crash::Machine);
    for _ in 0..40 {
        for node in 0..4 {
            let (percent, ms) = (cluster.random(0..100), cluster.random(50..500));
            if percent < 30 {
                cluster.stall(node, ms);
            }
        }
        cluster.run(250);
    }
    cluster.run_until("the failure is detected", 5_000, |cluster| {
        cluster.all_see(4, GossipStatus::Failed)
    });
    assert!(cluster.ever_seen(GossipStatus::Failed).iter().all(|(_, member)| *member == 4));
}

#[test]
fn a_hung_process_is_marked_failed() {
    let mut cluster = GossipCluster::joined(3, 1);
    let longer_than_the_test = 1_000_000;
    cluster.stall(2, longer_than_the_test);
    let detected = |cluster: &GossipCluster| {
        (0..2).all(|node| cluster.status(node, 2) == Some(GossipStatus::Failed))
    };
    let elapsed = cluster.run_until("the failure is detected", 15_000, detected);
    assert!(elapsed > 4_000, "the suspicion is extended while the kernel accepts connections");
}

#[test]
fn partitions_heal() {
    let mut worst = 0;
    for (seed, size, separated_nodes) in
        [(0, 3, 1), (1, 3, 1), (2, 5, 2), (3, 9, 4), (4, 9, 1), (5, 20, 10)]
    {
        let mut cluster = GossipCluster::joined(size, seed);
        let separated: Vec<usize> = (0..separated_nodes).collect();
        cluster.partition(&separated);
        let is_detected = |cluster: &GossipCluster| {
            (0..size).all(|observer| {
                (0..size).all(|member| {
                    let can_reach = separated.contains(&observer) == separated.contains(&member);
                    cluster.status(observer, member)
                        == Some(if can_reach { GossipStatus::Alive } else { GossipStatus::Failed })
                })
            })
        };
        cluster.run_until("each side sees the other as failed", 30_000, is_detected);
        let pause = cluster.random(20_000..40_000);
        cluster.run(pause);
        cluster.partition(&[]);
        let healed = |cluster: &GossipCluster| cluster.all_see_all(GossipStatus::Alive);
        let elapsed = cluster.run_until("all nodes see each other again", 5_000, healed);
        worst = worst.max(elapsed);
        // Old information about failures must not return.
        let history_start = cluster.history.len();
        cluster.run(30_000);
        let later = &cluster.history[history_start..];
        assert!(later.iter().all(|change| change.status != GossipStatus::Failed), "{later:?}");
    }
    println!("healed within {worst} ms");
}

#[test]
fn a_restarted_node_updates_its_address() {
    // It restarts before or after the others notice that it has crashed.
    for failure_is_detected in [false, true] {
        let mut cluster = GossipCluster::joined(4, 3);
        cluster.crash(2, Crash::Process);
        if failure_is_detected {
            cluster.run_until("the failure is detected", 5_000, |cluster| {
                cluster.all_see(2, GossipStatus::Failed)
            });
        }
        cluster.restart(2);
        cluster.join(2, 1);
        let address = cluster.address(2);
        let is_back = |cluster: &mut GossipCluster| {
            (0..4).all(|observer| {
                cluster.on(observer, |engine, _| {
                    let members = engine.members();
                    let restarted = members.iter().find(|member| member.name == name(2)).unwrap();
                    (restarted.address, restarted.status) == (address, GossipStatus::Alive)
                })
            })
        };
        cluster.run(1_000);
        assert!(is_back(&mut cluster), "failure was detected: {failure_is_detected}");
        cluster.run(30_000);
        assert!(is_back(&mut cluster) && cluster.all_see_all(GossipStatus::Alive));
    }
}

#[test]
fn a_node_rejoins_after_its_clock_went_backwards() {
    let mut cluster = GossipCluster::joined(3, 8);
    cluster.crash(1, Crash::Process);
    // The generation is the time of the start, so the new identity has a lower one than the
    // previous.
    cluster.now -= 500_000;
    cluster.restart(1);
    cluster.now += 500_000;
    cluster.join(1, 0);
    cluster.run(3_000);
    assert!(cluster.all_see_all(GossipStatus::Alive));
}

#[test]
fn leaving_nodes_are_never_marked_failed() {
    for size in [2, 5, 30] {
        let mut cluster = GossipCluster::joined(size, 9);
        // The process ends soon after the node has left.
        cluster.leave(1);
        cluster.run(20);
        cluster.crash(1, Crash::Process);
        cluster.run_until("all nodes see that it has left", 3_000, |cluster| {
            cluster.all_see(1, GossipStatus::Left)
        });
        cluster.run(60_000);
        assert!(cluster.all_see(1, GossipStatus::Left));
        assert_eq!(cluster.ever_seen(GossipStatus::Failed), [].into());
        cluster.restart(1);
        cluster.join(1, 0);
        cluster.run(2_000);
        assert!(cluster.all_see_all(GossipStatus::Alive), "it can join again");
    }
}

#[test]
fn force_leave_removes_only_failed_nodes() {
    let mut cluster = GossipCluster::joined(5, 4);
    cluster.crash(3, Crash::Machine);
    cluster.run_until("the failure is detected", 5_000, |cluster| {
        cluster.all_see(3, GossipStatus::Failed)
    });
    assert!(cluster.on(0, |engine, now| engine.force_leave(now, &name(3))));
    cluster.run_until("all nodes see it as left", 3_000, |cluster| {
        cluster.all_see(3, GossipStatus::Left)
    });
    assert!(!cluster.on(0, |engine, now| engine.force_leave(now, "nobody")));
    assert!(!cluster.on(0, |engine, now| engine.force_leave(now, &name(0))));
    assert!(cluster.on(0, |engine, now| engine.force_leave(now, &name(4))));
    cluster.run(5_000);
    assert!(cluster.all_see(4, GossipStatus::Alive), "a live node rejoins");
}

#[test]
fn metadata_is_broadcast_to_all_nodes() {
    let mut cluster = GossipCluster::joined(12, 2);
    let tags = BTreeMap::from([("zone".to_owned(), "z".repeat(400))]);
    let meta = MemberMeta { role: "manager".into(), version: "2".into(), tags };
    cluster.on(7, |engine, now| engine.set_meta(now, meta.clone()));
    cluster.run(3_000);
    for observer in 0..12 {
        let members = cluster.on(observer, |engine, _| engine.members());
        let changed: Option<&GossipMember> = members.iter().find(|member| member.name == name(7));
        assert_eq!(*changed.unwrap().meta, meta, "at node {observer}");
    }
}

#[test]
fn rounds_of_gossip_pause_without_news() {
    let mut cluster = GossipCluster::joined(3, 6);
    cluster.run(20_000);
    assert!(cluster.on(0, |engine, _| engine.next_round.is_some()), "all is known");
    cluster.on(0, |engine, now| engine.set_meta(now, MemberMeta::default()));
    assert!(cluster.on(0, |engine, _| engine.next_round.is_none()), "there is news");
}

#[test]
fn probes_change_nothing_that_is_published() {
    let mut cluster = GossipCluster::joined(4, 6);
    cluster.run(20_000);
    // Each member is probed several times.
    for _ in 0..100 {
        cluster.run(50);
        assert!(!cluster.on(0, |engine, _| engine.has_news()));
    }
}

#[test]
fn a_node_joins_once_its_seed_is_up() {
    let mut cluster = GossipCluster::new(2, 7);
    // The partition stands for a seed that is down: a restarted node would have another address.
    cluster.partition(&[1]);
    cluster.join(1, 0);
    cluster.run(120_000);
    assert_eq!(cluster.status(0, 1), None);
    cluster.partition(&[]);
    cluster.run_until("both nodes see each other", 20_000, |cluster| {
        cluster.all_see_all(GossipStatus::Alive)
    });
}

#[test]
fn failed_nodes_are_reaped_after_three_days() {
    let mut cluster = GossipCluster::joined(2, 12);
    cluster.crash(1, Crash::Machine);
    cluster.run(70 * HOUR_MS);
    assert_eq!(cluster.status(0, 1), Some(GossipStatus::Failed));
    cluster.run(3 * HOUR_MS);
    assert_eq!(cluster.status(0, 1), None);
}

#[test]
fn the_record_of_a_reaped_node_does_not_return() {
    let mut state = engine("bb").full_state();
    for (age_ms, expected) in [(REAP_AFTER_MS - 1, 2), (REAP_AFTER_MS, 1)] {
        let dead = &mut state.members[0];
        (dead.state, dead.age_ms) = (SwimState::Down, age_ms);
        let mut node = engine("a");
        node.merge(ms(2_000), state.clone());
        assert_eq!(node.full_state().records.len(), expected, "dead for {age_ms} ms");
    }
}

#[test]
fn nodes_estimate_round_trip_times() {
    // Two sites with two nodes each, 30 ms apart, and a node between them.
    const POSITION_MS: [i64; 5] = [0, 0, 30, 30, 12];
    let mut cluster = GossipCluster::joined(5, 13);
    cluster.latency = |a, b| POSITION_MS[a].abs_diff(POSITION_MS[b]);
    cluster.run(180_000);
    let coordinates: Vec<_> =
        (0..5).map(|node| cluster.on(node, |engine, _| engine.coordinates())).collect();
    for (a, b) in (0..5).flat_map(|a| (0..a).map(move |b| (a, b))) {
        // The random delay is 2 ms each way on average.
        let real = 2 * (POSITION_MS[a].abs_diff(POSITION_MS[b]) + 2);
        for by_name in &coordinates {
            let estimate = by_name[&name(a)].round_trip(&by_name[&name(b)]).as_millis() as u64;
            assert!(
                estimate.abs_diff(real) <= 3 + real / 10,
                "{a} {b}: estimated {estimate} ms, really {real} ms"
            );
        }
    }
    cluster.crash(2, Crash::Machine);
    cluster.run_until("the failure is detected", 5_000, |cluster| {
        cluster.all_see(2, GossipStatus::Failed)
    });
    let remaining = cluster.on(0, |engine, _| engine.coordinates());
    assert_eq!(remaining.into_keys().collect::<Vec<_>>(), [0, 1, 3, 4].map(name));
}

#[test]
fn simulations_are_deterministic() {
    let history = |seed| {
        let mut cluster = GossipCluster::joined(6, seed);
        cluster.loss = 0.2;
        cluster.stall(2, 1500);
        cluster.run(5_000);
        cluster.crash(0, Crash::Machine);
        cluster.run(5_000);
        cluster.history
    };
    assert_eq!(history(1), history(1));
    assert_ne!(history(1), history(2));
}

fn ms(time: u64) -> Duration {
    Duration::from_millis(time)
}

/// An engine outside of a simulated cluster. Its address depends on the length of its name.
fn engine(name: &str) -> GossipEngine {
    GossipEngine::new(EngineConfig {
        name: name.into(),
        address: ([10, 0, 0, name.len() as u8], 7946).into(),
        meta: MemberMeta::default(),
        slowdown: 1,
        now: ms(1_000),
        seed: 1,
    })
}

#[test]
fn a_merge_looks_only_at_members_with_news() {
    let (mut a, b) = (engine("a"), engine("bb"));
    let with_news = |a: &GossipEngine, change: fn(&mut PeerState)| {
        let mut members = b.full_state().members;
        members.iter_mut().for_each(change);
        a.without_known(members).len()
    };
    assert_eq!(with_news(&a, |_| {}), 1);
    a.merge(ms(1_000), b.full_state());
    assert_eq!(with_news(&a, |_| {}), 0);
    assert_eq!(with_news(&a, |member| member.incarnation += 1), 1);
    assert_eq!(with_news(&a, |member| member.id.generation += 1), 1);
    assert_eq!(with_news(&a, |member| member.state = SwimState::Suspect), 1);
}

#[test]
fn a_joining_node_does_not_gossip_what_a_large_cluster_knows() {
    let (mut seed, mut joining) = (engine("seed"), engine("joining"));
    for index in 0..50 {
        seed.merge(ms(1_000), engine(&name(index)).full_state());
    }

    joining.merge(ms(1_000), seed.full_state());

    assert_eq!(joining.records.lock().all().count(), 52);
    assert!(joining.foca.custom_broadcast_backlog() <= 1, "only its own record");
    assert!(joining.members().is_sorted_by_key(|member| member.name.clone()));
}

/// The datagrams that one node sends to another in three seconds, and its encoded full state.
fn valid_messages() -> (Vec<Vec<u8>>, Vec<u8>) {
    let (mut a, mut b) = (engine("a"), engine("bb"));
    b.merge(ms(1_000), a.full_state());
    a.merge(ms(1_000), b.full_state());
    let mut messages = Vec::new();
    for now in (1_000..4_000).step_by(50) {
        a.tick(ms(now));
        while let Some(action) = a.take_action() {
            if let EngineAction::Send { data, .. } = action {
                b.handle_datagram(ms(now), &data);
                messages.push(data.to_vec());
            }
        }
    }
    (messages, a.full_state().encode())
}

proptest::proptest! {
    #[test]
    fn random_and_damaged_messages_never_panic(random in proptest::collection::vec(proptest::num::u8::ANY, 0..200), at in 0usize..10_000, bit in 0u8..8) {
        let (messages, state) = valid_messages();
        let mut target = engine("bb");
        target.handle_datagram(ms(2_000), &random);
        for message in &messages {
            let mut damaged = message.clone();
            let at = at % damaged.len();
            damaged[at] ^= 1 << bit;
            target.handle_datagram(ms(2_000), &damaged);
            target.handle_datagram(ms(2_000), &message[..at]);
        }
        let mut damaged = state;
        let at = at % damaged.len();
        damaged[at] ^= 1 << bit;
        for bytes in [&damaged[..], &random[..]] {
            if let Some(state) = crate::exchange::FullState::decode(bytes) {
                target.merge(ms(2_000), state);
            }
        }
        for now in (2_000..6_000).step_by(100) {
            target.tick(ms(now));
        }
    }
}
