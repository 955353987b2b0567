//! The tests with published client libraries, which have a workspace of their own.

use anyhow::ensure;

use super::runner::{Output, Runner};
use crate::command;

struct LibraryTest {
    name: &'static str,
    script: &'static str,
    /// The programs that it needs. The libraries are built together, and one needs protoc.
    programs: &'static [&'static str],
    needs_root: bool,
}

const TESTS: [LibraryTest; 3] = [
    LibraryTest {
        name: "libraries::etcd-client",
        script: "crates/api/etcd/clients/run",
        programs: &["protoc"],
        needs_root: false,
    },
    LibraryTest {
        name: "libraries::rs-consul",
        script: "crates/api/consul/clients/run",
        programs: &["protoc", "curl"],
        needs_root: false,
    },
    LibraryTest {
        name: "libraries::bollard",
        script: "crates/api/docker/clients/run",
        programs: &["protoc", "busybox"],
        needs_root: true,
    },
];

/// Runs those that the arguments for the test harness select. Returns whether there are any.
pub(super) fn run(runner: &Runner<'_>, args: &[String]) -> bool {
    let Runner { workspace, tools, report, .. } = runner;
    let mut has_run = false;
    for test in TESTS.iter().filter(|test| is_selected(test.name, args)) {
        if let Some(missing) = test.programs.iter().find(|program| !tools.has(program)) {
            report.skip(format!("{}: {missing} is not installed", test.name));
        } else if test.needs_root && !command::is_root() {
            report.skip(format!("{}: this test needs root", test.name));
        } else {
            let script = workspace.root.join(test.script);
            report.step(test.name, || {
                let status = runner.run(&mut runner.command(script)?, Output::Live)?.status;
                ensure!(status.success(), "{status}; the failure is above");
                Ok(())
            });
            has_run = true;
        }
    }
    has_run
}

/// Whether the test harness would run a test of this name. Filters come before the options.
pub(super) fn is_selected(name: &str, args: &[String]) -> bool {
    let is_exact = args.iter().any(|arg| arg == "--exact");
    let matches = |filter: &String| if is_exact { name == filter } else { name.contains(filter) };
    let mut filters = args.iter().take_while(|arg| !arg.starts_with('-')).peekable();
    let is_excluded = args.windows(2).any(|pair| pair[0] == "--skip" && matches(&pair[1]));
    let runs_tests = !args.iter().any(|arg| arg == "--list");
    runs_tests && !is_excluded && (filters.peek().is_none() || filters.any(matches))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_as_they_do_for_other_tests() {
        for (args, expected) in [
            ("", true),
            ("bollard", true),
            ("nemesis libraries", true),
            ("--test-threads 4", true),
            ("libraries::bollard --exact", true),
            ("nemesis", false),
            ("bollard --exact", false),
            ("--skip libraries", false),
            ("--list", false),
        ] {
            let words: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
            assert_eq!(is_selected("libraries::bollard", &words), expected, "{args}");
        }
    }
}
