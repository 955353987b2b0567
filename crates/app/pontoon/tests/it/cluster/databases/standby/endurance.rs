//! The long runs of a database with a standby, which CI leaves out. They expect an otherwise idle
//! computer.
//!
//! - `PONTOON_STANDBY_FAULTS=100` injects so many [faults](super::faults), each kind once before
//!   any is repeated. `PONTOON_NEMESIS_SEED=N` repeats the random choices of an earlier run.
//! - `PONTOON_STANDBY_BUSY_MINUTES=20` saturates the CPUs for that time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::STARTED;
use super::faults::Target::{Leader, Primary, Standby};
use super::faults::{Fault, Injector, Kind};
use super::pair::{ATTEMPTS, NODES, Pair, deploy_shop};
use super::writers::now;
use crate::cluster::failure::{leader_seen_by, wait_for_leader};
use crate::harness::{require, scenario};
use crate::world::{World, disk_with_room, small_machines, wait_until};

const FAULTS: &str = "PONTOON_STANDBY_FAULTS";
const BUSY_MINUTES: &str = "PONTOON_STANDBY_BUSY_MINUTES";
const BUSY_THREADS_PER_CPU: usize = 4;

/// Each of these is a round of its own.
const SINGLE: [Fault; 20] = [
    Fault(Kind::PowerCut, Primary),
    Fault(Kind::PowerCut, Standby),
    Fault(Kind::PowerCut, Leader),
    Fault(Kind::Isolate, Primary),
    Fault(Kind::Isolate, Standby),
    Fault(Kind::Isolate, Leader),
    Fault(Kind::DropOutgoing, Primary),
    Fault(Kind::DropOutgoing, Standby),
    Fault(Kind::DropIncoming, Primary),
    Fault(Kind::DropIncoming, Standby),
    Fault(Kind::Split, Primary),
    Fault(Kind::FreezeServer, Primary),
    Fault(Kind::FreezeServer, Standby),
    Fault(Kind::FreezeCheckpointer, Primary),
    Fault(Kind::FreezeDaemon, Primary),
    Fault(Kind::FreezeDaemon, Leader),
    Fault(Kind::KillBackend, Primary),
    Fault(Kind::KillDaemon, Primary),
    Fault(Kind::FullDisk, Primary),
    Fault(Kind::FullDisk, Standby),
];
/// These start a failover, which one of [`SECOND`] then disturbs.
const FIRST: [Fault; 2] = [Fault(Kind::PowerCut, Primary), Fault(Kind::Isolate, Primary)];
const SECOND: [Fault; 5] = [
    Fault(Kind::PowerCut, Standby),
    Fault(Kind::Isolate, Standby),
    Fault(Kind::FreezeServer, Standby),
    Fault(Kind::KillDaemon, Standby),
    Fault(Kind::KillDaemon, Leader),
];

scenario!(random_faults: set_up => [no_acknowledged_commit_is_lost], if number_in(FAULTS).is_some());
scenario!(busy_cpus: set_up => [there_is_no_failover], if number_in(BUSY_MINUTES).is_some());

pub(super) fn number_in(variable: &str) -> Option<u64> {
    let value = std::env::var(variable).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{variable}={value} is not a number")))
}

