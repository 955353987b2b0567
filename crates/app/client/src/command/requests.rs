//! `pontoon requests`: searches the access logs of all nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::services::traffic::{LoggedRequest, RequestList};
use serde_json::json;

use super::period::Period;
use super::traffic::{
    TrafficScope, choose_stack, is_table, latency, require_all_nodes, warn_about,
};
use super::transfer::with_options;
use crate::cli::{Global, OutputFormat, RequestsOptions};
use crate::client::{DaemonClient, suggest_namespace};
use crate::output;

const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);
/// The most requests that a manager returns at once.
const FOLLOW_LIMIT: u16 = 1_000;

pub(super) async fn run(global: &Global, options: &RequestsOptions) -> anyhow::Result<()> {
    let period = Period::resolve(options.since.as_ref(), options.until.as_ref())?;
    let choice = options.choice.with_argument(&options.argument)?;
    let client = DaemonClient::choose(global, &choice.cluster).await?;
    let ignores_project = options.all || options.host.is_some();
    let stack = choose_stack(&client, &choice, ignores_project, "requests --all").await?;
    let scope = &TrafficScope::new(&client, &choice, stack).await?;
    let namespace = &scope.namespace;
    let list = search(&client, scope, options, period, options.tail).await;
    let list = list.map_err(|error| suggest_namespace(namespace, error))?;

    print(global.output, &list.requests)?;
    warn_if_log_is_off(&list);
    if options.follow {
        let next = async |since: Option<Timestamp>, limit: u16| {
            search(&client, scope, options, Period { since, ..period }, limit).await
        };
        return follow(list, period.since, next, |requests| print(global.output, requests)).await;
    }
    if list.requests.is_empty() {
        output::note(&format!("no matching requests in the namespace {namespace}"));
    }
    if list.is_truncated && is_table(global.output) {
        let count = options.tail;
        output::note(&format!("showing the last {count}; use --tail or --until to see more"));
    } else if let Some(time) = list.complete_since.filter(|_| !list.is_truncated) {
        output::note(&format!("requests before {time} may no longer be in the access log"));
    }
    require_all_nodes(&list.missing_nodes)
}

async fn search(
    client: &DaemonClient,
    scope: &TrafficScope,
    options: &RequestsOptions,
    period: Period,
    limit: u16,
) -> anyhow::Result<RequestList> {
    let parameters = [
        ("namespace", Some(scope.namespace.clone())),
        ("stack", scope.stack.clone()),
        ("host", options.host.clone()),
        ("route", options.route.clone()),
        ("path", options.path.clone()),
        ("method", options.method.clone()),
        ("status", options.status.clone()),
        ("minMs", options.slower_than.map(|milliseconds| milliseconds.to_string())),
        ("since", period.since.map(|time| time.to_string())),
        ("until", period.until.map(|time| time.to_string())),
        ("limit", Some(limit.to_string())),
        ("settled", Some(options.follow.to_string())),
    ];
    let path = with_options("/pontoon/v1/requests".to_owned(), &parameters);
    Ok(client.get_as::<RequestList>(&path).await?.known)
}

pub(super) fn warn_if_log_is_off(list: &RequestList) {
    if list.is_log_off {
        output::note(
            "warning: new requests aren't logged. To log them, run `pontoon settings set \
             ingress-access-log=true`",
        );
    }
}

/// Each search starts in the second after the previous one ended. The manager picks these times, so
/// this computer's clock doesn't matter.
pub(super) async fn follow(
    mut previous: RequestList,
    mut since: Option<Timestamp>,
    search: impl AsyncFn(Option<Timestamp>, u16) -> anyhow::Result<RequestList>,
    print: impl Fn(&[LoggedRequest]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut reported = BTreeSet::new();
    loop {
        let missing = &previous.missing_nodes;
        missing.iter().filter(|missing| !reported.contains(&missing.node)).for_each(warn_about);
        reported = missing.iter().map(|missing| missing.node.clone()).collect();

        let until = previous.until.context("the manager didn't say where its search ended")?;
        since = since.max(Some(until.checked_add(SignedDuration::from_secs(1))?));
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        previous = search(since, FOLLOW_LIMIT).await?;
        if previous.is_truncated {
            output::note("warning: skipped some requests to keep up; add filters to see them all");
        }
        print(&previous.requests)?;
    }
}

/// Prints one request per line, as `pontoon logs` does.
fn print(format: OutputFormat, requests: &[LoggedRequest]) -> anyhow::Result<()> {
    for request in requests {
        match format {
            OutputFormat::Json => output::print_json(&serde_json::to_string(request)?)?,
            OutputFormat::Yaml => output::print_document(format, &json!([request]))?,
            OutputFormat::Table | OutputFormat::Wide => output::print_line(&line(format, request))?,
        }
    }
    Ok(())
}

fn line(format: OutputFormat, request: &LoggedRequest) -> String {
    let LoggedRequest { time, status, method, host, path, client, node, bytes, .. } = request;
    let waited = latency(Some(request.latency_ms));
    let mut line = format!("{time} {status} {waited:>6} {method} {host}{path} client={client}");
    if format == OutputFormat::Wide {
        let replica = request.endpoint.as_deref().unwrap_or("-");
        let total = latency(Some(request.duration_ms));
        line.push_str(&format!(" node={node} replica={replica} bytes={bytes} total={total}"));
    }
    if let Some(error) = &request.error {
        line.push_str(&format!(" error={error:?}"));
    }
    line
}
