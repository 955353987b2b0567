//! Tasks for those who work on Pontoon: `cargo xtask --help`.

mod command;
mod lab;
mod lint;
mod notices;
mod report;
mod size;
mod test;
mod tools;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::report::Report;
use crate::workspace::Workspace;

/// Tasks for those who work on Pontoon.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Get what the tests need, and run them all
    Test {
        /// Parts of the names of the tests to run, then options for the test harness
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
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
    /// Check formatting, lints, types and licences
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
    let workspace = Workspace::locate()?;
    let report = Report::new(is_ci());
    match task {
        Task::Test { args } => test::run(&workspace, &report, &args),
        Task::Setup { env } => {
            let tools = report.step("setup", || tools::set_up(&workspace, &report));
            if let Some(tools) = tools.filter(|_| env) {
                print!("{}", tools.shell_exports());
            }
        }
        Task::Lab { args } => return lab::run(&workspace, &args),
        Task::Lint { checks } => lint::run(&workspace, &report, &checks)?,
        Task::Size { executable } => return size::of(&executable).map(|size| println!("{size}")),
        Task::Notices { check } => return notices::run(&workspace.root, check),
    }
    report.finish()
}

/// Whether nothing may be skipped. The tests read the variable in the same way.
fn is_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false")
}
