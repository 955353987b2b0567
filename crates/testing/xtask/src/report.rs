//! The progress of a task and its summary, both on standard error.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use parking_lot::{Mutex, MutexGuard};

use crate::budget::{Part, RECORDED, Times};
use crate::cost::Cost;

/// What a task has done so far. Steps may run in several threads.
pub(crate) struct Report {
    task: &'static str,
    began: Instant,
    recorded: Times,
    /// Whether the task fails if anything is skipped.
    is_strict: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The summary's line for each finished step.
    steps: Vec<String>,
    notes: Vec<String>,
    failed: Vec<String>,
    skipped: BTreeSet<String>,
    times: Times,
}

impl Report {
    pub(crate) fn new(task: &'static str, recorded: Times, is_strict: bool) -> Self {
        Self { task, began: Instant::now(), recorded, is_strict, state: Mutex::default() }
    }

    /// Runs and times a step. Returns `None` if it fails; the task can go on, and fails at its end.
    pub(crate) fn step<T>(&self, name: &str, work: impl FnOnce() -> Result<T>) -> Option<T> {
        eprintln!("== {name}");
        let (result, cost) = Cost::of(work);
        self.add_time(Part::new(self.task, name), cost);

        let (mut state, seconds) = (self.state(), cost.wall);
        match &result {
            Ok(_) => {
                eprintln!("== {name}: {seconds} s");
                state.steps.push(format!("ok     {seconds:>5} s  {name}"));
            }
            Err(error) => {
                eprintln!("== {name} failed after {seconds} s: {error:#}");
                state.steps.push(format!("FAILED {seconds:>5} s  {name}"));
                state.failed.push(name.to_owned());
            }
        }
        result.ok()
    }

    pub(crate) fn add_time(&self, part: Part, cost: Cost) {
        self.state().times.0.insert(part, cost);
    }

    pub(crate) fn recorded(&self, part: &Part) -> Option<Cost> {
        self.recorded.0.get(part).copied()
    }

    /// Prints all times beside the recorded ones, adds what has grown to the summary, and saves the
    /// times in `file`.
    pub(crate) fn compare_times(&self, file: &Path) -> Result<()> {
        let mut state = self.state();
        eprint!("\n== times, in seconds\n{}", state.times.table(&self.recorded));

        // What fails or is skipped takes another time.
        if !state.failed.is_empty() || !state.skipped.is_empty() {
            return Ok(());
        }

        let growth = state.times.growth(&self.recorded);
        if !growth.is_empty() {
            state.notes.extend(growth);
            state.notes.push(format!("If that is as intended: cp {} {RECORDED}", file.display()));
        }
        state.times.save(file)
    }

    /// Whether a step has failed.
    pub(crate) fn has_failed(&self) -> bool {
        !self.state().failed.is_empty()
    }

    /// Adds a line to the summary.
    pub(crate) fn note(&self, line: String) {
        self.state().notes.push(line);
    }

    /// Whether anything was left out.
    pub(crate) fn has_skipped(&self) -> bool {
        !self.state().skipped.is_empty()
    }

    /// Notes what was left out and why, as `WHAT: REASON`.
    pub(crate) fn skip(&self, what_and_why: impl Into<String>) {
        self.state().skipped.insert(what_and_why.into());
    }

    /// Prints the summary, and returns whether the task has succeeded.
    pub(crate) fn finish(&self) -> Result<()> {
        let state = self.state();
        eprintln!("\n== summary, after {} s", self.began.elapsed().as_secs());
        for line in state.steps.iter().chain(&state.notes) {
            eprintln!("{line}");
        }
        if state.skipped.is_empty() {
            eprintln!("Nothing was skipped.");
        }
        for skipped in &state.skipped {
            eprintln!("skipped: {skipped}");
        }
        ensure!(state.failed.is_empty(), "failed: {}", state.failed.join(", "));
        ensure!(!self.is_strict || state.skipped.is_empty(), "nothing may be skipped if CI is set");
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn steps_go_on_after_a_failure_and_the_task_fails() {
        let report = Report::new("test", Times::default(), false);
        assert_eq!(report.step("a", || Err::<u8, _>(anyhow!("broken"))), None);
        assert_eq!(report.step("b", || Ok(1)), Some(1));
        assert_eq!(report.finish().unwrap_err().to_string(), "failed: a");
    }

    #[test]
    fn a_skip_fails_only_a_strict_task() {
        for is_strict in [false, true] {
            let report = Report::new("test", Times::default(), is_strict);
            report.skip("a: needs root");
            assert_eq!(report.finish().is_err(), is_strict);
        }
    }
}
