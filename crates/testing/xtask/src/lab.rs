//! `cargo xtask lab`: gets what the lab needs, builds the binary, and runs the lab's script, which
//! has the commands and the scenarios.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::command::{self, CommandExt};
use crate::report::Report;
use crate::tools;
use crate::workspace::{self, BuildDir, Workspace};

const SCRIPT: &str = "crates/app/pontoon/tests/lab/lab.py";
/// With one of these arguments the script boots no server.
const WITHOUT_BOOT: [&str; 6] = ["ssh", "net", "cut", "down", "--help", "-h"];

/// Whether the script boots servers with these arguments, and so needs a build.
pub(crate) fn boots(args: &[String]) -> bool {
    !args.iter().any(|arg| WITHOUT_BOOT.contains(&arg.as_str()))
}

/// Hands over to the script for a command on servers that are up, which need not wait for another
/// task. Returns only on failure.
pub(crate) fn hand_over(args: &[String]) -> Result<()> {
    let mut python = command::new("python3");
    add_script(&mut python, &workspace::checkout()?, &BuildDir::locate()?);

    let error = python.args(args).exec();
    Err(error).context(command::cannot_start(&python))
}

/// `args` are for the script.
pub(crate) fn run(workspace: &Workspace, report: &Report, args: &[String]) {
    report.step("lab", || {
        tools::set_up_lab(workspace)?;

        let mut python = workspace.command("python3");
        add_script(&mut python, &workspace.root, &workspace.build_dir);
        // The scenario `runtime` builds a test program instead.
        if args != ["runtime"] && !args.iter().any(|arg| arg.starts_with("--program")) {
            let binaries = build(workspace)?;
            for (option, name) in [("--program", "pontoon"), ("--client", "pontoon-client")] {
                let binary = binaries.iter().find(|path| path.ends_with(name));
                python.arg(option).arg(binary.with_context(|| format!("cargo built no {name}"))?);
            }
        }

        // The arguments can have relative paths.
        python.current_dir(env::current_dir()?).args(args).run()
    });
}

/// Makes `python` run the lab's script.
pub(crate) fn add_script(python: &mut Command, root: &Path, build_dir: &BuildDir) {
    python.arg("-B").arg(root.join(SCRIPT)).arg("--tools").arg(build_dir.tools());
}

/// Builds the server and the client, and returns their paths.
fn build(workspace: &Workspace) -> Result<Vec<PathBuf>> {
    let mut cargo = workspace.command("cargo");
    // The lab measures memory, so its binary is relocated like the one that users have.
    cargo.env_remove(&workspace.rustflags_variable);
    cargo.args(["build", "--locked", "--profile=lab", "--message-format=json-render-diagnostics"]);
    cargo.args(["--package=pontoon", "--package=pontoon-client"]);
    let messages = cargo.stderr(Stdio::inherit()).read()?;

    let executable = |line| {
        let message: Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    };
    Ok(messages.lines().filter_map(executable).collect())
}
