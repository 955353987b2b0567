//! `cargo xtask test`: gets what the tests need while they are compiled, and runs them.
//!
//! This module starts the test programs itself, to time them. The cluster tests run last and alone.
//! Beside busy unit tests they would end sooner, but now and then run into a timeout.

// `cargo xtask` downloads the clients, servers and linters it needs from Debian, conda-forge, pip,
// npm and rustup. For conda-forge, you need `micromamba` in your `PATH`. The first test run also
// builds the client libraries, and downloads QEMU and a kernel.
//
// When you run the tests as root, xtask lists and installs any missing system packages
// (`crates/testing/xtask/src/tools/system.rs`), such as `nftables` and Chromium. It never upgrades
// a package. The tests themselves run in a network namespace with no internet access.
//
// Unit tests run first, while the lab repeats the container runtime tests on a kernel with only
// cgroup v2. Cluster tests run last. The summary includes the binary's code size, so you can spot
// bloat from generic functions.
//
// If a test needs root or a missing program, it's skipped and listed in the summary. Otherwise, the
// last line is `Nothing was skipped.` Setting `CI=true` turns skips into failures, and is the only
// difference in CI.
//
// This table shows how many minutes `.ci/run` takes on two cores of a 2.0 GHz Xeon. Each number
// comes from a single run on a shared host, and can vary by up to a third.
//
// - Lints: 13 (empty cache); 4 (after adding a `const` to `model`)
// - Tools and build: 36 (empty cache); 3 (after adding a `const` to `model`)
// - Unit tests, client libraries and the `runtime` lab scenario: 5 (empty cache); 7 (after adding a
//   `const` to `model`)
// - Cluster tests: 21 (empty cache); 22 (after adding a `const` to `model`)
//
// After a one-line change, `cargo xtask test -p CRATE` takes 13 seconds for `agent`, 38 for
// `controllers` and 66 for `kube`. About 10 seconds of that is compilation.
//
// A full run starts the slowest tests first, and compares wall-clock and CPU times with a baseline
// (`.ci/times.txt`). The summary flags any step, test binary or scenario that is new or 50% slower.
// If the extra time is justified, update the baseline by copying `times.txt` from the build
// directory.

mod cgroup_v2;
mod doc_examples;
mod libraries;
mod runner;
mod units;

use std::process::Command;

use anyhow::{Result, bail, ensure};
use clap::Args;

use self::runner::{Output, Runner};
use crate::budget::Part;
use crate::packages::Package;
use crate::programs::TestProgram;
use crate::report::Report;
use crate::threads::side_by_side;
use crate::workspace::Workspace;
use crate::{packages, programs, size, tools};

/// Which tests to run.
#[derive(Args)]
pub(crate) struct Selection {
    /// Build and run only the tests of this crate, such as `agent` or `pontoon-agent`
    #[arg(long = "package", short, value_name = "CRATE")]
    packages: Vec<String>,
    /// Only the tests in `src`
    #[arg(long, conflicts_with = "test")]
    lib: bool,
    /// Only this program in `tests`; `it` has the cluster tests
    #[arg(long, value_name = "PROGRAM")]
    test: Option<String>,
    /// Parts of the names of the tests to run, then options for the test harness
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

impl Selection {
    pub(crate) fn is_everything(&self) -> bool {
        self.has_all_programs() && self.args.is_empty()
    }

    fn has_all_programs(&self) -> bool {
        self.packages.is_empty() && self.target().is_none()
    }

    /// Cargo's option for the selected kind of test program.
    fn target(&self) -> Option<String> {
        let test = self.test.as_ref().map(|name| format!("--test={name}"));
        test.or(self.lib.then(|| "--lib".to_owned()))
    }
}

pub(crate) fn run(workspace: &Workspace, report: &Report, selection: &Selection) -> Result<()> {
    // `cargo test` needs this separator, so people type it here, too.
    let args: Vec<String> = selection.args.iter().filter(|arg| *arg != "--").cloned().collect();
    let packages = packages::select(workspace, &selection.packages)?;

    let (tools, built) = side_by_side(
        || report.step("setup", || tools::set_up(workspace, report)),
        || report.step("build", || programs::build(workspace, &packages, selection.target())),
    );
    let (Some(tools), Some(built)) = (tools, built) else { return Ok(()) };

    let runner = Runner::new(workspace, &tools, report);
    let (clusters, units): (Vec<_>, Vec<_>) =
        built.tests.iter().partition(|program| program.starts_clusters());
    ensure!(
        !selection.has_all_programs() || !clusters.is_empty(),
        "cargo has built no cluster tests"
    );
    let documented = if selection.target().is_none() { &packages[..] } else { &[] };

    // The tests of client libraries mostly wait, and the lab has one core.
    let run_scripts = || libraries::run(&runner, &args) | cgroup_v2::run(&runner, &units, &args);
    let (has_scripts, unit_count) = side_by_side(
        || selection.has_all_programs() && run_scripts(),
        || report.step("unit tests", || run_units(&runner, &units, documented, &args)),
    );

    let mut counts = vec![unit_count];
    for program in clusters {
        counts.push(report.step("cluster tests", || run_clusters(&runner, program, &args)));
    }

    if let Some(product) = built.product.filter(|_| selection.is_everything()) {
        report.step("size", || size::of(&product).map(|size| report.note(size)));
    }

    let only_lists = args.iter().any(|arg| arg == "--list");
    match counts.into_iter().sum::<Option<usize>>() {
        Some(0) if !has_scripts && !only_lists && !report.has_skipped() => {
            report.step::<()>("selection", || bail!("no test matches; `--list` prints the names"));
        }
        Some(count @ 1..) => report.note(format!("{count} tests passed.")),
        _ => {}
    }
    Ok(())
}

/// Returns how many tests have passed.
fn run_clusters(runner: &Runner<'_>, program: &TestProgram, args: &[String]) -> Result<usize> {
    let results = runner.run(&mut command(runner, program, args)?, Output::Live)?;

    for (scenario, cost) in results.scenario_times {
        runner.report.add_time(Part::new("scenario", &scenario), cost);
    }

    ensure!(results.status.success(), "{}; the failures are above", results.status);
    Ok(results.passed)
}

/// Runs the programs, and the examples in the comments of the packages. Returns how many tests have
/// passed.
fn run_units(
    runner: &Runner<'_>,
    programs: &[&TestProgram],
    packages: &[Package],
    args: &[String],
) -> Result<usize> {
    let mut commands = Vec::new();
    for program in programs {
        commands.push((program.name.as_str(), command(runner, program, args)?));
    }

    let mut with_examples = Vec::new();
    for package in packages {
        if package.has_library && doc_examples::are_in(runner.workspace, package)? {
            with_examples.push(package);
        }
    }
    if !with_examples.is_empty() {
        let mut cargo = runner.command("cargo")?;
        cargo.args(packages::cargo_test(with_examples));
        cargo.args(["--doc", "--no-fail-fast", "--"]).args(args);
        commands.push(("doc tests", cargo));
    }

    units::run(runner, commands)
}

fn command(runner: &Runner<'_>, program: &TestProgram, args: &[String]) -> Result<Command> {
    let mut command = runner.command(&program.executable)?;
    command.current_dir(&program.directory).args(args);
    Ok(command)
}
