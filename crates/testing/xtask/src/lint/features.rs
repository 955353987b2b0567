//! Checks that the tests of one crate use the libraries as they are built for all tests.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::command::CommandExt;
use crate::workspace::{FEATURES_PACKAGE, Workspace};

pub(super) fn check(workspace: &Workspace) -> Result<()> {
    let all = packages_with_features(workspace, "--workspace")?;
    let named = packages_with_features(workspace, &format!("--package={FEATURES_PACKAGE}"))?;

    let incomplete: Vec<&str> = named.difference(&all).map(String::as_str).collect();
    ensure!(
        incomplete.is_empty(),
        "some crate turns on further features of these packages; add those to \
         crates/testing/features/Cargo.toml:\n{}",
        incomplete.join("\n")
    );
    Ok(())
}

fn packages_with_features(workspace: &Workspace, selection: &str) -> Result<BTreeSet<String>> {
    let args = ["tree", "--locked", "--prefix=none", "--format={p} {f}", selection];
    let tree = workspace.command("cargo").args(args).read()?;

    // The mark says that a package was listed before.
    Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
