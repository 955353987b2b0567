//! Runs the programs with unit tests side by side.

use std::cmp::Reverse;
use std::process::Command;
use std::thread;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use super::runner::{Output, Results, Runner};
use crate::budget::Part;
use crate::cost::Cost;

/// How many programs run at once. Each has a thread for each core, but many tests wait for timers
/// or the disk, and a program often ends with one long test.
const PROGRAMS_AT_ONCE: usize = 2;
/// The kind of a program among the recorded times.
const KIND: &str = "unit";

/// Runs every command, also after a failure. Returns how many tests have passed.
pub(super) fn run(runner: &Runner<'_>, mut commands: Vec<(&str, Command)>) -> Result<usize> {
    // The longest first, so that none is left to run alone at the end.
    let recorded = |name| runner.report.recorded(&Part::new(KIND, name)).map(|cost| cost.wall);
    commands.sort_by_key(|(name, _)| Reverse(recorded(name)));
    let output = if commands.len() == 1 { Output::Live } else { Output::AtEnd };

    let queue = Mutex::new(commands.into_iter());
    let next = || queue.lock().next();
    let work = || {
        let run = |(name, command)| (name, run_program(runner, name, command, output));
        std::iter::from_fn(next).map(run).collect::<Vec<_>>()
    };
    let outcomes = thread::scope(|scope| {
        let workers = [(); PROGRAMS_AT_ONCE].map(|()| scope.spawn(work));
        workers.map(|worker| worker.join().expect("a worker does not panic"))
    });

    let (mut passed, mut failed) = (0, Vec::new());
    for (name, results) in outcomes.into_iter().flatten() {
        let results = results?;
        passed += results.passed;
        if !results.status.success() {
            failed.push(format!("{name} ({})", results.status));
        }
    }
    ensure!(failed.is_empty(), "{}; the failures are above", failed.join(", "));
    Ok(passed)
}

fn run_program(
    runner: &Runner<'_>,
    name: &str,
    mut command: Command,
    output: Output,
) -> Result<Results> {
    eprintln!("== unit tests: {name}");
    let (results, cost) = Cost::of(|| runner.run(&mut command, output));
    let results = results?;

    let verdict = if results.status.success() { "ok" } else { "FAILED" };
    // In one piece, so that another program's lines do not come between.
    eprintln!("{}== unit tests: {name}: {verdict}, {} s", results.held_output, cost.wall);
    runner.report.add_time(Part::new(KIND, name), cost);
    Ok(results)
}
