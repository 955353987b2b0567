//! Databases on a slow server. Health checks, backups and `pontoon db` commands run into their
//! timeouts, the backup target fills up, and the daemon restarts. None of that may restart or crash
//! a database, end a session, or leave a process behind.

// The slow server test (`crates/app/pontoon/tests/it/cluster/nemesis/slow_server.rs`) runs
// PostgreSQL, MariaDB and Redis under writes, with backups on. It stalls their logins, freezes the
// node's disk, and saturates their CPU quota. Meanwhile, it runs `db` commands, fills the backup
// target and restarts the daemon. It fails if a database restarts or logs a crash, if a session
// that was opened at the start ends, or if a process leaks.
//
// CI runs each stall once, for 15 seconds. If you change how Pontoon runs or cancels commands in a
// container, run it for longer, which adds stalls of up to 130 seconds:
//
//     PONTOON_NEMESIS_SECONDS=1200 cargo xtask test -p pontoon --test it slow_server -- --nocapture
//
// Set `PONTOON_NEMESIS_SEED` to the printed value to repeat a run's random choices. The stalls only
// affect the test's own loop device and cgroups, and they end even if you kill the test.

mod databases;
mod processes;
mod stalls;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};

use self::databases::{DATABASES, Database};
use self::processes::Baseline;
use self::stalls::Stall;
use super::super::kubectl::split_words;
use super::{SECONDS, number_in_variable};
use crate::harness::{require, skip, tests};
use crate::world::{
    CommandOutput, World, disk_with_room, small_machines, wait_long_until, wait_until,
};

const NODE: &str = "a";
/// The first length exceeds the timeouts of `db ls` and the WAL check. The second exceeds Docker's
/// default timeout for a health check, and the third all of its retries.
const STALL_SECONDS: [u64; 3] = [15, 45, 130];
/// The time between two commands for one database.
const COMMAND_PAUSE: Duration = Duration::from_secs(6);
const TARGET_SIZE: &str = "size=1g";

tests![databases_survive_a_slow_server];

