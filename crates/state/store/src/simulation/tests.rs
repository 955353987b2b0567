//! Runs seeds and checks what clients and watchers saw against the store's guarantees.

use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use super::client::Defect;
use super::run::{SimulationOutcome, run};

/// Number of fixed seeds, from 0 on.
const FIXED_SEEDS: u64 = 12;
/// Number of seeds that are new in each run.
const NEW_SEEDS: u64 = 3;
/// Seeds that run twice, to compare the traces.
const REPLAYED_SEEDS: [u64; 3] = [3, 4, 13];

/// The seeds to run. `PONTOON_SIM_SEED` is one seed to replay, `PONTOON_SIM_SEEDS` is how many to
/// run, and `PONTOON_SIM_FIRST` which is the first.
fn seeds() -> Vec<u64> {
    let number = |name: &str| {
        std::env::var(name).ok().map(|text| text.parse::<u64>().expect("the variable is a number"))
    };
    if let Some(seed) = number("PONTOON_SIM_SEED") {
        return vec![seed];
    }
    if let Some(count) = number("PONTOON_SIM_SEEDS") {
        let first = number("PONTOON_SIM_FIRST").unwrap_or(0);
        return (first..first + count).collect();
    }
    let since_epoch =
        SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    let first_new =
        u64::try_from(since_epoch.as_millis()).expect("milliseconds fit in 64 bits") << 8;
    // `a_seed_replays` runs the others.
    let fixed = (0..FIXED_SEEDS).filter(|seed| !REPLAYED_SEEDS.contains(seed));
    fixed.chain(first_new..first_new + NEW_SEEDS).collect()
}

fn print_outcome(seed: u64, outcome: &SimulationOutcome) {
    let SimulationOutcome {
        answered,
        unknown,
        refused,
        watched,
        faults,
        virtual_time,
        verdict,
        ..
    } = outcome;
    println!(
        "seed {seed}: {answered} answered, {unknown} unknown, {refused} refused, {watched} watched, \
         {virtual_time:?}, {faults:?}, {verdict:?}"
    );
}

/// Runs seeds on all cores and returns the commands that replay the failed ones.
fn run_all(seeds: &[u64]) -> Vec<String> {
    let (next, failed) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let totals: Mutex<[u64; 5]> = Mutex::default();
    let began = Instant::now();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..cores.min(seeds.len()) {
            scope.spawn(|| {
                while let Some(seed) =
                    seeds.get(usize::try_from(next.fetch_add(1, Ordering::Relaxed)).expect("few"))
                {
                    let replay = format!(
                        "PONTOON_SIM_SEED={seed} cargo xtask test -p store simulation::tests::seeds -- --nocapture"
                    );
                    let Ok(outcome) = catch_unwind(|| run(*seed, None)) else {
                        failed.lock().push(format!("{replay}  # it panicked"));
                        continue;
                    };
                    print_outcome(*seed, &outcome);
                    let faults = outcome.faults.values().sum();
                    let counts = [
                        outcome.answered,
                        outcome.unknown,
                        outcome.refused,
                        outcome.watched,
                        faults,
                    ];
                    let mut totals = totals.lock();
                    totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
                    if let Err(error) = outcome.verdict {
                        if seeds.len() == 1 {
                            outcome.trace.iter().for_each(|line| println!("{line}"));
                        }
                        failed.lock().push(format!("{replay}  # {error}"));
                    }
                }
            });
        }
    });
    let [answered, unknown, refused, watched, faults] = *totals.lock();
    println!(
        "{} seeds: {answered} answered, {unknown} unknown, {refused} refused, {watched} watched, {faults} faults, {:?}",
        seeds.len(),
        began.elapsed()
    );
    failed.into_inner()
}

#[test]
fn seeds_show_no_anomaly() {
    let failed = run_all(&seeds());
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn a_seed_replays() {
    for seed in REPLAYED_SEEDS {
        let (one, other) = (run(seed, None), run(seed, None));
        assert!(one.verdict.is_ok(), "seed {seed}: {:?}", one.verdict);
        let pairs = one.trace.iter().zip(&other.trace);
        for (at, (one, other)) in pairs.enumerate() {
            assert_eq!(one, other, "seed {seed}: line {at} of the trace");
        }
        assert_eq!(one.trace.len(), other.trace.len(), "seed {seed}");
    }
}

/// Asserts that the checker notices a defect in a run with one of these seeds.
#[track_caller]
fn assert_noticed(defect: Defect, seeds: Range<u64>) {
    for seed in seeds.clone() {
        let outcome = run(seed, Some(defect));
        if let Err(error) = outcome.verdict {
            println!("{defect:?} was noticed with seed {seed}: {error}");
            return;
        }
    }
    panic!("{defect:?} was not noticed within the seeds {seeds:?}");
}

#[test]
fn skipped_syncs_are_noticed() {
    assert_noticed(Defect::SkippedSync, 0..20);
}

#[test]
fn reads_from_a_deposed_leader_are_noticed() {
    assert_noticed(Defect::UnprovenLeader, 0..40);
}

#[test]
fn stale_reads_are_noticed() {
    assert_noticed(Defect::StaleFollower, 0..20);
}

#[test]
fn early_acknowledgements_are_noticed() {
    assert_noticed(Defect::EarlyAcknowledgement, 0..40);
}

#[test]
fn lost_revocations_are_noticed() {
    assert_noticed(Defect::LostRevoke, 0..20);
}
