//! The packages of the workspace, and the options with which cargo selects some of them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::command::CommandExt;
use crate::workspace::{FEATURES_PACKAGE, Workspace};

#[derive(Clone)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) directory: PathBuf,
    pub(crate) has_library: bool,
}

/// The packages with these names or folder names. Without any name, all packages.
pub(crate) fn select(workspace: &Workspace, names: &[String]) -> Result<Vec<Package>> {
    let json =
        workspace.command("cargo").args(["metadata", "--no-deps", "--format-version=1"]).read()?;
    let metadata: Value = serde_json::from_str(&json).context("cannot parse cargo's metadata")?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let mut packages: Vec<Package> = packages.filter_map(Package::from_metadata).collect();

    for name in names {
        packages.iter().find(|package| package.is_called(name)).with_context(|| {
            format!("no package or folder of a crate is called {name}; crates/README.md lists them")
        })?;
    }
    packages.retain(|package| names.is_empty() || names.iter().any(|name| package.is_called(name)));
    Ok(packages)
}

/// The arguments of `cargo test` for these packages.
pub(crate) fn cargo_test<'a>(packages: impl IntoIterator<Item = &'a Package>) -> Vec<String> {
    let names = packages.into_iter().map(|package| package.name.as_str()).chain([FEATURES_PACKAGE]);
    let options = names.map(|name| format!("--package={name}"));
    ["test", "--locked"].map(str::to_owned).into_iter().chain(options).collect()
}

impl Package {
    fn from_metadata(package: &Value) -> Option<Self> {
        let targets = package["targets"].as_array()?;
        Some(Self {
            name: package["name"].as_str()?.to_owned(),
            directory: Path::new(package["manifest_path"].as_str()?).parent()?.to_owned(),
            has_library: targets.iter().any(|target| target["kind"][0] == "lib"),
        })
    }

    fn is_called(&self, name: &str) -> bool {
        self.name == name || self.directory.ends_with(name)
    }
}
