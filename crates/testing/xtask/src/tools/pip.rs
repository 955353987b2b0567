//! Pinned packages of Python, in a virtual environment below the target directory.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::conda;
use crate::command::CommandExt;
use crate::workspace::Workspace;

/// The system's Python may lack `venv`.
const PYTHON: conda::Package = conda::Package { name: "python", version: "3.13.16" };
const REQUIREMENTS: &str = "crates/app/pontoon/tests/operators/requirements.txt";

/// Installs them unless they are there, and returns the directory with their programs.
pub(super) fn install(workspace: &Workspace) -> Result<PathBuf> {
    let (dir, requirements) = (workspace.tools("python"), workspace.root.join(REQUIREMENTS));
    let (bin, installed) = (dir.join("bin"), dir.join("installed.txt"));
    let wanted = fs::read(&requirements).with_context(|| format!("cannot read {REQUIREMENTS}"))?;
    if fs::read(&installed).ok().as_ref() != Some(&wanted) {
        let python = PYTHON.install(workspace)?.join("python3");
        eprintln!("getting the packages of {REQUIREMENTS} with pip");
        workspace.command(python).args(["-m", "venv", "--clear"]).arg(&dir).read()?;
        let mut pip = workspace.command(bin.join("pip"));
        pip.args(["install", "--no-cache-dir", "--no-deps", "--only-binary=:all:"]);
        pip.arg("--requirement").arg(requirements).read()?;
        fs::write(&installed, wanted)
            .with_context(|| format!("cannot write {}", installed.display()))?;
    }
    Ok(bin)
}