fn set_up() -> Option<World> {
    for program in ["fallocate", "find", "pkill", "python3"] {
        require(program);
    }
    let world = small_machines(&NODES, &["--disk", &disk_with_room(4000).to_string()])?;
    world.form_cluster(&NODES);
    deploy_shop(&world, "LARGE_TRANSACTIONS: 'yes'");
    let shop = Pair::new(&world, "shop");
    // On a full disk, the WAL must be the first to need space. So the tables get empty pages.
    for table in ["writes", "ballast"] {
        shop.sql(&format!("alter table {table} set (vacuum_truncate = off)"));
        let insert = format!("insert into {table} select from generate_series(1, 400000)");
        shop.sql(&format!("begin; {insert}; rollback"));
        shop.sql(&format!("vacuum {table}"));
    }
    shop.ensure_standby();
    Some(world)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Round {
    /// The fault lasts at least until writes have resumed.
    Lasting(Fault),
    /// The fault ends at a random moment of the failover.
    Brief(Fault),
    /// A second fault follows during the failover. Writes must resume when both have ended.
    Double(Fault, Fault),
}

impl Round {
    /// Every kind of round, in random order. The most important one occurs more often.
    fn shuffled(random: &mut StdRng) -> Vec<Self> {
        let mut rounds = SINGLE.map(Self::Lasting).to_vec();
        rounds.extend([Self::Lasting(Fault(Kind::PowerCut, Primary)); 3]);
        rounds.extend(FIRST.map(Self::Brief));
        rounds.extend(SECOND.map(|second| Self::Double(*FIRST.choose(random).unwrap(), second)));
        rounds.shuffle(random);
        rounds
    }

    /// Returns when the faults have ended, and the pair is whole again.
    fn run(self, shop: &Pair, injector: &mut Injector, random: &mut StdRng) {
        let roles = shop.wait_until_promotable();
        let leader = wait_for_leader(shop.world, "a");
        let link = shop.link();
        let mut pause =
            |least, most| sleep(Duration::from_millis(random.random_range(least..most)));
        println!("{self:?}: primary {}, standby {}, leader {leader}", roles.primary, roles.standby);
        match self {
            Self::Lasting(fault) => {
                injector.inject(fault, roles, &leader);
                pause(3_000, 7_000);
                shop.wait_for_a_write();
            }
            Self::Brief(fault) => {
                injector.inject(fault, roles, &leader);
                pause(200, 4_000);
            }
            Self::Double(first, second) => {
                injector.inject(first, roles, &leader);
                pause(1_000, 4_500);
                // The first fault may have taken the leader.
                let leader = match second {
                    Fault(_, Leader) => wait_until("another node is the leader", || {
                        leader_seen_by(shop.world, roles.standby).filter(|it| it != roles.primary)
                    }),
                    _ => leader.clone(),
                };
                injector.inject(second, roles, &leader);
                pause(1_000, 5_000);
            }
        }
        injector.end_all();

        for node in NODES {
            shop.world.wait_for_nodes(node, NODES.len());
        }
        shop.wait_for_all_writers();
        shop.wait_until_promotable();
        if matches!(self, Self::Lasting(fault) if fault.ends_the_link(roles, &leader)) {
            assert!(shop.link() > link, "{self:?} has left the replication alone");
        }
        shop.assert_no_commit_is_lost();
    }

    /// The row of the summary.
    fn label(self) -> String {
        match self {
            Self::Lasting(Fault(kind, target)) => format!("{kind:?} {target:?}"),
            Self::Brief(Fault(kind, target)) => format!("{kind:?} {target:?}, brief"),
            Self::Double(_, Fault(kind, target)) => format!("{kind:?} {target:?}, in a failover"),
        }
    }
}

fn no_acknowledged_commit_is_lost(world: &World) {
    let shop = Pair::new(world, "shop");
    let seed = number_in("PONTOON_NEMESIS_SEED").unwrap_or_else(rand::random);
    println!("PONTOON_NEMESIS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut injector = Injector::new(world);
    let mut waiting = Vec::new();
    let mut pauses: BTreeMap<String, Vec<f64>> = BTreeMap::new();

    for number in 1..=number_in(FAULTS).unwrap() {
        if waiting.is_empty() {
            waiting = Round::shuffled(&mut random);
        }
        let round = waiting.pop().unwrap();
        let began = now();
        let has_hit = (0..ATTEMPTS).any(|_| {
            round.run(&shop, &mut injector, &mut random);
            !injector.take_miss()
        });
        assert!(has_hit, "the WAL has never run out of space");

        let pause = shop.writers.longest_pause(began);
        println!("  {number}: {pause:.2} s without writes, in a round of {:.0} s", now() - began);
        pauses.entry(round.label()).or_default().push(pause);
    }

    println!("none of {} acknowledged commits is lost", shop.acknowledged().len());
    print_summary(pauses);
}

fn print_summary(pauses: BTreeMap<String, Vec<f64>>) {
    println!("{:<40} {:>6} {:>7} {:>7}", "seconds without writes", "rounds", "p50", "p95");
    for (label, mut seconds) in pauses {
        seconds.sort_by(f64::total_cmp);
        let [p50, p95] = [50, 95].map(|share| seconds[(seconds.len() * share).div_ceil(100) - 1]);
        println!("{label:<40} {:>6} {p50:>7.2} {p95:>7.2}", seconds.len());
    }
}

fn there_is_no_failover(world: &World) {
    let shop = Pair::new(world, "shop");
    let before = shop.wait_until_promotable();
    let started = shop.sql(STARTED);
    let began = now();
    let is_over = AtomicBool::new(false);

    thread::scope(|scope| {
        for _ in 0..BUSY_THREADS_PER_CPU * thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        sleep(Duration::from_secs(60 * number_in(BUSY_MINUTES).unwrap()));
        is_over.store(true, Ordering::Relaxed);
    });

    shop.wait_for_all_writers();
    assert_eq!(shop.wait_until_promotable(), before);
    assert_eq!(shop.sql(STARTED), started);
    shop.assert_no_commit_is_lost();
    println!("the longest time without writes was {:.2} s", shop.writers.longest_pause(began));
}
