//! Chooses the stories and seeds, and runs each of them in a child process.

use std::num::NonZero;
use std::ops::Range;
use std::process::Command;

use parking_lot::Mutex;

use crate::faults::INJECTING;
use crate::stories::{self, Story};
use crate::system;

/// The clock and the randomness are global, so each run needs its own process.
const CHILD_VARIABLE: &str = "PONTOON_SIM_CHILD";
const STORY_VARIABLE: &str = "PONTOON_SIM_STORY";
const SEEDS_VARIABLE: &str = "PONTOON_SIM_SEEDS";
/// How much of a failed run's trace is printed, unless it is the only run.
const TRACE_LINES: usize = 40;

#[derive(Clone, Copy)]
struct Run {
    story: &'static Story,
    seed: u64,
}

struct RunResult {
    has_passed: bool,
    trace: String,
}

impl Run {
    fn execute(self) -> RunResult {
        // In memory, because the store syncs each write.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "runner::seeds", "--nocapture"])
            .env(STORY_VARIABLE, self.story.name)
            .env(CHILD_VARIABLE, self.seed.to_string())
            .current_dir(&directory)
            .output()
            .unwrap();
        let trace = String::from_utf8_lossy(&output.stderr).into_owned();
        RunResult { has_passed: output.status.success(), trace }
    }

    /// Its fault, and the environment variables that repeat it.
    fn describe(self) -> String {
        let Self { story, seed } = self;
        let fault = story.fault(seed);
        format!("{STORY_VARIABLE}={} {SEEDS_VARIABLE}={seed}..{} ({fault})", story.name, seed + 1)
    }
}

fn chosen_stories() -> Vec<&'static Story> {
    let Ok(name) = std::env::var(STORY_VARIABLE) else { return stories::all().collect() };
    let names = Vec::from_iter(stories::all().map(|story| story.name));
    let story = stories::all().find(|story| story.name == name);
    vec![story.unwrap_or_else(|| panic!("{STORY_VARIABLE} must be one of {names:?}"))]
}

fn parse_range(text: &str) -> Option<Range<u64>> {
    let (start, end) = text.split_once("..").unwrap_or(("0", text));
    Some(start.parse().ok()?..end.parse().ok()?)
}

/// The stories take turns. Each counts its own seeds, so a new story doesn't change their runs.
fn chosen_runs() -> Vec<Run> {
    let stories = chosen_stories();
    let Ok(text) = std::env::var(SEEDS_VARIABLE) else {
        let runs =
            |story: &'static Story| story.seeds_in_ci.iter().map(move |&seed| Run { story, seed });
        return stories.into_iter().flat_map(runs).collect();
    };
    let count = stories.len() as u64;
    let run = |number| Run { story: stories[(number % count) as usize], seed: number / count };
    parse_range(&text).expect("a count, or a range such as 7..8").map(run).collect()
}

#[test]
fn seeds() {
    if let Ok(seed) = std::env::var(CHILD_VARIABLE) {
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
        system::simulate(seed.parse().unwrap(), |seed| chosen_stories()[0].play(seed));
    }
    let runs = chosen_runs();
    let shown_lines = if runs.len() == 1 { usize::MAX } else { TRACE_LINES };
    let queue = Mutex::new(runs.iter());
    let faults = Mutex::new(0);
    let failures = Mutex::new(Vec::new());

    let next = || queue.lock().next();
    let work = || {
        while let Some(run) = next() {
            let RunResult { has_passed, trace } = run.execute();
            *faults.lock() += trace.matches(INJECTING).count();
            let lines = Vec::from_iter(trace.lines());
            if !has_passed || runs.len() == 1 {
                let end = lines[lines.len().saturating_sub(shown_lines)..].join("\n");
                println!("{}:\n{end}\n", run.describe());
            }
            if !has_passed {
                let message = lines.rsplit(|line| line.starts_with("panicked at")).next();
                failures.lock().push(format!("{}: {}", run.describe(), message.unwrap().join(" ")));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(work);
        }
    });

    let failures = failures.into_inner();
    println!("{} seeds, {} faults, {} failures", runs.len(), faults.into_inner(), failures.len());
    assert!(failures.is_empty(), "these runs failed:\n{}", failures.join("\n"));
}

#[test]
fn a_seed_repeats_its_run() {
    // This story uses every model but that of dockerd.
    let story = stories::all().find(|story| story.name == "lost-node").unwrap();
    let run = Run { story, seed: 0 };

    let first = run.execute().trace;
    let second = run.execute().trace;

    assert!(first.contains(INJECTING));
    assert_eq!(first.lines().zip(second.lines()).find(|(a, b)| a != b), None);
}
