//! `pontoon ps`, whose table the Kubernetes API renders.

use anyhow::Context;
use http::{Method, header};
use http_body_util::BodyExt;
use pontoon_http::full;
use pontoon_http::percent::encode;
use serde_json::Value;

use super::namespaces::{self, Listing};
use super::resolver::PodFilter;
use super::resolver::display_name::ReplicaName;
use super::{pod_problem, resolver};
use crate::cli::{Global, OutputFormat, Ps};
use crate::client::{DaemonClient, error_for_status, is_not_found, request};
use crate::output::{self, Stdout};

/// The Accept header for a table, with which kubectl prints lists, too.
const AS_TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

pub(super) async fn run(global: &Global, options: &Ps) -> anyhow::Result<()> {
    let Ps { name, all_namespaces, choice } = options;
    let client = &DaemonClient::choose(global, &choice.cluster).await?;
    let output = global.output;
    let filter = match all_namespaces {
        true => PodFilter::default(),
        false => PodFilter::choose(client, choice, name.as_deref(), "ps -A").await?,
    };
    let scope = filter.namespace.as_deref();
    let query = filter.query(None);
    let path =
        |namespace: Option<&str>| format!("/api/v1{}/pods{query}", namespaces::segment(namespace));

    if output == OutputFormat::Json || output == OutputFormat::Yaml {
        let fetch = async |namespace: Option<&str>| client.get(&path(namespace)).await;
        let objects = namespaces::list(client, scope, "items", fetch).await?;
        return output::print_objects(output, objects.document);
    }

    let fetch = async |namespace: Option<&str>| get_table(client, &path(namespace)).await;
    let Listing { document: table, has_namespaces } =
        namespaces::list(client, scope, "rows", fetch).await?;
    if table["rows"].as_array().is_none_or(Vec::is_empty) {
        let namespace = scope.unwrap_or_default();
        let path = format!("/api/v1/namespaces/{}", encode(namespace));
        let is_missing =
            !has_namespaces && client.get(&path).await.is_err_and(|error| is_not_found(&error));
        let cause = is_missing.then(|| format!(": namespace {namespace:?} does not exist"));
        output::note(&format!("none found{}", cause.unwrap_or_default()));
        return Ok(());
    }

    print_table(&table, output, has_namespaces, filter.spans_stacks())?;
    pod_problem::print_reasons(client, &table).await;
    Ok(())
}

async fn get_table(client: &DaemonClient, path: &str) -> anyhow::Result<Value> {
    let mut request = request(Method::GET, path, full(""))?;
    request.headers_mut().insert(header::ACCEPT, header::HeaderValue::from_static(AS_TABLE));
    let response = error_for_status(client.send(request).await?).await?;
    Ok(serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?)
}

/// Prints a table of the server, with its lower-priority columns for `--output wide`. Priority 0 is
/// the highest. Unlike kubectl, this always shows the node.
fn print_table(
    table: &Value,
    output: OutputFormat,
    with_namespace: bool,
    spans_stacks: bool,
) -> anyhow::Result<()> {
    let columns =
        table["columnDefinitions"].as_array().context("the server did not send a table")?;
    let columns_shown: Vec<usize> = (0..columns.len())
        .filter(|column| {
            let column = &columns[*column];
            output == OutputFormat::Wide
                || column["priority"].as_i64().unwrap_or(0) == 0
                || column["name"] == "Node"
        })
        .collect();
    let mut headings: Vec<String> = columns_shown
        .iter()
        .map(|column| output::text(&columns[*column]["name"]).to_uppercase())
        .collect();
    let mut rows: Vec<Vec<String>> = Vec::new();
    let replica_of = |row: &Value| ReplicaName::of(&row["object"]["metadata"]);
    let replicas = Vec::from_iter(resolver::items(&table["rows"]).filter_map(replica_of));
    let has_services = !replicas.is_empty();
    let has_stacks = spans_stacks && replicas.iter().any(|replica| replica.stack.is_some());
    if has_services {
        headings.insert(0, "SERVICE".to_owned());
    }
    if has_stacks {
        headings.insert(0, "STACK".to_owned());
    }
    for row in table["rows"].as_array().into_iter().flatten() {
        let mut cells: Vec<String> =
            columns_shown.iter().map(|column| output::text(&row["cells"][*column])).collect();
        let replica = replica_of(row);
        if has_services {
            cells.insert(0, output::or_dash(replica.as_ref().map(|replica| &replica.name)));
        }
        if has_stacks {
            cells.insert(0, output::or_dash(replica.and_then(|replica| replica.stack)));
        }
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
