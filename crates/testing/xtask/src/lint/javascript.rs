//! The linters of JavaScript and TypeScript, which npm installs below the target directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::files::CONFIG_DIR;
use crate::command::CommandExt;
use crate::tools::npm::{BROWSER, Packages};
use crate::tools::put_first_in_path;
use crate::workspace::Workspace;

const LINTERS: Packages = Packages { source: CONFIG_DIR, name: "npm" };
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
    tsc.args(["--target", "es2024", "--module", "nodenext", "--moduleDetection", "force"]);
    // tsc also looks for imported packages in these.
    let mut type_roots = dir.join("node_modules/@types").into_os_string();
    type_roots.push(",");
    type_roots.push(BROWSER.install(workspace, node)?.join("node_modules"));
    tsc.args(["--types", "node", "--typeRoots"]).arg(type_roots);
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

/// Installs the linters unless they are there, and returns their directory.
fn install(workspace: &Workspace, node: &Path) -> Result<PathBuf> {
    let dir = LINTERS.install(workspace, node)?;
    // eslint looks for the imports of its configuration beside that file.
    LINTERS.copy(workspace, ESLINT_CONFIG, &dir.join(ESLINT_CONFIG))?;
    Ok(dir)
}

fn with_node(workspace: &Workspace, node: &Path, program: &Path) -> Result<Command> {
    let mut command = workspace.command(program);
    put_first_in_path(&mut command, node)?;
    Ok(command)
}
