//! `pontoon top`: what nodes and pods use, from the API `metrics.k8s.io`.

use std::cmp::Reverse;
use std::collections::HashMap;

use pontoon_http::percent::encode;
use pontoon_model::quantity;
use serde_json::{Value, json};

use super::namespaces::{self, Listing};
use super::resolver;
use crate::cli::{Global, NamespaceOptions, OutputFormat, Top, TopOrder, TopSubject};
use crate::client::{DaemonClient, is_refusal};
use crate::output::{self, TextTable};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const CPU: &str = "cpuNanocores";
const MEMORY: &str = "memoryBytes";

/// `pontoon top`.
///
/// # Errors
/// When this node is no manager, or the selector is invalid.
pub(super) async fn run(global: &Global, top: Top) -> anyhow::Result<()> {
    let (client, output) = (DaemonClient::choose(global, &top.cluster).await?, global.output);
    let mut selectors = Vec::from_iter(top.selector.filter(|labels| !labels.is_empty()));
    if let Some(TopSubject::Pods { name, scope, .. }) = &top.subject {
        selectors.extend(resolver::selector(&client, &scope.namespace, name.as_deref()).await?);
    }
    let query = format!("?labelSelector={}", encode(&selectors.join(",")));

    let (scope, containers) = match top.subject {
        Some(TopSubject::Pods { scope, containers, .. }) => (scope, containers),
        subject => match print_nodes(&client, output, &query, top.sort_by).await {
            // A user who may not see the nodes gets their pods.
            Err(error) if subject.is_none() && is_refusal(&error) => {
                (NamespaceOptions { namespace: String::new(), all_namespaces: true }, false)
            }
            result => return result,
        },
    };

    let fetch = async |namespace: Option<&str>| {
        client.get(&format!("{METRICS}{}/pods{query}", namespaces::segment(namespace))).await
    };
    let Listing { document: metrics, has_namespaces } =
        namespaces::list(&client, &scope, "items", fetch).await?;
    let rows = sorted(each(&metrics["items"]).map(pod_row).collect(), top.sort_by);
    if rows.is_empty() && matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        output::note("none found; a pod has metrics a few seconds after its start");
        return Ok(());
    }
    output::print(output, &json!({"pods": rows}), |all| {
        pod_table(&all["pods"], has_namespaces, containers)
    })
}

async fn print_nodes(
    client: &DaemonClient,
    output: OutputFormat,
    query: &str,
    order: Option<TopOrder>,
) -> anyhow::Result<()> {
    let nodes = client.get(&format!("/api/v1/nodes{query}")).await?;
    let metrics = client.get(&format!("{METRICS}/nodes{query}")).await?;
    let rows = sorted(node_rows(&nodes, &metrics), order);
    output::print(output, &json!({"nodes": rows}), |all| node_table(&all["nodes"]))
}

fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The nanocores and the bytes in a list of resources.
fn amounts(resources: &Value) -> [Option<u64>; 2] {
    let cpu = resources["cpu"].as_str().and_then(|text| quantity::nanos(text).ok());
    let memory = resources["memory"].as_str().and_then(|text| quantity::bytes(text).ok());
    [cpu, memory.map(i128::from)].map(|amount| u64::try_from(amount?).ok())
}

/// A row for each node, also for those without a sample.
fn node_rows(nodes: &Value, metrics: &Value) -> Vec<Value> {
    let by_name: HashMap<_, _> =
        each(&metrics["items"]).map(|item| (item["metadata"]["name"].as_str(), item)).collect();
    let row = |node: &Value| {
        let name = &node["metadata"]["name"];
        let [cpu, memory] =
            by_name.get(&name.as_str()).map_or([None; 2], |of| amounts(&of["usage"]));
        let [all_cpu, all_memory] = amounts(&node["status"]["allocatable"]);
        json!({
            "name": name, CPU: cpu, MEMORY: memory,
            "allocatable": {CPU: all_cpu, MEMORY: all_memory},
        })
    };
    each(&nodes["items"]).map(row).collect()
}

