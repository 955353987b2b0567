//! `pontoon audit`: prints the audit logs of all managers, or that of one node.

use std::io::Write;

use anyhow::{Context, ensure};
use http::Method;
use http_body_util::BodyExt;
use pontoon_admin_types::cluster::audit::{AuditFilter, AuditLine};
use pontoon_http::full;
use pontoon_model::names::{ANNOTATION_AUDIT_API, ANNOTATION_AUDIT_COUNT};
use serde_json::Value;

use crate::cli::admin::AuditOptions;
use crate::cli::{OutputFormat, PastTime};
use crate::client::{DaemonClient, error_for_status, request};
use crate::output::{self, Stdout, text};

const HEADINGS: [&str; 7] = ["TIME", "API", "ADDRESS", "USER", "VERB", "CODE", "REQUEST"];

/// Prints the events of all managers, the oldest first. Fails at the end if some are missing.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &AuditOptions,
) -> anyhow::Result<()> {
    let body = full(serde_json::to_vec(&filter(options))?);
    let response = client.send(request(Method::POST, "/pontoon/v1/audit", body)?).await?;
    let mut body = error_for_status(response).await?.into_body();
    print_headings(output, Some("MANAGER"))?;

    let mut buffer = Vec::new();
    let mut missing = Vec::new();
    let mut is_complete = false;
    while let Some(frame) = body.frame().await {
        buffer.extend(frame.context("read the audit log")?.into_data().unwrap_or_default());
        let end = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        for line in buffer[..end].split_inclusive(|byte| *byte == b'\n') {
            match serde_json::from_slice(line).context("read the audit log")? {
                AuditLine::Event { node, event } => print_event(output, Some(&node), event)?,
                AuditLine::Gap { node, error } => {
                    output::note(&format!("warning: entries from {node} are missing: {error}"));
                    missing.push(node);
                }
                AuditLine::Current => is_complete = !options.follow,
                AuditLine::Idle => {}
            }
        }
        buffer.drain(..end);
    }

    ensure!(missing.is_empty(), "the log lacks entries from {}", missing.join(", "));
    ensure!(is_complete, "the manager stopped sending the audit log");
    Ok(())
}

/// The events that the options select. Prints how a local time was read, so call it once.
#[must_use]
pub fn filter(options: &AuditOptions) -> AuditFilter {
    AuditFilter {
        user: options.user.clone(),
        verb: options.verb.clone(),
        since: options.since.as_ref().map(|since| since.resolve("--since")),
        follow: options.follow,
    }
}

/// Prints the first line of a table. `manager` is the heading of that column, if there is one.
///
/// # Errors
/// When standard output is closed.
pub fn print_headings(output: OutputFormat, manager: Option<&str>) -> std::io::Result<()> {
    match output {
        OutputFormat::Table | OutputFormat::Wide => print_row(manager, &columns(HEADINGS)),
        OutputFormat::Json | OutputFormat::Yaml => Ok(()),
    }
}

/// Prints an event, with the manager that logged it if there are several.
///
/// # Errors
/// When standard output is closed.
pub fn print_event(
    output: OutputFormat,
    manager: Option<&str>,
    mut event: Value,
) -> anyhow::Result<()> {
    if let (Some(manager), Some(fields)) = (manager, event.as_object_mut()) {
        fields.insert("manager".to_owned(), manager.into());
    }
    match output {
        OutputFormat::Json => output::print_json(&event.to_string())?,
        OutputFormat::Yaml => {
            writeln!(Stdout, "---")?;
            output::print_document(output, &event)?;
        }
        OutputFormat::Table | OutputFormat::Wide => print_row(manager, &row(&event))?,
    }
    Ok(())
}

fn print_row(manager: Option<&str>, row: &str) -> std::io::Result<()> {
    match manager {
        Some(manager) => output::print_line(&format!("{manager:<12}  {row}")),
        None => output::print_line(row),
    }
}

/// One line with these cells. Widths are fixed, because `--follow` prints events as they come.
fn columns([time, api, address, user, verb, code, request]: [&str; 7]) -> String {
    format!("{time:<25}  {api:<10}  {address:<15}  {user:<20}  {verb:<11}  {code:<4}  {request}")
}

/// The query of an `exec` can hold a whole script. `--output json` has all of it.
fn shortened(uri: String) -> String {
    const QUERY_CHARS_MAX: usize = 120;
    match uri.split_once('?') {
        Some((path, query)) if query.chars().count() > QUERY_CHARS_MAX => {
            format!("{path}?{query:.QUERY_CHARS_MAX$}…")
        }
        _ => uri,
    }
}

/// An event on one line.
fn row(event: &Value) -> String {
    let time = text(&event["stageTimestamp"]);
    let time = time.parse().map_or(time, PastTime::format);
    let user = text(&event["user"]["username"]);
    let user = match event["impersonatedUser"]["username"].as_str() {
        Some(other) => format!("{user} as {other}"),
        None => user,
    };
    let object = match event["objectRef"]["resource"].as_str() {
        // The path of these calls is always the same.
        Some("keys") => text(&event["objectRef"]["name"]),
        _ => shortened(text(&event["requestURI"])),
    };
    let object = match event["annotations"][ANNOTATION_AUDIT_COUNT].as_str() {
        Some(count) => format!("{object} ({count} counted)"),
        None => object,
    };
    let [api, address, verb, code] = [
        &event["annotations"][ANNOTATION_AUDIT_API],
        &event["sourceIPs"][0],
        &event["verb"],
        &event["responseStatus"]["code"],
    ]
    .map(text);
    columns([&time, &api, &address, &user, &verb, &code, &object])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_count_is_shown() {
        let event = json!({"requestURI": "/v1/kv/", "annotations": {"pontoon.io/count": "7"}});
        assert!(row(&event).ends_with("/v1/kv/ (7 counted)"));
    }

    #[test]
    fn a_row_names_the_impersonated_user() {
        let event = json!({
            "stageTimestamp": "2026-01-02T10:00:00.500000Z", "verb": "delete",
            "user": {"username": "admin"}, "impersonatedUser": {"username": "eve"},
            "requestURI": "/api/v1/nodes/a", "responseStatus": {"code": 200},
            "annotations": {"pontoon.io/api": "kubernetes"}, "sourceIPs": ["192.0.2.1"],
        });
        let time = PastTime::format("2026-01-02T10:00:00Z".parse().unwrap());
        let rest =
            "kubernetes  192.0.2.1        admin as eve          delete       200   /api/v1/nodes/a";
        assert_eq!(row(&event), format!("{time}  {rest}"));
    }
}
