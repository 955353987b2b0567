//! Runs tests with their tools and without a network, and collects what they skip.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::command::{self, CommandExt};
use crate::cost::Cost;
use crate::report::Report;
use crate::tools::Tools;
use crate::workspace::Workspace;

/// Arguments with which `unshare` runs the following command with only a loopback interface.
/// `ip netns exec` would hide the cgroups.
const UNSHARE_ARGS: [&str; 5] = ["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"];
/// How long to wait for the end of a finished command's output. Daemons that it has left running
/// can keep the pipe open.
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// How much of a panic's message the summary repeats.
const MESSAGE_CHARS_MAX: usize = 400;

pub(super) struct Runner<'a> {
    pub(super) workspace: &'a Workspace,
    pub(super) tools: &'a Tools,
    pub(super) report: &'a Report,
    has_namespace: bool,
}

/// When the output of a test program is shown.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Output {
    Live,
    /// The caller shows [`Results::held_output`].
    AtEnd,
}

/// How a test program has ended.
pub(super) struct Results {
    pub(super) status: ExitStatus,
    /// How many tests the program says have passed.
    pub(super) passed: usize,
    pub(super) scenario_times: Vec<(String, Cost)>,
    pub(super) held_output: String,
}

impl<'a> Runner<'a> {
    pub(super) fn new(workspace: &'a Workspace, tools: &'a Tools, report: &'a Report) -> Self {
        let mut runner = Self { workspace, tools, report, has_namespace: command::is_root() };
        if runner.has_namespace
            && let Err(error) = runner.command("true").and_then(|mut probe| probe.read())
        {
            report.skip(format!("a network namespace for the tests: {error:#}"));
            runner.has_namespace = false;
        }
        runner
    }

    /// A command that finds the tools. For root it runs in a network namespace of its own, so that
    /// tests neither reach the outside nor change the host's interfaces and firewall.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let mut command = if self.has_namespace {
            let mut unshare = self.workspace.command("unshare");
            unshare.args(UNSHARE_ARGS).arg(program);
            unshare
        } else {
            self.workspace.command(program)
        };
        self.tools.add_to(&mut command)?;
        // kubectl and docker end before their garbage matters.
        command.env("GOGC", "400");
        // With RUST_BACKTRACE set, every error would have a backtrace. The first one costs a process
        // at a fixed address a third of a second, in which it sorts its unwind tables.
        command.env("RUST_LIB_BACKTRACE", "0");
        Ok(command)
    }

    /// Runs a command, and reports the tests that are skipped or fail.
    pub(super) fn run(&self, command: &mut Command, output: Output) -> Result<Results> {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = child.with_context(|| command::cannot_start(command))?;
        let (stdout, stderr) =
            child.stdout.take().zip(child.stderr.take()).expect("they are piped");

        let (sender, results) = mpsc::channel();
        let second_sender = sender.clone();
        let is_live = output == Output::Live;
        thread::spawn(move || forward(stdout, is_live.then(io::stdout), &sender));
        thread::spawn(move || forward(stderr, is_live.then(io::stderr), &second_sender));
        let status = child.wait().context("cannot wait for the tests")?;

        let deadline = Instant::now() + DRAIN_TIME;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let (mut passed, mut failed, mut panics) = (0, Vec::new(), BTreeMap::new());
        let (mut scenario_times, mut held_output) = (Vec::new(), String::new());
        let mut last_in_main = None;
        while let Ok(result) = results.recv_timeout(remaining()) {
            match result {
                TestResult::Skipped(what_and_why) => self.report.skip(what_and_why),
                TestResult::Failed(name) => {
                    // A harness without threads runs its tests in turn.
                    panics.extend(last_in_main.take().map(|cause| (name.clone(), cause)));
                    failed.push(name);
                }
                TestResult::Panicked { thread, cause } if thread == "main" => {
                    last_in_main = Some(cause);
                }
                TestResult::Panicked { thread, cause } => {
                    panics.entry(thread).or_insert(cause);
                }
                TestResult::Passed(count) => passed += count,
                TestResult::Timed(scenario, cost) => scenario_times.push((scenario, cost)),
                TestResult::Held(line) => held_output += &line,
            }
        }

        for name in &failed {
            let cause = panics.get(name).map(|cause| format!("\n    {cause}")).unwrap_or_default();
            self.report.note(format!("failed: {name}{cause}"));
        }
        Ok(Results { status, passed, scenario_times, held_output })
    }
}

