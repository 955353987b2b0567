//! Asks cargo which third-party crates are linked into the binaries.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::Value;

/// The notices cover both, so that they do not depend on the machine that generates them.
const TARGETS: [&str; 2] = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"];
/// The systems that have only the client.
const CLIENT_TARGETS: [&str; 2] = ["aarch64-apple-darwin", "x86_64-pc-windows-gnu"];

/// A third-party crate, as its manifest describes it.
pub(super) struct LinkedCrate {
    /// The name and the version, such as `imbl 7.0.2`.
    pub name: String,
    /// An SPDX expression.
    pub license: String,
    pub authors: Vec<String>,
    pub repository: Option<String>,
    /// The directory with its source.
    pub dir: PathBuf,
}

/// The linked crates, sorted by name.
pub(super) fn linked(root: &Path) -> anyhow::Result<Vec<LinkedCrate>> {
    // `cargo metadata` unifies features with those of tests; `cargo tree` has the binary's own.
    let mut linked = BTreeSet::new();
    for (package, targets) in [("pontoon", TARGETS), ("pontoon-client", CLIENT_TARGETS)] {
        let tree = ["tree", "--package", package, "--edges=normal,no-proc-macro", "--prefix=none"];
        linked.extend(cargo(root, &tree, "--target", &targets)?.lines().filter_map(name_in_tree));
    }

    let targets = [TARGETS, CLIENT_TARGETS].concat();
    let metadata = cargo(root, &["metadata", "--format-version=1"], "--filter-platform", &targets)?;
    let metadata: Value = serde_json::from_str(&metadata).context("parse `cargo metadata`")?;
    let packages = metadata["packages"].as_array().context("`cargo metadata` has no packages")?;
    let mut crates = Vec::new();
    // The workspace's own crates have no source.
    for package in packages.iter().filter(|package| !package["source"].is_null()) {
        let name = format!("{} {}", field(package, "name")?, field(package, "version")?);
        if linked.contains(&name) {
            crates.push(describe(name, package)?);
        }
    }
    crates.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(crates)
}

/// The name and version in a line such as `imbl v7.0.2 (*)`.
fn name_in_tree(line: &str) -> Option<String> {
    let mut words = line.split_whitespace();
    Some(format!("{} {}", words.next()?, words.next()?.strip_prefix('v')?))
}

fn describe(name: String, package: &Value) -> anyhow::Result<LinkedCrate> {
    let authors = package["authors"].as_array().into_iter().flatten();
    Ok(LinkedCrate {
        name,
        license: field(package, "license")?.to_owned(),
        authors: authors.filter_map(Value::as_str).map(str::to_owned).collect(),
        repository: package["repository"].as_str().map(str::to_owned),
        dir: Path::new(field(package, "manifest_path")?).with_file_name(""),
    })
}

fn field<'a>(package: &'a Value, key: &str) -> anyhow::Result<&'a str> {
    package[key].as_str().with_context(|| format!("the manifest of {} has no {key}", package["id"]))
}

/// Runs cargo with `target_option` for each target, and returns its output.
fn cargo(
    root: &Path,
    arguments: &[&str],
    target_option: &str,
    targets: &[&str],
) -> anyhow::Result<String> {
    let output = Command::new(env!("CARGO"))
        .args(arguments)
        .args(["--locked", "--color=never"])
        .args(targets.iter().map(|target| format!("{target_option}={target}")))
        .current_dir(root)
        .stderr(Stdio::inherit())
        .output()
        .context("run cargo")?;
    ensure!(output.status.success(), "`cargo {}` failed", arguments.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}
