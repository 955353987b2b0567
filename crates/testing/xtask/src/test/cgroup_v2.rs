//! Runs the container runtime's tests once more in the lab. Users have cgroup v2, whatever this
//! computer has.

use std::env::consts::ARCH;

use anyhow::{Context, ensure};

use super::libraries::is_selected;
use super::runner::{Output, Runner};
use crate::programs::TestProgram;
use crate::{command, lab};

const NAME: &str = "lab::runtime";
/// The program with the runtime's tests.
const PROGRAM: &str = "lifecycle";

/// Runs the tests if the arguments for the test harness select them. Returns whether they have run.
pub(super) fn run(runner: &Runner<'_>, programs: &[&TestProgram], args: &[String]) -> bool {
    if !is_selected(NAME, args) {
        return false;
    }
    if let Some(obstacle) = obstacle(runner) {
        runner.report.skip(format!("{NAME}: {obstacle}"));
        return false;
    }

    runner.report.step(NAME, || {
        let tests = programs.iter().find(|program| program.name == PROGRAM);
        let tests = tests.with_context(|| format!("cargo has not built the tests `{PROGRAM}`"))?;

        // The script downloads its kernel, and then enters a network namespace of its own.
        let mut python = runner.workspace.command("python3");
        lab::add_script(&mut python, &runner.workspace.root, &runner.workspace.build_dir);
        python.env("PONTOON_LIFECYCLE_TESTS", &tests.executable).arg("runtime");
        let status = runner.run(&mut python, Output::Live)?.status;
        ensure!(status.success(), "the lab has ended with {status}");
        Ok(())
    });
    true
}

/// Why this computer cannot boot the lab's kernel.
fn obstacle(runner: &Runner<'_>) -> Option<&'static str> {
    if !command::is_root() {
        Some("this test needs root")
    } else if ARCH != "x86_64" {
        Some("this test needs an x86-64 processor")
    } else if !runner.tools.has("busybox") {
        Some("busybox is not installed")
    } else {
        None
    }
}
