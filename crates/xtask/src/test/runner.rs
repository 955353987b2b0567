//! Runs tests with their tools and without a network, and collects what they skip.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::command::{self, CommandExt};
use crate::report::Report;
use crate::tools::Tools;
use crate::workspace::Workspace;

/// Arguments with which `unshare` runs the following command with only a loopback interface.
/// `ip netns exec` would hide the cgroups.
const UNSHARE_ARGS: [&str; 5] = ["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"];
/// How long to wait for the end of a finished command's output. Daemons that it has left running
/// can keep the pipe open.
const DRAIN_TIME: Duration = Duration::from_secs(2);

pub(super) struct Runner<'a> {
    pub(super) workspace: &'a Workspace,
    pub(super) tools: &'a Tools,
    pub(super) report: &'a Report,
    has_namespace: bool,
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
        Ok(command)
    }

    /// Runs a command, shows its output, and reports the tests that it skips.
    pub(super) fn run(&self, command: &mut Command) -> Result<()> {
        let child = command.stderr(Stdio::piped()).spawn();
        let mut child = child.with_context(|| command::cannot_start(command))?;
        let stderr = child.stderr.take().expect("it is piped");
        let (sender, skips) = mpsc::channel();
        thread::spawn(move || forward(stderr, io::stderr(), &sender));
        let status = child.wait().context("cannot wait for the tests")?;
        let deadline = Instant::now() + DRAIN_TIME;
        while let Ok(skip) = skips.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            self.report.skip(skip);
        }
        ensure!(status.success(), "{status}; the failures are above");
        Ok(())
    }
}

/// Copies the output of tests, and sends the rest of each line that begins with `skipped: `.
fn forward(output: impl Read, mut copy: impl Write, skips: &mpsc::Sender<String>) {
    for mut line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        if let Some(skip) = line.strip_prefix(b"skipped: ") {
            skips.send(String::from_utf8_lossy(skip).into_owned()).ok();
        }
        line.push(b'\n');
        // The tests go on if nobody reads their output.
        copy.write_all(&line).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_output_is_copied_and_skips_are_collected() {
        let output = b"Running a\nskipped: a::b: needs root\n\xff not skipped: c\n";
        let (sender, skips) = mpsc::channel();
        let mut copy = Vec::new();
        forward(&output[..], &mut copy, &sender);
        assert_eq!(copy, output);
        assert_eq!(skips.try_iter().collect::<Vec<_>>(), ["a::b: needs root"]);
    }
}
