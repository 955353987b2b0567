//! What a scenario takes: measured in this run, and recorded for earlier ones.

use std::collections::BTreeMap;
use std::fs;
use std::time::Instant;

use perf_event::events::Software;
use perf_event::{Builder, Counter};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../.ci/times.txt");

/// The recorded seconds of wall time, by the name of the scenario.
pub(super) fn recorded() -> BTreeMap<String, u64> {
    let row = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [wall, _cpu, "scenario", name] => Some((name.to_owned(), wall.parse().unwrap())),
        _ => None,
    };
    fs::read_to_string(RECORDED).unwrap().lines().filter_map(row).collect()
}

/// Times the current thread and all that it starts, including the daemons and their containers.
pub(super) struct Stopwatch {
    started: Instant,
    /// `None` if the kernel does not let this user count the CPU time.
    cpu: Option<Counter>,
}

impl Stopwatch {
    pub(super) fn start() -> Self {
        let cpu = Builder::new(Software::TASK_CLOCK).inherit(true).enabled(true).build();
        Self { started: Instant::now(), cpu: cpu.ok() }
    }

    /// The line that `cargo xtask test` reads; `None` for less than a second.
    pub(super) fn stop(self, scenario: &str) -> Option<String> {
        let wall = self.started.elapsed().as_secs();
        let nanoseconds = self.cpu.and_then(|mut counter| counter.read().ok());
        let cpu = nanoseconds.map_or("-".to_owned(), |time| (time / 1_000_000_000).to_string());

        (wall > 0).then(|| format!("took {wall} s, {cpu} s of CPU: {scenario}"))
    }
}
