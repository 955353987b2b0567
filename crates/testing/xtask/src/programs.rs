//! Builds the test programs of the workspace, and says where they are.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Result;
use serde_json::Value;

use crate::command::CommandExt;
use crate::packages::{self, Package};
use crate::workspace::Workspace;

/// What `cargo test` has built.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Built {
    pub(crate) tests: Vec<TestProgram>,
    /// The `pontoon` executable that the cluster tests run.
    pub(crate) product: Option<PathBuf>,
}

/// The unit tests of a crate, or one program of its `tests` directory.
#[derive(Debug, PartialEq)]
pub(crate) struct TestProgram {
    /// The name of its target in cargo, such as `pontoon_model` or `it`.
    pub(crate) name: String,
    pub(crate) executable: PathBuf,
    /// Tests expect to run in the directory of their package.
    pub(crate) directory: PathBuf,
}

impl TestProgram {
    /// Whether these are the tests of whole clusters.
    pub(crate) fn starts_clusters(&self) -> bool {
        self.name == "it"
    }
}

/// `target` is cargo's option for one kind of test program. Examples are left to clippy.
pub(crate) fn build(
    workspace: &Workspace,
    packages: &[Package],
    target: Option<String>,
) -> Result<Built> {
    let mut cargo = workspace.command("cargo");
    cargo.args(packages::cargo_test(packages)).arg(target.as_deref().unwrap_or("--tests"));
    cargo.args(["--no-run", "--message-format=json-render-diagnostics"]);

    // The cluster tests run the client, and cargo builds a binary only for tests of its own package.
    let has_server = packages.iter().any(|package| package.name == "pontoon");
    if has_server && target.as_deref() != Some("--lib") {
        cargo.args(["--package=pontoon-client", "--test=program"]);
    }

    Ok(parse_messages(&cargo.stderr(Stdio::inherit()).read()?))
}

/// Reads the messages of `cargo test --no-run`.
pub(crate) fn parse_messages(messages: &str) -> Built {
    let mut built = Built::default();
    for message in messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let (Some(name), Some(executable), Some(directory)) = (
            message["target"]["name"].as_str(),
            message["executable"].as_str().map(PathBuf::from),
            message["manifest_path"].as_str().map(Path::new).and_then(Path::parent),
        ) else {
            continue;
        };

        if message["profile"]["test"] == true {
            let (name, directory) = (name.to_owned(), directory.to_owned());
            built.tests.push(TestProgram { name, executable, directory });
        } else if name == "pontoon" {
            built.product = Some(executable);
        }
    }

    // Cargo reports the programs in the order in which it happens to finish them.
    built.tests.sort_by(|a, b| a.name.cmp(&b.name));
    built
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tests_are_told_from_libraries_examples_and_the_product() {
        let artifact = |name: &str, is_test: bool, executable: Option<&str>| {
            json!({
                "target": {"name": name},
                "profile": {"test": is_test},
                "executable": executable,
                "manifest_path": "/app/Cargo.toml",
            })
        };
        let messages = [
            artifact("pontoon", false, None),
            artifact("pontoon", true, Some("/deps/pontoon-1")),
            artifact("pontoon", false, Some("/pontoon")),
            artifact("api_load", false, Some("/examples/api_load")),
            artifact("it", true, Some("/deps/it-2")),
            json!({"reason": "build-finished"}),
        ];

        let built = parse_messages(&messages.map(|message| message.to_string()).join("\n"));

        let test = |name: &str, executable: &str| TestProgram {
            name: name.to_owned(),
            executable: executable.into(),
            directory: "/app".into(),
        };
        let tests = vec![test("it", "/deps/it-2"), test("pontoon", "/deps/pontoon-1")];
        assert_eq!(built, Built { tests, product: Some("/pontoon".into()) });
    }
}
