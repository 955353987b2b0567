//! Locked packages of npm, installed below the target directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{conda, put_first_in_path};
use crate::command::CommandExt;
use crate::workspace::Workspace;

pub(crate) const NODE: conda::Package = conda::Package { name: "nodejs", version: "26.10.0" };
/// What the journeys through the dashboard drive a browser with.
pub(crate) const BROWSER: Packages =
    Packages { source: "crates/app/pontoon/tests/dashboard", name: "browser" };

const LOCK_FILE: &str = "package-lock.json";

#[derive(Clone, Copy)]
pub(crate) struct Packages {
    /// The directory with `package.json` and its lock file, from the root of the workspace.
    pub(crate) source: &'static str,
    /// Their directory among the tools.
    pub(crate) name: &'static str,
}

impl Packages {
    /// Installs them unless they are there, and returns the parent of their `node_modules`. `node`
    /// is the directory with node and npm.
    pub(crate) fn install(self, workspace: &Workspace, node: &Path) -> Result<PathBuf> {
        let dir = workspace.tools(self.name);
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        for name in ["package.json", LOCK_FILE] {
            self.copy(workspace, name, &dir.join(name))?;
        }
        let installed = dir.join("node_modules/installed-lock.json");
        if fs::read(&installed).ok() != Some(fs::read(dir.join(LOCK_FILE))?) {
            eprintln!("getting the packages of {} with npm", self.source);
            let mut npm = workspace.command(node.join("npm"));
            put_first_in_path(&mut npm, node)?;
            npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--cache=cache"]);
            npm.current_dir(&dir).read()?;
            self.copy(workspace, LOCK_FILE, &installed)?;
        }
        Ok(dir)
    }

    /// Copies a file from beside `package.json`.
    pub(crate) fn copy(self, workspace: &Workspace, name: &str, to: &Path) -> Result<()> {
        let from = workspace.root.join(self.source).join(name);
        fs::copy(from, to).with_context(|| format!("cannot copy {name} to {}", to.display()))?;
        Ok(())
    }
}