fn pod_row(pod: &Value) -> Value {
    let container = |container: &Value| {
        let [cpu, memory] = amounts(&container["usage"]);
        json!({"name": container["name"], CPU: cpu, MEMORY: memory})
    };
    let containers: Vec<Value> = each(&pod["containers"]).map(container).collect();
    let [cpu, memory] = [CPU, MEMORY].map(|field| {
        containers
            .iter()
            .filter_map(|container| container[field].as_u64())
            .fold(0, u64::saturating_add)
    });
    let meta = &pod["metadata"];
    json!({
        "namespace": meta["namespace"], "name": meta["name"], CPU: cpu, MEMORY: memory,
        "containers": containers,
    })
}

fn sorted(mut rows: Vec<Value>, order: Option<TopOrder>) -> Vec<Value> {
    match order {
        Some(TopOrder::Cpu) => rows.sort_by_key(|row| Reverse(row[CPU].as_u64())),
        Some(TopOrder::Memory) => rows.sort_by_key(|row| Reverse(row[MEMORY].as_u64())),
        None => {}
    }
    rows
}

/// The cells of CPU and memory, in the units of `kubectl top`.
fn cells(row: &Value) -> [String; 2] {
    let cpu = row[CPU].as_u64().map(|nanocores| format!("{}m", nanocores.div_ceil(1_000_000)));
    let memory = row[MEMORY].as_u64().map(|bytes| format!("{}Mi", bytes >> 20));
    [cpu, memory].map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn node_table(rows: &Value) -> TextTable {
    let mut table = TextTable::new(&["NAME", "CPU", "CPU%", "MEMORY", "MEMORY%"]);
    for row in each(rows) {
        let share = |field: &str| match (row[field].as_f64(), row["allocatable"][field].as_f64()) {
            (Some(used), Some(all)) if all > 0.0 => format!("{:.0}%", used / all * 100.0),
            _ => "-".to_owned(),
        };
        let [cpu, memory] = cells(row);
        table.row(vec![output::text(&row["name"]), cpu, share(CPU), memory, share(MEMORY)]);
    }
    table
}

fn pod_table(rows: &Value, has_namespaces: bool, has_containers: bool) -> TextTable {
    let is_shown = [has_namespaces, true, has_containers, true, true];
    let headings = ["NAMESPACE", "NAME", "CONTAINER", "CPU", "MEMORY"];
    let mut table = TextTable::new(&shown(headings, is_shown));
    for pod in each(rows) {
        let parts = if has_containers { each(&pod["containers"]).collect() } else { vec![pod] };
        for part in parts {
            let [namespace, name, container] =
                [&pod["namespace"], &pod["name"], &part["name"]].map(output::text);
            let [cpu, memory] = cells(part);
            table.row(shown([namespace, name, container, cpu, memory], is_shown));
        }
    }
    table
}

fn shown<T>(cells: [T; 5], is_shown: [bool; 5]) -> Vec<T> {
    cells
        .into_iter()
        .zip(is_shown)
        .filter_map(|(cell, is_shown)| is_shown.then_some(cell))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_without_a_sample_come_last() {
        let node = |name: &str| {
            let status = json!({"allocatable": {"cpu": "2", "memory": "1Gi"}});
            json!({"metadata": {"name": name}, "status": status})
        };
        let usage = json!({"cpu": "1500001n", "memory": "2048Ki"});
        let metrics = json!({"items": [{"metadata": {"name": "b"}, "usage": usage}]});
        let rows = node_rows(&json!({"items": [node("a"), node("b")]}), &metrics);
        let rows = sorted(rows, Some(TopOrder::Memory));
        assert_eq!(rows.iter().map(cells).collect::<Vec<_>>(), [["2m", "2Mi"], ["-", "-"]]);
        assert_eq!(rows[1]["allocatable"], json!({CPU: 2_000_000_000, MEMORY: 1 << 30}));
    }
}
