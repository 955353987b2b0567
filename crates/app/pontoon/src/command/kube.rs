//! Commands that use the Kubernetes API: lists, logs, cordon and eviction.

use std::collections::HashSet;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use http::{Method, StatusCode, header};
use http_body_util::BodyExt;
use pontoon_http::full;
use pontoon_http::percent::encode;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::pod_problem;
use super::resolver::{self, Application};
use crate::cli::{Global, Logs, NamespaceOptions, OutputFormat, Ps};
use crate::client::{DaemonClient, error_for_status, explain_not_found, is_not_found, request};
use crate::output::{self, Stdout};

/// How often the remaining pods of a drained node are looked at.
const EVICTION_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a disruption budget has refused an eviction.
const REFUSED_INTERVAL: Duration = Duration::from_secs(2);
/// How long a drained node may keep all of its remaining pods.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(300);
/// The Accept header for a table, with which kubectl prints lists, too.
const AS_TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

/// `pontoon ps`.
///
/// # Errors
/// When there is no such application.
pub(super) async fn ps(global: &Global, options: &Ps) -> anyhow::Result<()> {
    let Ps { name, scope, cluster } = options;
    let client = DaemonClient::choose(global, cluster).await?;
    let selector = resolver::selector(&client, &scope.namespace, name.as_deref()).await?;
    print_list(&client, global.output, scope, "pods", selector.as_deref()).await
}

/// Prints a list of objects: as the table that the server renders, or as JSON or YAML.
///
/// # Errors
/// When the server rejects the request.
pub(super) async fn print_list(
    client: &DaemonClient,
    output: OutputFormat,
    scope: &NamespaceOptions,
    resource: &str,
    selector: Option<&str>,
) -> anyhow::Result<()> {
    let mut path = if scope.all_namespaces {
        format!("/api/v1/{resource}")
    } else {
        format!("/api/v1/namespaces/{}/{resource}", encode(&scope.namespace))
    };
    path.extend(selector.map(|labels| format!("?labelSelector={}", encode(labels))));

    if output == OutputFormat::Json || output == OutputFormat::Yaml {
        return output::print_objects(output, client.get(&path).await?);
    }
    let mut request = request(Method::GET, &path, full(""))?;
    request.headers_mut().insert(header::ACCEPT, header::HeaderValue::from_static(AS_TABLE));
    let response = error_for_status(client.send(request).await?).await?;
    let table: Value = serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?;
    if table["rows"].as_array().is_none_or(Vec::is_empty) {
        let namespace = format!("/api/v1/namespaces/{}", encode(&scope.namespace));
        let is_missing = !scope.all_namespaces
            && client.get(&namespace).await.is_err_and(|error| is_not_found(&error));
        let cause = is_missing.then(|| format!(": namespace {:?} does not exist", scope.namespace));
        writeln!(std::io::stderr().lock(), "none found{}", cause.unwrap_or_default())?;
        return Ok(());
    }
    print_table(&table, output, scope.all_namespaces)?;
    if resource == "pods" {
        pod_problem::print_reasons(client, &table).await;
    }
    Ok(())
}

/// Prints a table of the server, with its lower-priority columns for `--output wide`. Priority 0 is
/// the highest.
fn print_table(table: &Value, output: OutputFormat, with_namespace: bool) -> anyhow::Result<()> {
    let columns =
        table["columnDefinitions"].as_array().context("the server did not send a table")?;
    let columns_shown: Vec<usize> = (0..columns.len())
        .filter(|column| {
            output == OutputFormat::Wide || columns[*column]["priority"].as_i64().unwrap_or(0) == 0
        })
        .collect();
    let mut headings: Vec<String> = columns_shown
        .iter()
        .map(|column| output::text(&columns[*column]["name"]).to_uppercase())
        .collect();
    let mut rows: Vec<Vec<String>> = Vec::new();
    for row in table["rows"].as_array().into_iter().flatten() {
        let mut cells: Vec<String> =
            columns_shown.iter().map(|column| output::text(&row["cells"][*column])).collect();
        if with_namespace {
            cells.insert(0, output::text(&row["object"]["metadata"]["namespace"]));
        }
        rows.push(cells);
    }
    if with_namespace {
        headings.insert(0, "NAMESPACE".to_owned());
    }
    output::print_columns(&headings, rows.iter().map(Vec::as_slice), &mut Stdout)?;
    Ok(())
}

/// `pontoon logs`.
///
/// # Errors
/// When there is no such pod or application, or its node does not answer.
pub(super) async fn logs(
    client: &DaemonClient,
    output: OutputFormat,
    options: &Logs,
) -> anyhow::Result<()> {
    let mut path = format!(
        "/api/v1/namespaces/{}/pods/{}/log?follow={}&previous={}",
        encode(&options.namespace),
        encode(&options.pod),
        options.follow,
        options.previous
    );
    if let Some(container) = &options.container {
        path.push_str(&format!("&container={}", encode(container)));
    }
    if let Some(tail) = options.tail {
        path.push_str(&format!("&tailLines={tail}"));
    }
    let response =
        error_for_status(client.send(request(Method::GET, &path, full(""))?).await?).await;
    if response.as_ref().is_err_and(is_not_found)
        && let Some(found) = Application::find(client, &options.namespace, &options.pod).await?
    {
        return super::logs::print(client, output, options, &found).await;
    }
    let not_found = explain_not_found("pod or application", &options.pod, "ps -A");
    let response = match response.map_err(not_found) {
        Ok(response) => response,
        Err(error) => {
            return Err(pod_problem::explain(client, &options.namespace, &options.pod, error).await);
        }
    };
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("read the log")?.into_data() {
            Stdout.write_all(&data)?;
            Stdout.flush()?;
        }
    }
    Ok(())
}

