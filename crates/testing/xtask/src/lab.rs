//! `cargo xtask lab`: gets what the lab needs, builds the binary, and hands over to the lab's
//! script, which has the commands and the scenarios.

use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::command::{self, CommandExt};
use crate::tools;
use crate::workspace::Workspace;

const SCRIPT: &str = "crates/app/pontoon/tests/lab/lab.py";
/// With one of these arguments the script boots no server.
const WITHOUT_BOOT: [&str; 6] = ["ssh", "net", "cut", "down", "--help", "-h"];

/// `args` are for the script. Returns only on failure.
pub(crate) fn run(workspace: &Workspace, args: &[String]) -> Result<()> {
    let mut script = command::new("python3");
    script.arg("-B").arg(workspace.root.join(SCRIPT)).arg("--tools").arg(workspace.tools(""));

    if !args.iter().any(|arg| WITHOUT_BOOT.contains(&arg.as_str())) {
        tools::set_up_lab(workspace)?;

        // The scenario `runtime` builds a test program instead.
        if args != ["runtime"] && !args.iter().any(|arg| arg.starts_with("--program")) {
            script.arg("--program").arg(build(workspace)?);
        }
    }

    let error = script.args(args).exec();
    Err(error).context(command::cannot_start(&script))
}

/// Builds the binary, and returns its path.
fn build(workspace: &Workspace) -> Result<String> {
    let mut cargo = workspace.command("cargo");
    cargo.args(["build", "--locked", "--profile=lab", "--message-format=json-render-diagnostics"]);
    let messages = cargo.stderr(Stdio::inherit()).read()?;

    let executable = |line| {
        let message: Value = serde_json::from_str(line).ok()?;
        Some(message["executable"].as_str()?.to_owned())
    };
    messages.lines().rev().find_map(executable).context("cargo has named no binary")
}
