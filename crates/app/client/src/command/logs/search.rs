//! `pontoon logs` with `--since`, `--until` or `--grep`: a search on all nodes.

use std::io::Write;

use anyhow::{Context, ensure};
use http::Method;
use http_body_util::BodyExt;
use pontoon_http::full;
use pontoon_model::resource::PODS;
use serde::Deserialize;

use crate::cli::{Logs, OutputFormat};
use crate::client::{DaemonClient, error_for_status, request, suggest_namespace};
use crate::command::namespace_choice::{Subject, choose};
use crate::command::resolver::{Application, KINDS};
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

/// The namespace, if any, and the name in `NAME`, `KIND/NAME` or `NAMESPACE/NAME`.
fn place(typed: &str) -> (Option<&str>, &str) {
    let is_kind = |word: &str| {
        let mut kinds = KINDS.into_iter().chain([PODS]);
        word == "stack"
            || kinds.any(|kind| {
                [kind.singular, kind.plural].contains(&word) || kind.short_names.contains(&word)
            })
    };
    match typed.split_once('/') {
        Some((kind, name)) if is_kind(kind) => (None, name),
        Some((namespace, name)) => (Some(namespace), name),
        None => (None, typed),
    }
}

pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &Logs,
) -> anyhow::Result<()> {
    let is_reversed = options.since.zip(options.until).is_some_and(|(since, until)| since > until);
    ensure!(!is_reversed, "--since must be earlier than --until");

    let (named, name) = place(&options.pod);
    let namespace = match named {
        Some(namespace) => namespace.to_owned(),
        None => choose(client, &options.namespace, Subject::Application(name)).await?,
    };
    let result = print(client, output, &namespace, name, options).await;
    result.map_err(|error| suggest_namespace(&namespace, error))
}

async fn print(
    client: &DaemonClient,
    output: OutputFormat,
    namespace: &str,
    name: &str,
    options: &Logs,
) -> anyhow::Result<()> {
    // The name as typed comes first: its application may be deleted, or the cluster lack a quorum.
    let mut has_lines = search(client, output, &path(namespace, name, options)).await?;
    if !has_lines && let Some(service) = full_name(client, namespace, name).await? {
        let options = super::options_for(&service, options);
        has_lines = search(client, output, &path(namespace, &service.name, &options)).await?;
    }

    if !has_lines {
        output::note(&format!(
            "no matching log lines for {name:?} in the namespace {namespace}; check the name with \
             `pontoon ps -A`"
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

fn path(namespace: &str, name: &str, options: &Logs) -> String {
    let parameters = [
        ("namespace", Some(namespace.to_owned())),
        ("name", Some(name.to_owned())),
        ("container", options.container.clone()),
        ("grep", options.grep.clone()),
        ("since", options.since.map(|time| time.to_string())),
        ("until", options.until.map(|time| time.to_string())),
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

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_may_follow_its_kind_or_its_namespace() {
        let found = ["web", "deploy/web", "stack/web", "shop/web"].map(super::place);
        assert_eq!(found, [(None, "web"), (None, "web"), (None, "web"), (Some("shop"), "web")]);
    }
}
