//! `pontoon import`: takes services over from a Swarm.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;
use pontoon_compose::{DockerEngine, ImportOptions, LocalFiles, ProjectFiles, StackEvent};
use pontoon_config::docker_socket_in;
use serde_json::json;

use crate::cli::{Global, ImportSource};
use crate::client::DaemonClient;
use crate::output::{self, Spinner};

/// Imports the services of a Swarm.
///
/// # Errors
/// If something was left out, or one of the clusters does not answer.
pub(super) async fn run(
    client: &DaemonClient,
    global: &Global,
    source: ImportSource,
) -> anyhow::Result<()> {
    let ImportSource::Swarm { docker_host, stack, secret, dry_run } = source;
    let options = ImportOptions { stack, secrets: read(secret)?, is_dry_run: dry_run };
    let engine = local_engine(client, global).await?;
    let swarm = DockerEngine::connect(&docker_host).await?;
    let spinner = output::spinner("reading the Swarm");
    pontoon_compose::import(&swarm, &engine, &options, &|event| show(&spinner, event)).await?;
    drop(spinner);
    let done = if dry_run { "nothing was created" } else { "everything is here" };
    output::print_result(global.output, &json!({ "result": done }), done)
}

/// This node's Docker API.
pub(super) async fn local_engine(
    client: &DaemonClient,
    global: &Global,
) -> anyhow::Result<DockerEngine> {
    // If the daemon isn't running, this error says how to start it.
    client.connect().await?;
    Ok(DockerEngine::connect(&docker_socket_in(&global.run_dir)).await?)
}

pub(super) fn show(spinner: &Spinner, event: StackEvent) {
    match event {
        StackEvent::Done(text) => spinner.note(&text),
        StackEvent::Notice(text) => spinner.note(&format!("warning: {text}")),
        StackEvent::Waiting(text) => spinner.set_message(text),
    }
}

/// Reads the contents of secrets.
fn read(files: Vec<(String, PathBuf)>) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
    let read = |(name, path): (String, PathBuf)| {
        let content = LocalFiles.read(&path).with_context(|| format!("read {}", path.display()))?;
        anyhow::Ok((name, content))
    };
    files.into_iter().map(read).collect()
}
