//! `pontoon compose`: runs Compose files by the daemon's Docker API.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use pontoon_compose::{
    App, DeployOptions, DockerEngine, LocalFiles, ProjectOptions, StackEvent, StackLogOptions,
};
use pontoon_config::docker_socket_in;
use serde_json::{Value, json};

use crate::cli::{Compose, ComposeCommand, ComposeFiles, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, Spinner, Stdout, TextTable, text};

/// Runs a command on a project.
///
/// # Errors
/// What is wrong in the files, or what the cluster refuses.
pub(super) async fn run(
    client: &DaemonClient,
    global: &Global,
    options: Compose,
) -> anyhow::Result<()> {
    let project = project(options.files)?;
    let name = || pontoon_compose::project_name(&project, &LocalFiles);
    match options.command {
        ComposeCommand::Up { build, detach, remove_orphans, wait_timeout } => {
            let stack = load(&project)?;
            let options = DeployOptions {
                removes_orphans: remove_orphans,
                waits: !detach,
                timeout: Duration::from_secs(wait_timeout.into()),
            };
            let name = stack.name.clone();
            up(&engine(client, global).await?, global, stack, (build, options)).await?;
            let done = if detach { "is deployed" } else { "runs" };
            let result = json!({ "project": name, "state": done });
            output::print_result(global.output, &result, &format!("{} {done}", name))
        }
        ComposeCommand::Down => {
            let (name, engine) = (name()?, engine(client, global).await?);
            let spinner = output::spinner("");
            pontoon_compose::remove(&engine, &name, &|event| show(&spinner, event)).await?;
            drop(spinner);
            let result = json!({ "project": name, "state": "removed" });
            output::print_result(global.output, &result, &format!("{name} is removed"))
        }
        ComposeCommand::Ps { all } => {
            let (name, engine) = (name()?, engine(client, global).await?);
            let tasks = pontoon_compose::tasks(&engine, &name, all).await?;
            output::print(global.output, &json!({ "tasks": tasks }), table)
        }
        ComposeCommand::Logs { services, follow, tail, timestamps } => {
            let (name, engine) = (name()?, engine(client, global).await?);
            logs(&engine, &name, &StackLogOptions { services, follow, tail, timestamps }).await
        }
        ComposeCommand::Convert => convert(&load(&project)?, global.output),
    }
}

/// Builds the images of a stack, all of them or the missing ones, and deploys it.
async fn up(
    engine: &DockerEngine,
    global: &Global,
    mut stack: App,
    (builds_all, options): (bool, DeployOptions),
) -> anyhow::Result<()> {
    let builds = stack.builds(engine, builds_all).await?;
    for build in &builds {
        super::build::build_service(global, build).await?;
    }
    stack.pin_builds(engine, &builds).await?;

    let spinner = output::spinner("");
    pontoon_compose::deploy(engine, &stack, options, &|event| show(&spinner, event)).await?;
    if !builds.is_empty() {
        pontoon_compose::remove_old_builds(engine, &builds).await?;
    }
    Ok(())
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
pub(super) fn environment() -> BTreeMap<String, String> {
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

/// This node's Docker API.
pub(super) async fn engine(client: &DaemonClient, global: &Global) -> anyhow::Result<DockerEngine> {
    // Its error says how to start the daemon.
    client.connect().await?;
    Ok(DockerEngine::connect(&docker_socket_in(&global.run_dir)).await?)
}

/// Shows what happens.
pub(super) fn show(spinner: &Spinner, event: StackEvent) {
    match event {
        StackEvent::Done(text) => spinner.note(&text),
        StackEvent::Notice(text) => spinner.note(&format!("warning: {text}")),
        StackEvent::Waiting(text) => spinner.set_message(text),
    }
}

fn table(tasks: &Value) -> TextTable {
    let headings = ["TASK", "STATE", "NODE", "PORTS", "ERROR", "IMAGE"];
    let mut table = TextTable::new(&headings).with_wide_columns(1);
    for task in tasks["tasks"].as_array().into_iter().flatten() {
        let ports = task["ports"].as_array().into_iter().flatten().map(text);
        table.row(vec![
            text(&task["task"]),
            text(&task["state"]),
            text(&task["node"]),
            ports.collect::<Vec<String>>().join(", "),
            text(&task["error"]),
            text(&task["image"]),
        ]);
    }
    table
}

async fn logs(engine: &DockerEngine, name: &str, options: &StackLogOptions) -> anyhow::Result<()> {
    let failure = Mutex::new(None);
    let receive = |task: &str, line: &[u8]| -> io::Result<()> {
        let end: &[u8] = if line.ends_with(b"\n") { b"" } else { b"\n" };
        let line = [output::one_line(task).as_bytes(), b" | ", line, end].concat();
        Stdout.write_all(&line).map_err(|error| {
            let kind = error.kind();
            *failure.lock() = Some(error);
            kind.into()
        })
    };
    let result = pontoon_compose::logs(engine, name, options, &receive).await;
    // Its caller knows whether the reader has only seen enough.
    match failure.into_inner() {
        Some(error) => Err(error.into()),
        None => Ok(result?),
    }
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
