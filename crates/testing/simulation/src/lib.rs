//! Deterministic simulation of the leader's jobs. This crate's README says what is real, what fails,
//! and what is checked.

#![cfg(test)]

mod agent;
mod cluster;
mod disk;
mod faults;
mod manager;
mod story;
mod system;

use std::ops::Range;
use std::process::Command;

/// The clock and the randomness are global, so each seed runs in a child process.
const CHILD_VARIABLE: &str = "PONTOON_SIM_CHILD";
const SEEDS_IN_CI: [u64; 5] = [15, 31, 47, 54, 307];

/// Returns the trace of a run, or the end of it if the run fails.
fn run(seed: u64) -> Result<String, String> {
    // In memory, because the store syncs each write.
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "seeds", "--nocapture"])
        .env(CHILD_VARIABLE, seed.to_string())
        .current_dir(&directory)
        .output()
        .unwrap();
    let trace = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() {
        return Ok(trace);
    }
    let lines = Vec::from_iter(trace.lines());
    Err(lines[lines.len().saturating_sub(80)..].join("\n"))
}

fn parse_range(text: &str) -> Option<Range<u64>> {
    let (start, end) = text.split_once("..").unwrap_or(("0", text));
    Some(start.parse().ok()?..end.parse().ok()?)
}

#[test]
fn seeds() {
    if let Ok(seed) = std::env::var(CHILD_VARIABLE) {
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
        system::simulate(seed.parse().unwrap(), story::run);
    }
    let seeds = match std::env::var("PONTOON_SIM_SEEDS") {
        Ok(text) => parse_range(&text).expect("a count, or a range such as 7..8").collect(),
        Err(_) => SEEDS_IN_CI.to_vec(),
    };

    let mut faults = 0;
    let mut failed = Vec::new();
    for &seed in &seeds {
        match run(seed) {
            Ok(trace) => faults += trace.matches(faults::KILLING).count(),
            Err(trace) => {
                println!("seed {seed} failed:\n{trace}\n");
                failed.push(seed);
            }
        }
    }
    println!("{} seeds, {faults} faults survived", seeds.len());
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

#[test]
fn a_seed_repeats_its_run() {
    let first = run(30).unwrap();
    let second = run(30).unwrap();

    assert!(first.contains(faults::KILLING));
    assert_eq!(first.lines().zip(second.lines()).find(|(a, b)| a != b), None);
}