fn databases_survive_a_slow_server() {
    let Some(world) = set_up() else { return };
    let seed = number_in_variable("PONTOON_NEMESIS_SEED").unwrap_or_else(rand::random);
    let seconds = number_in_variable("PONTOON_NEMESIS_SECONDS").unwrap_or(SECONDS);
    println!("PONTOON_NEMESIS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let baseline = Baseline::record(&world);

    let end = Instant::now() + Duration::from_secs(seconds);
    let mut waiting = Vec::new();
    for number in 0.. {
        let time_left = end.saturating_duration_since(Instant::now());
        if time_left.is_zero() && number >= Stall::ALL.len() {
            break;
        }
        if waiting.is_empty() {
            waiting = Stall::ALL.to_vec();
            waiting.shuffle(&mut random);
        }
        let round = Round::choose(number, waiting.pop().unwrap(), time_left, &mut random);
        println!("{round:?}");
        for (outcome, count) in round.run(&world, &baseline, &mut random) {
            println!("  {count} × {outcome}");
        }
        for database in &DATABASES {
            let writes = database.wait_for_a_write(&world, || assert_no_restart(&world, &baseline));
            database.assert_no_crash(&world);
            println!("  {} has {writes} writes", database.service);
        }
        baseline.assert_no_leak(&world);
    }

    back_up(&world);
    assert_no_restart(&world, &baseline);
    baseline.assert_no_leak(&world);
}

fn set_up() -> Option<World> {
    let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    for program in ["bash", "fsfreeze", "mount"] {
        require(program);
    }
    let world = small_machines(&[NODE], &["--disk", &disk_with_room(4000).to_string()])?;
    pontoon(&world, "init").expect_ok();
    databases::deploy(&world, &archives);

    let target = target(&world);
    fs::create_dir(&target).unwrap();
    let mount = ["mount", "-t", "tmpfs", "-o", TARGET_SIZE, "target", &target];
    world.run_inside(NODE, &mount).expect_ok();
    // Test restores would be most of this test's CPU time, and they don't touch the databases.
    pontoon(&world, &format!("backup setup {target} --verify-every 0")).expect_ok();
    wait_long_until("the first backups have finished", || {
        world.run_leader_job("wal-archive");
        let status = world.json_or_null(NODE, &["backup", "status"]);
        let mut archives = status["databases"].as_array()?.iter();
        let has_window = archives.all(|archive| !archive["recovery"]["windows"][0].is_null());
        status["jobs"]["check"]["succeeded"].as_str().filter(|_| has_window).map(drop)
    });
    Some(world)
}

fn pontoon(world: &World, line: &str) -> CommandOutput {
    world.pontoon(NODE, &split_words(line))
}

/// The backup target, which is a file system in memory.
fn target(world: &World) -> String {
    world.machine_dir(NODE).join("target").display().to_string()
}

fn back_up(world: &World) {
    wait_until("a backup succeeds again", || {
        let result = pontoon(world, "backup now");
        if !result.ok {
            println!("{}", result.err);
        }
        result.ok.then_some(())
    });
}

/// A writer exits when its session ends, so this also finds a lost session.
fn assert_no_restart(world: &World, baseline: &Baseline) {
    let restarted = baseline.restarted_pods(world);
    if !restarted.is_empty() {
        // A crash is the likely cause, and the more useful message.
        DATABASES.iter().for_each(|database| database.assert_no_crash(world));
        panic!("these servers or sessions have ended: {restarted:?}");
    }
}

/// One stall, and what else goes wrong during it.
#[derive(Debug)]
struct Round {
    stall: Stall,
    length: Duration,
    is_target_full: bool,
    /// The daemon gets this signal partway through the stall.
    restart: Option<Signal>,
}

impl Round {
    /// The first three rounds have a full target and a restart, and the first six all combinations.
    fn choose(number: usize, stall: Stall, time_left: Duration, random: &mut StdRng) -> Self {
        let mut lengths = STALL_SECONDS.map(Duration::from_secs).to_vec();
        lengths.retain(|length| *length <= time_left);
        let length = lengths.choose_weighted(random, |length| 1.0 / length.as_secs_f64().sqrt());
        let signal = if random.random() { Signal::KILL } else { Signal::TERM };
        Self {
            stall,
            length: length.copied().unwrap_or(Duration::from_secs(STALL_SECONDS[0])),
            is_target_full: number % 3 == 2,
            restart: (number % 2 == 1).then_some(signal),
        }
    }

    /// Returns when the stall is over and all commands have ended, with a count of each outcome.
    /// During a stall, any command may fail.
    fn run(
        &self,
        world: &World,
        baseline: &Baseline,
        random: &mut StdRng,
    ) -> BTreeMap<String, u32> {
        if self.is_target_full {
            fill_target(world);
        }
        let daemon = Pid::from_raw(world.daemon_pid(NODE).try_into().unwrap()).unwrap();
        let before_restart = self.length.mul_f64(random.random_range(0.2..0.8));

        let outcomes: Vec<String> = thread::scope(|scope| {
            // The scope waits for the commands, so a panic must end the stall first.
            let stalled = self.stall.begin(world, baseline, self.length);
            let (mut senders, mut users) = (Vec::new(), Vec::new());
            for database in &DATABASES {
                let (sender, stop) = mpsc::channel();
                let random = StdRng::seed_from_u64(random.random());
                senders.push(sender);
                users.push(scope.spawn(move || run_commands(world, database, random, &stop)));
            }
            users.push(scope.spawn(|| vec![outcome(world, "db ls --stack shop")]));
            users.push(scope.spawn(|| vec![outcome(world, "backup now")]));

            sleep(before_restart);
            if let Some(signal) = self.restart {
                kill_process(daemon, signal).unwrap();
            }
            sleep(self.length - before_restart);
            drop(senders);
            stalled.end(world);
            users.into_iter().flat_map(|user| user.join().unwrap()).collect()
        });

        if self.is_target_full {
            // The stall may have kept the first backup from reaching the target.
            wait_until("a backup fails on the full target", || {
                pontoon(world, "backup now").err.contains("No space left").then_some(())
            });
            assert!(resize_target(world, TARGET_SIZE), "can't enlarge the backup target");
        }
        let mut counts = BTreeMap::new();
        for outcome in outcomes {
            *counts.entry(outcome).or_default() += 1;
        }
        counts
    }
}

/// Runs random `db` commands until the sender is dropped, and returns their outcomes.
fn run_commands(
    world: &World,
    database: &Database,
    mut random: StdRng,
    stop: &Receiver<()>,
) -> Vec<String> {
    let service = database.service;
    let lines = [
        "db ls --stack shop".to_owned(),
        database.count_command(),
        format!("db export {service} --stack shop"),
        format!("db reset-password {service} --stack shop --yes"),
    ];
    let mut outcomes = Vec::new();
    loop {
        outcomes.push(outcome(world, lines.choose(&mut random).unwrap()));
        if stop.recv_timeout(COMMAND_PAUSE) != Err(RecvTimeoutError::Timeout) {
            return outcomes;
        }
    }
}

/// Runs a command, and describes its result for the test's output.
fn outcome(world: &World, line: &str) -> String {
    let result = pontoon(world, line);
    let command = line.split(" --").next().unwrap();
    match result.ok {
        true => format!("{command}: ok"),
        false => format!("{command}: {}", result.err.lines().last().unwrap_or("failed")),
    }
}

/// Shrinks the target to what it holds. That fails if an upload has added more in the meantime.
fn fill_target(world: &World) {
    let path = format!("/proc/{}/root{}", world.pid(NODE), target(world));
    wait_until("the backup target is full", || {
        let disk = rustix::fs::statvfs(&path).unwrap();
        let used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize;
        resize_target(world, &format!("size={used}")).then_some(())
    });
}

fn resize_target(world: &World, size: &str) -> bool {
    world.run_inside(NODE, &["mount", "-o", &format!("remount,{size}"), &target(world)]).ok
}
