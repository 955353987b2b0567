//! `pontoon logs` with `--since`, `--until` or `--grep`: a search on all nodes.

use std::io::Write;

use anyhow::{Context, ensure};
use http::Method;
use http_body_util::BodyExt;
use pontoon_http::full;
use serde::Deserialize;

use crate::cli::{Logs, OutputFormat};
use crate::client::{DaemonClient, error_for_status, request, suggest_namespace};
use crate::command::period::Period;
use crate::command::resolver::{Application, Target, UnknownService};
use crate::command::transfer::with_options;
use crate::output::{self, Stdout};

/// What the client shows of an item of the result.
#[derive(Deserialize)]
#[serde(untagged)]
enum Found {
    Line(FoundLine),
    /// The result lacks some or all lines of this node.
    Gap {
        node: String,
        error: String,
    },
}

#[derive(Deserialize)]
struct FoundLine {
    time: String,
    node: String,
    pod: String,
    container: String,
    line: String,
}

/// The logs of a service or pod outlive it, so a stack's search also takes names that it has lost.
async fn choose_target(client: &DaemonClient, options: &Logs) -> anyhow::Result<Target> {
    let error = match Target::choose(client, &options.choice, options.name.as_deref()).await {
        Ok(target) => return Ok(target),
        Err(error) => error,
    };
    let UnknownService { stack, name, .. } = error.downcast::<UnknownService>()?;
    let is_full = name.strip_prefix(&stack.name).is_some_and(|rest| rest.starts_with(['_', '-']));
    let name = if is_full { name } else { format!("{}_{name}", stack.name) };
    Ok(Target { namespace: stack.namespace, name, is_implied: false })
}

pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &Logs,
) -> anyhow::Result<()> {
    let period = Period::resolve(options.since.as_ref(), options.until.as_ref())?;
    let Target { namespace, name, .. } = choose_target(client, options).await?;
    // The nodes know no kinds.
    let name = name.split_once('/').map_or(name.as_str(), |(_, name)| name);
    let result = print(client, output, &namespace, name, options, period).await;
    result.map_err(|error| suggest_namespace(&namespace, error))
}

async fn print(
    client: &DaemonClient,
    output: OutputFormat,
    namespace: &str,
    name: &str,
    options: &Logs,
    period: Period,
) -> anyhow::Result<()> {
    // The name as typed comes first: its application may be deleted, or the cluster lack a quorum.
    let mut has_lines = search(client, output, &path(namespace, name, options, period)).await?;
    if !has_lines && let Some(service) = full_name(client, namespace, name).await? {
        let options = super::options_for(&service, options);
        has_lines =
            search(client, output, &path(namespace, &service.name, &options, period)).await?;
    }

    if !has_lines {
        output::note(&format!(
            "no matching log lines for {name:?} in the namespace {namespace}; check the name with \
             `pontoon ps -A{}`",
            client.advice()
        ));
    }
    Ok(())
}

/// Such as `shop_web` for `web`. `None` if the name is not short for another.
async fn full_name(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<Application>> {
    if !matches!(Application::find(client, namespace, name).await, Ok(None)) {
        return Ok(None);
    }
    Application::find_service(client, namespace, name).await
}

fn path(namespace: &str, name: &str, options: &Logs, period: Period) -> String {
    let parameters = [
        ("namespace", Some(namespace.to_owned())),
        ("name", Some(name.to_owned())),
        ("container", options.container.clone()),
        ("grep", options.grep.clone()),
        ("since", period.since.map(|time| time.to_string())),
        ("until", period.until.map(|time| time.to_string())),
        ("ignoreCase", Some(options.ignore_case.to_string())),
        ("tail", options.tail.map(|lines| lines.to_string())),
    ];
    with_options("/pontoon/v1/logs".to_owned(), &parameters)
}

/// Prints the lines that a search finds, and returns whether there are any.
async fn search(client: &DaemonClient, output: OutputFormat, path: &str) -> anyhow::Result<bool> {
    let request = request(Method::GET, path, full(""))?;
    let mut body = error_for_status(client.send(request).await?).await?.into_body();

    let (mut buffer, mut missing, mut has_lines) = (Vec::new(), Vec::new(), false);
    while let Some(frame) = body.frame().await {
        buffer.extend_from_slice(&frame.context("read the logs")?.into_data().unwrap_or_default());
        let end = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);

        let mut text = Vec::new();
        for json in buffer[..end].split_inclusive(|byte| *byte == b'\n') {
            match serde_json::from_slice(json).context("read the logs")? {
                Found::Line(line) => {
                    has_lines = true;
                    write_line(&mut text, output, &line, json)?;
                }
                Found::Gap { node, error } => {
                    output::note(&format!("warning: logs from node {node} are missing: {error}"));
                    missing.push(node);
                }
            }
        }
        buffer.drain(..end);
        Stdout.write_all(&text)?;
        Stdout.flush()?;
    }

    ensure!(missing.is_empty(), "some nodes did not respond: {}", missing.join(", "));
    Ok(has_lines)
}

fn write_line(
    out: &mut Vec<u8>,
    output: OutputFormat,
    found: &FoundLine,
    json: &[u8],
) -> std::io::Result<()> {
    let FoundLine { time, node, pod, container, line } = found;
    match output {
        OutputFormat::Json => out.write_all(json),
        OutputFormat::Yaml => out.write_all(&[b"- ", json].concat()),
        OutputFormat::Wide => writeln!(out, "{time} {node} {pod}/{container} | {line}"),
        OutputFormat::Table => writeln!(out, "{time:.23}Z {pod} | {line}"),
    }
}