/// What a line of output says about tests.
#[derive(Debug, PartialEq)]
enum TestResult {
    Skipped(String),
    Failed(String),
    /// The thread of a test has the test's name.
    Panicked {
        thread: String,
        cause: String,
    },
    Passed(usize),
    /// The harness of the cluster tests says how long each scenario took.
    Timed(String, Cost),
    /// Any line that has not been shown yet.
    Held(String),
}

impl TestResult {
    fn of(previous_line: &str, line: &str) -> Option<Self> {
        if let Some((thread, rest)) =
            previous_line.strip_prefix("thread '").and_then(|rest| rest.split_once("' "))
            && let Some((_, place)) = rest.split_once("panicked at ")
        {
            let message: String = line.chars().take(MESSAGE_CHARS_MAX).collect();
            return Some(Self::Panicked {
                thread: thread.to_owned(),
                cause: format!("{place} {message}"),
            });
        }
        if let Some(what_and_why) = line.strip_prefix("skipped: ") {
            return Some(Self::Skipped(what_and_why.to_owned()));
        }
        if let Some(time_and_name) = line.strip_prefix("took ") {
            let (wall, rest) = time_and_name.split_once(" s, ")?;
            let (cpu, name) = rest.split_once(" s of CPU: ")?;
            return Some(Self::Timed(name.to_owned(), Cost::parse(wall, cpu)?));
        }
        if line.starts_with("test result: ") {
            let (before, _) = line.split_once(" passed;")?;
            return before.rsplit(' ').next()?.parse().ok().map(Self::Passed);
        }
        let name = line.strip_prefix("test ")?.strip_suffix("... FAILED")?;
        Some(Self::Failed(name.trim_end().to_owned()))
    }
}

/// Sends the results in the output of tests. It copies each line, or else sends that, too.
fn forward(output: impl Read, mut copy: Option<impl Write>, results: &mpsc::Sender<TestResult>) {
    let mut previous = String::new();
    for mut line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        let text = String::from_utf8_lossy(&line).into_owned();
        if let Some(result) = TestResult::of(&previous, &text) {
            results.send(result).ok();
        }

        line.push(b'\n');
        // The tests go on if nobody reads their output.
        match &mut copy {
            Some(copy) => copy.write_all(&line).ok(),
            // If the test hangs, the held lines are never shown.
            None if text.contains(" has been running for over ") => {
                io::stderr().write_all(&line).ok()
            }
            None => results.send(TestResult::Held(format!("{text}\n"))).ok(),
        };
        previous = text;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_output_is_copied_and_results_are_collected() {
        let output = b"Running a\nskipped: a::b: needs root\n\xff not skipped: c\ntest d ... ok\n\
                       thread 'e' (7) panicked at e.rs:1:2:\nwaited 90 s\ntook 91 s, 8 s of CPU: f::g\n\
                       test e   ... FAILED\ntest result: FAILED. 12 passed; 1 failed; 0 ignored\n";
        let (sender, results) = mpsc::channel();
        let mut copy = Vec::new();
        forward(&output[..], Some(&mut copy), &sender);
        assert_eq!(copy, output);
        let expected = [
            TestResult::Skipped("a::b: needs root".to_owned()),
            TestResult::Panicked {
                thread: "e".to_owned(),
                cause: "e.rs:1:2: waited 90 s".to_owned(),
            },
            TestResult::Timed("f::g".to_owned(), Cost { wall: 91, cpu: Some(8) }),
            TestResult::Failed("e".to_owned()),
            TestResult::Passed(12),
        ];
        assert_eq!(results.try_iter().collect::<Vec<_>>(), expected);
    }
}
