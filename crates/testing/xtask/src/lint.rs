//! `cargo xtask lint`: formatting, lints, types and licences, for every language in the tree.

mod features;
mod files;
mod javascript;

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use self::files::{Files, Language};
use crate::command::CommandExt;
use crate::notices;
use crate::report::Report;
use crate::threads::side_by_side;
use crate::tools::conda::Package;
use crate::tools::npm::NODE;
use crate::workspace::Workspace;

const CARGO_DENY: Package = Package { name: "cargo-deny", version: "0.19.0" };
const MDBOOK: Package = Package { name: "mdbook", version: "0.5.2" };
const MYPY: Package = Package { name: "mypy", version: "2.3.0" };
const RUFF: Package = Package { name: "ruff", version: "0.16.9" };
const SHELLCHECK: Package = Package { name: "shellcheck", version: "0.11.0" };

/// A macro declares the modules in this directory, so `cargo fmt` does not see them.
const KINDS: &str = "crates/core/model/src/kinds";

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Check {
    Rustfmt,
    Ruff,
    Mypy,
    Shellcheck,
    Eslint,
    Tsc,
    Deny,
    Notices,
    /// The product and the tests enable the same features, with a few known exceptions
    Features,
    /// Build the docs site and check its links
    Site,
    Clippy,
}

/// Runs the selected checks, or all if none is selected. Clippy does not start after a failure.
pub(crate) fn run(workspace: &Workspace, report: &Report, selected: &[Check]) -> Result<()> {
    let files = Files::find(workspace)?;
    let lint = Lint { workspace, report };
    let checks = Check::value_variants().iter().copied();
    let checks = checks.filter(|check| selected.is_empty() || selected.contains(check));
    let run_check = |check| lint.check(check, &files);

    // The other checks wait for their downloads on a new computer, and then use one core.
    let (of_rust, others): (Vec<_>, Vec<_>) =
        checks.partition(|check| matches!(check, Check::Rustfmt | Check::Clippy));
    side_by_side(
        || of_rust.into_iter().take_while(|_| !report.has_failed()).for_each(run_check),
        || others.into_iter().for_each(run_check),
    );
    Ok(())
}

struct Lint<'a> {
    workspace: &'a Workspace,
    report: &'a Report,
}

impl Lint<'_> {
    fn check(&self, check: Check, files: &Files) {
        let Self { workspace, report } = self;
        match check {
            Check::Rustfmt => {
                report.step("rustfmt", || self.rustfmt(files));
            }
            Check::Ruff => self.on_files("ruff", RUFF, &files.all(Language::Python), ruff),
            Check::Mypy => self.on_files("mypy", MYPY, &files.sources(Language::Python), mypy),
            Check::Shellcheck => {
                self.on_files("shellcheck", SHELLCHECK, &files.all(Language::Shell), shellcheck);
            }
            Check::Eslint => {
                self.on_files("eslint", NODE, &files.all(Language::JavaScript), javascript::eslint);
            }
            Check::Tsc => {
                self.on_files("tsc", NODE, &files.sources(Language::JavaScript), javascript::tsc);
            }
            Check::Deny => self.with_package("cargo-deny", CARGO_DENY, |bin| {
                // Advisories need the internet, and change without a commit: the workflow has them.
                let args = ["--locked", "check", "licenses", "bans", "sources"];
                workspace.command(bin.join("cargo-deny")).args(args).run()
            }),
            Check::Notices => {
                report.step("notices", || notices::run(&workspace.root, true));
            }
            Check::Features => {
                report.step("features", || features::check(workspace));
            }
            Check::Site => self.with_package("site", MDBOOK, |bin| {
                let args = ["docs/site/build.py", "--mdbook"];
                workspace.command("python3").args(args).arg(bin.join("mdbook")).run()
            }),
            Check::Clippy => {
                let mut clippy = workspace.command("cargo");
                clippy.args(["clippy", "--workspace", "--all-targets", "--locked", "--keep-going"]);
                report.step("clippy", || clippy.args(["--", "-D", "warnings"]).run());
            }
        }
    }

    fn rustfmt(&self, files: &Files) -> Result<()> {
        let mut crates = self.workspace.command("cargo");
        crates.args(["fmt", "--all", "--check"]);
        let mut kinds = self.workspace.command("rustfmt");
        let kind_files = files.rust_files_in(KINDS);
        ensure!(!kind_files.is_empty(), "{KINDS} has no Rust files; correct the path in xtask");
        kinds.arg("--check").args(kind_files);
        run_all([crates, kinds])
    }

    /// Runs a linter if it has files to check. Only then is it installed.
    fn on_files(
        &self,
        name: &str,
        package: Package,
        files: &[&str],
        linter: fn(&Workspace, &Path, &[&str]) -> Result<()>,
    ) {
        if files.is_empty() {
            eprintln!("== {name}: no files to check");
        } else {
            self.with_package(name, package, |bin| linter(self.workspace, bin, files));
        }
    }

    /// Runs a step with the directory of a package's programs, or skips it if that cannot be had.
    fn with_package(&self, name: &str, package: Package, work: impl FnOnce(&Path) -> Result<()>) {
        match package.install(self.workspace) {
            Ok(bin) => {
                self.report.step(name, || work(&bin));
            }
            Err(error) => self.report.skip(format!("{name}: {error:#}")),
        }
    }
}

fn ruff(workspace: &Workspace, bin: &Path, files: &[&str]) -> Result<()> {
    run_all([&["check"][..], &["format", "--diff"]].map(|args| {
        let mut ruff = workspace.command(bin.join("ruff"));
        ruff.args(args).args(["--no-cache", "--"]).args(files);
        ruff
    }))
}

/// Checks one file at a time, because scripts in different directories can have the same name.
fn mypy(workspace: &Workspace, bin: &Path, files: &[&str]) -> Result<()> {
    run_all(files.iter().map(|file| {
        let mut mypy = workspace.command(bin.join("mypy"));
        // Imported files are checked in their own turn, unless they are exempt.
        mypy.args(["--strict", "--follow-imports=silent", "--no-error-summary"]);
        mypy.arg("--cache-dir").arg(workspace.tools("mypy-cache")).args(["--", file]);
        mypy
    }))
}

fn shellcheck(workspace: &Workspace, bin: &Path, files: &[&str]) -> Result<()> {
    let args = ["--external-sources", "--source-path=SCRIPTDIR", "--"];
    workspace.command(bin.join("shellcheck")).args(args).args(files).run()
}

/// Runs every command, even after one has failed.
fn run_all(commands: impl IntoIterator<Item = Command>) -> Result<()> {
    let results: Vec<_> = commands.into_iter().map(|mut command| command.run()).collect();
    results.into_iter().collect()
}
