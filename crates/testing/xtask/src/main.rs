//! Tasks for those who work on Pontoon: `cargo xtask --help`.

mod budget;
mod command;
mod cost;
mod fuzz;
mod lab;
mod lint;
mod notices;
mod packages;
mod programs;
mod report;
mod size;
mod test;
mod threads;
mod tools;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::budget::Times;
use crate::report::Report;
use crate::workspace::Workspace;

/// Tasks for those who work on Pontoon.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Get what the tests need, and run them
    Test(test::Selection),
    /// Get what the tests need, without running them
    Setup {
        /// Print the variables with which `cargo test` finds it: eval "$(cargo xtask setup --env)"
        #[arg(long)]
        env: bool,
    },
    /// Run scenarios on Debian 13 servers in virtual machines, or boot those for work by hand
    #[command(disable_help_flag = true)]
    Lab {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run the parsers on generated inputs, guided by coverage
    Fuzz(fuzz::Options),
    /// Check formatting, lints, types, licenses and the docs site
    Lint {
        /// The checks to run [default: all]
        checks: Vec<lint::Check>,
    },
    /// Print the size of a binary, and of its machine code
    Size { executable: PathBuf },
    /// Write the third-party notices
    Notices {
        /// Write nothing, and fail if they are out of date
        #[arg(long)]
        check: bool,
    },
}

fn main() -> ExitCode {
    match run(Task::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<()> {
    match task {
        Task::Test(selection) => {
            in_build_dir("test", selection.is_everything(), |workspace, report| {
                let run_tests = || test::run(workspace, report, &selection);
                if is_set("PONTOON_UPDATE") {
                    workspace.keep_changes(run_tests)
                } else {
                    run_tests()
                }
            })
        }
        Task::Setup { env } => in_build_dir("setup", false, |workspace, report| {
            let tools = report.step("setup", || tools::set_up(workspace, report));
            if let Some(tools) = tools.filter(|_| env) {
                print!("{}", tools.shell_exports());
            }
            Ok(())
        }),
        Task::Lab { args } if !lab::boots(&args) => lab::hand_over(&args),
        Task::Lab { args } => in_build_dir("lab", false, |workspace, report| {
            lab::run(workspace, report, &args);
            Ok(())
        }),
        Task::Fuzz(options) => fuzz::run(&options),
        Task::Lint { checks } => in_build_dir("lint", checks.is_empty(), |workspace, report| {
            lint::run(workspace, report, &checks)
        }),
        Task::Size { executable } => size::of(&executable).map(|size| println!("{size}")),
        Task::Notices { check } => notices::run(&workspace::checkout()?, check),
    }
}

/// Runs a task in the build directory, and prints its summary. Only the times of a task as CI runs
/// it can be compared with the recorded ones.
fn in_build_dir(
    name: &'static str,
    is_as_in_ci: bool,
    task: impl FnOnce(&Workspace, &Report) -> Result<()>,
) -> Result<()> {
    let workspace = Workspace::open()?;
    let recorded = Times::read(&workspace.root.join(budget::RECORDED));
    let report = Report::new(name, recorded, is_set("CI"));

    task(&workspace, &report)?;

    if is_as_in_ci {
        report.compare_times(&workspace.build_dir.times())?;
    }
    report.finish()
}

/// Whether a variable is on. The tests read `CI` in the same way.
fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty() && value != "false")
}
