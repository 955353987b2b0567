//! Finds the fuzz targets in the sources.

use std::fs;

use anyhow::{Result, ensure};

use super::dictionary;
use crate::packages::{self, Package};
use crate::workspace::Workspace;

pub(super) struct Target {
    pub(super) name: String,
    pub(super) package: Package,
    pub(super) dictionary: String,
}

/// The targets with these names. Without any name, all targets.
pub(super) fn select(workspace: &Workspace, names: &[String]) -> Result<Vec<Target>> {
    let mut targets = Vec::new();
    for package in packages::select(workspace, &[])? {
        let source = source_of(workspace, &package)?;
        targets.extend(source.lines().filter_map(declared_name).map(|name| Target {
            name: name.to_owned(),
            package: package.clone(),
            dictionary: dictionary::of(&source),
        }));
    }
    targets.sort_by(|a, b| a.name.cmp(&b.name));

    let known = Vec::from_iter(targets.iter().map(|target| target.name.clone()));
    for name in names {
        ensure!(known.contains(name), "no target is called {name}; use {}", known.join(", "));
    }
    targets.retain(|target| names.is_empty() || names.contains(&target.name));
    Ok(targets)
}

/// The text of all Rust files in a package's `src`.
fn source_of(workspace: &Workspace, package: &Package) -> Result<String> {
    let directory = package.directory.join("src");
    let mut source = String::new();
    for file in workspace.files.iter().filter(|file| file.ends_with(".rs")) {
        let path = workspace.root.join(file);
        if path.starts_with(&directory) {
            source += &fs::read_to_string(path)?;
        }
    }
    Ok(source)
}

fn declared_name(line: &str) -> Option<&str> {
    Some(line.strip_prefix("fuzz_target!(")?.split_once(',')?.0)
}