/// Cordons a node, so that it takes no new pods.
///
/// # Errors
/// When there is no such node.
pub(super) async fn cordon(client: &DaemonClient, node: &str) -> anyhow::Result<()> {
    let unschedulable = true;
    set_unschedulable(client, node, unschedulable).await
}

/// Uncordons a node.
///
/// # Errors
/// When there is no such node.
pub(super) async fn uncordon(client: &DaemonClient, node: &str) -> anyhow::Result<()> {
    let unschedulable = false;
    set_unschedulable(client, node, unschedulable).await
}

/// Sets the field `spec.unschedulable` of a node.
async fn set_unschedulable(
    client: &DaemonClient,
    node: &str,
    unschedulable: bool,
) -> anyhow::Result<()> {
    let path = format!("/api/v1/nodes/{}", encode(node));
    let response =
        client.merge(&path, &json!({ "spec": { "unschedulable": unschedulable } })).await;
    response.map(drop).map_err(explain_not_found("node", node, "node ls"))
}

/// Evicts all pods of a node except for those of DaemonSets, and waits until they are deleted. Says
/// once for each pod that a disruption budget keeps it.
///
/// # Errors
/// When the server rejects an eviction, or no pod has gone in five minutes.
pub(super) async fn evict_all(client: &DaemonClient, node: &str) -> anyhow::Result<()> {
    let path = format!("/api/v1/pods?fieldSelector={}", encode(&format!("spec.nodeName={node}")));
    let (mut least, mut deadline) = (usize::MAX, Instant::now() + EVICTION_TIMEOUT);
    let spinner = output::spinner(format!("evicting the pods of {node} …"));
    let mut reported = HashSet::new();
    loop {
        let pods = client.get(&path).await?;
        let remaining: Vec<&Value> = pods["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|pod| pod["metadata"]["ownerReferences"][0]["kind"] != "DaemonSet")
            .collect();
        if remaining.is_empty() && !is_listed_with_pods(client, node).await? {
            return Ok(());
        }
        if remaining.len() < least {
            (least, deadline) = (remaining.len(), Instant::now() + EVICTION_TIMEOUT);
        }
        let mut refusal = None;
        for pod in remaining.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
            let Some(reason) = evict(client, pod).await? else { continue };
            let meta = &pod["metadata"];
            if reported.insert(output::text(&meta["uid"])) {
                let (namespace, name) =
                    (output::text(&meta["namespace"]), output::text(&meta["name"]));
                spinner.note(&format!("pod {namespace}/{name} cannot be evicted yet: {reason}"));
            }
            refusal = Some(reason);
        }
        if Instant::now() >= deadline {
            let why = refusal.unwrap_or_else(|| "`pontoon ps -A -o wide` shows them".to_owned());
            bail!("{node} still has pods, and none has gone in five minutes: {why}");
        }
        let pause = if refusal.is_some() { REFUSED_INTERVAL } else { EVICTION_INTERVAL };
        tokio::time::sleep(pause).await;
    }
}

/// Whether `pontoon node ls` shows the node as cordoned but not drained. It counts pods in a cache,
/// which is a moment behind the API.
async fn is_listed_with_pods(client: &DaemonClient, node: &str) -> anyhow::Result<bool> {
    let list = client.get("/pontoon/v1/nodes").await?;
    let mut nodes = list["nodes"].as_array().into_iter().flatten();
    Ok(nodes.any(|listed| listed["name"] == node && listed["availability"] == "Cordoned"))
}

/// Evicts a pod; one that was deleted meanwhile is not an error. Returns the reason if its
/// disruption budget does not allow that now.
async fn evict(client: &DaemonClient, pod: &Value) -> anyhow::Result<Option<String>> {
    let (namespace, name) =
        (output::text(&pod["metadata"]["namespace"]), output::text(&pod["metadata"]["name"]));
    let path = format!("/api/v1/namespaces/{}/pods/{}/eviction", encode(&namespace), encode(&name));
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": { "namespace": namespace, "name": name },
    });
    let mut request = request(Method::POST, &path, full(serde_json::to_vec(&eviction)?))?;
    let json = header::HeaderValue::from_static("application/json");
    request.headers_mut().insert(header::CONTENT_TYPE, json);
    let response = client.send(request).await?;
    // The pod was deleted after it was listed.
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        let body = response.into_body().collect().await?.to_bytes();
        let status: Value = serde_json::from_slice(&body)?;
        let cause = status["details"]["causes"][0]["message"].as_str();
        return Ok(cause.or(status["message"].as_str()).map(str::to_owned));
    }
    error_for_status(response).await.map(|_| None)
}
