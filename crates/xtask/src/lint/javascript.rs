//! The linters of JavaScript and TypeScript, which npm installs below the target directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::files::CONFIG_DIR;
use crate::command::CommandExt;
use crate::tools::put_first_in_path;
use crate::workspace::Workspace;

const LOCK_FILE: &str = "package-lock.json";
const ESLINT_CONFIG: &str = "eslint.config.mjs";

/// `node` is the directory with node and npm.
pub(super) fn eslint(workspace: &Workspace, node: &Path, files: &[&str]) -> Result<()> {
    require_extensions(files)?;
    let dir = install(workspace, node)?;
    let mut eslint = with_node(workspace, node, &dir.join("node_modules/.bin/eslint"))?;
    eslint.arg("--config").arg(dir.join(ESLINT_CONFIG));
    eslint.args(["--max-warnings=0", "--"]).args(files).run()
}

/// JavaScript has its types in JSDoc comments.
pub(super) fn tsc(workspace: &Workspace, node: &Path, files: &[&str]) -> Result<()> {
    require_extensions(files)?;
    let dir = install(workspace, node)?;
    let mut tsc = with_node(workspace, node, &dir.join("node_modules/.bin/tsc"))?;
    tsc.args(["--noEmit", "--strict", "--allowJs", "--checkJs", "--skipLibCheck"]);
    tsc.args(["--target", "es2023", "--module", "nodenext", "--moduleDetection", "force"]);
    tsc.args(["--types", "node", "--typeRoots"]).arg(dir.join("node_modules/@types"));
    tsc.args(files).run()
}

/// Neither linter reads a script that only its shebang marks as JavaScript.
fn require_extensions(files: &[&str]) -> Result<()> {
    for file in files {
        ensure!(
            Path::new(file).extension().is_some(),
            "rename {file} to {file}.mjs, so that it can be checked"
        );
    }
    Ok(())
}

/// Installs the locked packages unless they are there, and returns their directory.
fn install(workspace: &Workspace, node: &Path) -> Result<PathBuf> {
    let dir = workspace.tools("npm");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let copy = |name: &str, to: &Path| {
        let from = workspace.root.join(CONFIG_DIR).join(name);
        fs::copy(from, to).with_context(|| format!("cannot copy {name} to {}", to.display()))
    };
    // eslint looks for the imports of its configuration beside that file.
    for name in ["package.json", LOCK_FILE, ESLINT_CONFIG] {
        copy(name, &dir.join(name))?;
    }
    let installed = dir.join("node_modules/installed-lock.json");
    if fs::read(&installed).ok() != Some(fs::read(dir.join(LOCK_FILE))?) {
        eprintln!("getting eslint and tsc with npm");
        let mut npm = with_node(workspace, node, &node.join("npm"))?;
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--cache=cache"]);
        npm.current_dir(&dir).read()?;
        copy(LOCK_FILE, &installed)?;
    }
    Ok(dir)
}

fn with_node(workspace: &Workspace, node: &Path, program: &Path) -> Result<Command> {
    let mut command = workspace.command(program);
    put_first_in_path(&mut command, node)?;
    Ok(command)
}
