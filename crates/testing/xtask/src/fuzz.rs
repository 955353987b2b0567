//! `cargo xtask fuzz`: builds the fuzz targets with libFuzzer, and runs each for some time.

mod dictionary;
mod targets;

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use clap::Args;

use self::targets::Target;
use crate::budget::Times;
use crate::command::{self, CommandExt};
use crate::report::Report;
use crate::workspace::Workspace;
use crate::{packages, programs, tools};

const RUSTC_WRAPPER: &str = "crates/testing/xtask/rustc-fuzz-wrapper";
/// An input also fails if it takes a minute or 2 GiB. It is saved in the corpus, so the next run
/// tries it again.
const LIBFUZZER_OPTIONS: &str = "-max_len=8192 -timeout=60 -rss_limit_mb=2048 -dict=dictionary \
                                 -artifact_prefix=corpus/ -print_final_stats=1";
/// The stack is as small as that of the daemon's threads. The test runs in the main thread,
/// because libFuzzer notices a timeout only there.
const START: &str = "ulimit -s 2048; exec ./program ::fuzz_target --test-threads=1 --nocapture";

#[derive(Args)]
pub(crate) struct Options {
    /// The targets to run [default: all]
    names: Vec<String>,
    /// How long each target runs
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let workspace = Workspace::open()?;
    let report = Report::new("fuzz", Times::default(), false);
    let targets = targets::select(&workspace, &options.names)?;
    let libfuzzer = tools::unpack_libfuzzer(&workspace)?;

    let root = workspace.build_dir.fuzz();
    for target in &targets {
        eprintln!("== build {}", target.name);
        prepare(&workspace, target, &libfuzzer, &root.join(&target.name))?;
    }
    // Other tasks need not wait for the runs.
    drop(workspace);

    for Target { name, .. } in &targets {
        let executions = report.step(name, || fuzz(name, options.seconds, &root.join(name)));
        if let Some(executions) = executions {
            report.note(format!("{name}: {executions} executions"));
        }
    }
    report.finish()
}

/// Puts a target's program and dictionary into its directory.
fn prepare(workspace: &Workspace, target: &Target, libfuzzer: &Path, dir: &Path) -> Result<()> {
    let package = &target.package;
    let mut cargo = workspace.command("cargo");
    cargo.args(packages::cargo_test([package]));
    cargo.args(["--lib", "--no-run", "--message-format=json-render-diagnostics"]);
    // Another profile keeps this build apart from the ordinary one. They share the dependencies.
    cargo.arg(format!("--config=profile.test.package.{}.opt-level=3", package.name));
    cargo.env("RUSTC_WRAPPER", workspace.root.join(RUSTC_WRAPPER));
    cargo.env("PONTOON_FUZZED_PACKAGE", &package.name).env("PONTOON_LIBFUZZER", libfuzzer);

    let built = programs::parse_messages(&cargo.stderr(Stdio::inherit()).read()?);
    let program = built.tests.iter().find(|program| program.directory == package.directory);
    let program = program.context("cargo has named no test program")?;

    fs::create_dir_all(dir.join("corpus"))?;
    fs::write(dir.join("dictionary"), &target.dictionary)?;
    fs::copy(&program.executable, dir.join("program"))
        .with_context(|| format!("cannot write to {}; is the target running?", dir.display()))?;
    Ok(())
}

/// Returns how many inputs were tried.
fn fuzz(name: &str, seconds: u32, dir: &Path) -> Result<u64> {
    let log = dir.join("log");
    eprintln!("running for {seconds} s; the progress is in {}", log.display());

    let mut shell = command::new("sh");
    shell.args(["-c", START]).current_dir(dir).stdout(Stdio::null()).stderr(File::create(&log)?);
    let words = format!("{name} -max_total_time={seconds} {LIBFUZZER_OPTIONS}");
    let status = shell.env("PONTOON_FUZZ_COMMAND", words).status()?;

    let text = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
    let value = |label: &str| Some(text.rsplit_once(label)?.1.lines().next()?.trim());
    if !status.success() {
        // The reason follows the last line of progress.
        let reason = text.rsplit("\n#").next().unwrap_or_default();
        reason.lines().skip(1).take(12).for_each(|line| eprintln!("{line}"));
        match value("Test unit written to") {
            Some(input) => bail!("the input is {}", dir.join(input).display()),
            None => bail!("{status}; see {}", log.display()),
        }
    }
    let executions = value("stat::number_of_executed_units:").and_then(|count| count.parse().ok());
    executions.with_context(|| format!("libFuzzer has not run; see {}", log.display()))
}
