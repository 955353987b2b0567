//! `cargo xtask test`: gets what the tests need while they are compiled, and runs them all.
//!
//! This module starts the test programs itself, to time them. The cluster tests run last and alone.
//! Beside busy unit tests they would end sooner, but now and then run into a timeout.

mod libraries;
mod programs;
mod runner;
mod times;

use std::process::Command;
use std::thread;
use std::time::Instant;

use anyhow::{Result, bail, ensure};

use self::programs::{CARGO_TEST, TestProgram};
use self::runner::{Results, Runner};
use crate::report::Report;
use crate::workspace::Workspace;
use crate::{size, tools};

/// `args` are for the test harness.
pub(crate) fn run(workspace: &Workspace, report: &Report, args: &[String]) {
    // `cargo test` needs this separator, so people type it here, too.
    let args: &[String] = &args.iter().filter(|arg| *arg != "--").cloned().collect::<Vec<_>>();

    let (tools, built) = side_by_side(
        || report.step("setup", || tools::set_up(workspace, report)),
        || report.step("build", || programs::build(workspace)),
    );
    let (Some(tools), Some(built)) = (tools, built) else { return };

    let runner = Runner::new(workspace, &tools, report);
    let (clusters, units): (Vec<_>, Vec<_>) =
        built.tests.iter().partition(|program| program.starts_clusters());
    let in_units = report.step("unit tests", || run_units(&runner, &units, args));
    let has_libraries = libraries::run(&runner, args);
    let in_clusters = report.step("cluster tests", || run_clusters(&runner, &clusters, args));

    if let Some(product) = built.product.filter(|_| args.is_empty()) {
        report.step("size", || size::of(&product).map(|size| report.note(size)));
    }

    let only_lists = args.iter().any(|arg| arg == "--list");
    match in_clusters.zip(in_units).map(|(in_clusters, in_units)| in_clusters + in_units) {
        Some(0) if !has_libraries && !only_lists && !report.has_skipped() => {
            report.step::<()>("selection", || bail!("no test matches; `--list` prints the names"));
        }
        Some(count @ 1..) => report.note(format!("{count} tests passed.")),
        _ => {}
    }
}

fn side_by_side<A: Send, B>(
    first: impl FnOnce() -> A + Send,
    second: impl FnOnce() -> B,
) -> (A, B) {
    thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        (first.join().expect("a step does not panic"), second)
    })
}

/// Returns how many tests have passed.
fn run_clusters(runner: &Runner<'_>, programs: &[&TestProgram], args: &[String]) -> Result<usize> {
    let [program] = programs else { bail!("cargo has built no cluster tests") };
    let Results { passed, scenario_times, status } =
        runner.run(&mut command(runner, program, args)?)?;

    if let Some(lines) = times::slowest("cluster scenarios", scenario_times) {
        runner.report.note(lines);
    }

    ensure!(status.success(), "{status}; the failures are above");
    Ok(passed)
}

/// Runs each program and then the examples in comments, also after a failure. Returns how many
/// tests have passed.
fn run_units(runner: &Runner<'_>, programs: &[&TestProgram], args: &[String]) -> Result<usize> {
    let mut commands = Vec::new();
    for program in programs {
        commands.push((program.name.as_str(), command(runner, program, args)?));
    }
    let mut doc_tests = runner.command("cargo")?;
    doc_tests.args(CARGO_TEST).args(["--doc", "--no-fail-fast", "--"]).args(args);
    commands.push(("doc tests", doc_tests));

    let (mut passed, mut failed, mut program_times) = (0, Vec::new(), Vec::new());
    for (name, mut command) in commands {
        eprintln!("== unit tests: {name}");
        let began = Instant::now();
        let results = runner.run(&mut command)?;

        program_times.push((name.to_owned(), began.elapsed()));
        passed += results.passed;
        if !results.status.success() {
            failed.push(format!("{name} ({})", results.status));
        }
    }

    if let Some(lines) = times::slowest("unit tests", program_times) {
        runner.report.note(lines);
    }

    ensure!(failed.is_empty(), "{}; the failures are above", failed.join(", "));
    Ok(passed)
}

fn command(runner: &Runner<'_>, program: &TestProgram, args: &[String]) -> Result<Command> {
    let mut command = runner.command(&program.executable)?;
    command.current_dir(&program.directory).args(args);
    Ok(command)
}
