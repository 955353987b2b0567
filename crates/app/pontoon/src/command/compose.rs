//! `pontoon compose convert`: prints a Compose project as Kubernetes manifests.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::Context;
use pontoon_compose::{App, LocalFiles, ProjectOptions};
use serde_json::json;

use crate::cli::{Compose, ComposeCommand, ComposeFiles, OutputFormat};
use crate::output::{self, Stdout};

/// Runs a command on a project.
///
/// # Errors
/// If the files are invalid.
pub(super) fn run(output: OutputFormat, options: Compose) -> anyhow::Result<()> {
    let ComposeCommand::Convert = options.command;
    convert(&load(&project(options.files)?)?, output)
}

/// The project that the options name.
fn project(files: ComposeFiles) -> anyhow::Result<ProjectOptions> {
    Ok(ProjectOptions {
        files: files.file,
        directory: std::env::current_dir().context("find the working directory")?,
        name: files.project_name,
        profiles: files.profile,
        env_files: files.env_file,
        environment: environment(),
        fills_unset_variables: false,
    })
}

/// The variables of the shell that are UTF-8. Others cannot be in a file.
fn environment() -> BTreeMap<String, String> {
    let all = std::env::vars_os();
    all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Loads the files, and prints what the cluster does not honour.
fn load(project: &ProjectOptions) -> anyhow::Result<App> {
    let stack = pontoon_compose::load(project, &LocalFiles)?;
    for notice in &stack.notices {
        output::note(&format!("warning: {notice}"));
    }
    Ok(stack)
}

/// Prints the objects: as documents of YAML, or as a list in JSON.
fn convert(stack: &App, output: OutputFormat) -> anyhow::Result<()> {
    let objects = stack.manifests()?;
    if output == OutputFormat::Json {
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
        return output::print_document(output, &list);
    }
    for object in objects {
        writeln!(Stdout, "---")?;
        output::print_document(OutputFormat::Yaml, &object)?;
    }
    Ok(())
}
