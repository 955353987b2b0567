//! `pontoon top`: what nodes and pods use, from the API `metrics.k8s.io`.

use std::cmp::Reverse;
use std::collections::HashMap;

use pontoon_model::quantity;
use serde::Serialize;
use serde_json::{Value, json};

use super::namespaces::{self, Listing};
use super::resolver::PodFilter;
use crate::cli::{Global, OutputFormat, Top, TopOrder, TopSubject};
use crate::client::{DaemonClient, is_refusal};
use crate::output::{self, TextTable, UsageError};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";

#[derive(Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Resources {
    cpu_nanocores: Option<u64>,
    memory_bytes: Option<u64>,
}

/// The usage of a node, pod or container.
#[derive(Default, Serialize)]
struct Row {
    name: String,
    #[serde(flatten)]
    usage: Resources,
    /// Only for nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    allocatable: Option<Resources>,
    /// Only for pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    /// Only for pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    containers: Option<Vec<Row>>,
}

/// `pontoon top`.
///
/// # Errors
/// When this node is no manager, or the selector is invalid.
pub(super) async fn run(global: &Global, top: Top) -> anyhow::Result<()> {
    let Top { subject, selector, sort_by, choice } = &top;
    if matches!(subject, Some(TopSubject::Nodes)) && choice.stack.is_some() {
        let text = "nodes belong to no stack; run `pontoon top pods` with --stack";
        return Err(UsageError(text.to_owned()).into());
    }
    let client = DaemonClient::choose(global, &choice.cluster).await?;
    let output = global.output;
    let pods =
        async |name: Option<&str>| PodFilter::choose(&client, choice, name, "top pods -A").await;

    let filter = match subject {
        Some(TopSubject::Pods { all_namespaces: true, .. }) => PodFilter::default(),
        Some(TopSubject::Pods { name, .. }) => pods(name.as_deref()).await?,
        None if choice.stack.is_some() => pods(None).await?,
        _ => {
            let query = PodFilter::default().query(selector.as_deref());
            match print_nodes(&client, output, &query, *sort_by).await {
                // A user who may not see the nodes gets their pods.
                Err(error) if subject.is_none() && is_refusal(&error) => PodFilter::default(),
                result => return result,
            }
        }
    };
    let containers = matches!(subject, Some(TopSubject::Pods { containers: true, .. }));
    let query = filter.query(selector.as_deref());

    let fetch = async |namespace: Option<&str>| {
        client.get(&format!("{METRICS}{}/pods{query}", namespaces::segment(namespace))).await
    };
    let Listing { document: metrics, has_namespaces } =
        namespaces::list(&client, filter.namespace.as_deref(), "items", fetch).await?;
    let rows = sorted(each(&metrics["items"]).map(pod_row).collect(), top.sort_by);
    if rows.is_empty() && matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        output::note("no metrics found; they appear a few seconds after a pod starts");
        return Ok(());
    }
    output::print(output, &json!({"pods": rows}), |_| pod_table(&rows, has_namespaces, containers))
}

async fn print_nodes(
    client: &DaemonClient,
    output: OutputFormat,
    query: &str,
    order: Option<TopOrder>,
) -> anyhow::Result<()> {
    let get = async |api: &str| client.get(&format!("{api}/nodes{query}")).await;
    let (nodes, metrics) = tokio::join!(get("/api/v1"), get(METRICS));
    let rows = sorted(node_rows(&nodes?, &metrics?), order);
    output::print(output, &json!({"nodes": rows}), |_| node_table(&rows))
}

fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The nanocores and the bytes in a list of resources.
fn amounts(resources: &Value) -> Resources {
    let cpu = resources["cpu"].as_str().and_then(|text| quantity::nanos(text).ok());
    let memory = resources["memory"].as_str().and_then(|text| quantity::bytes(text).ok());
    let [cpu_nanocores, memory_bytes] =
        [cpu, memory.map(i128::from)].map(|amount| u64::try_from(amount?).ok());
    Resources { cpu_nanocores, memory_bytes }
}

/// A row for each node, also for those without a sample.
fn node_rows(nodes: &Value, metrics: &Value) -> Vec<Row> {
    let by_name: HashMap<_, _> =
        each(&metrics["items"]).map(|item| (item["metadata"]["name"].as_str(), item)).collect();
    let row = |node: &Value| {
        let name = &node["metadata"]["name"];
        let usage = by_name.get(&name.as_str()).map(|sample| amounts(&sample["usage"]));
        Row {
            name: output::text(name),
            usage: usage.unwrap_or_default(),
            allocatable: Some(amounts(&node["status"]["allocatable"])),
            ..Row::default()
        }
    };
    each(&nodes["items"]).map(row).collect()
}

fn pod_row(pod: &Value) -> Row {
    let container = |container: &Value| Row {
        name: output::text(&container["name"]),
        usage: amounts(&container["usage"]),
        ..Row::default()
    };
    let containers: Vec<Row> = each(&pod["containers"]).map(container).collect();
    let total = |amount: fn(&Row) -> Option<u64>| {
        Some(containers.iter().filter_map(amount).fold(0, u64::saturating_add))
    };
    Row {
        name: output::text(&pod["metadata"]["name"]),
        usage: Resources {
            cpu_nanocores: total(|row| row.usage.cpu_nanocores),
            memory_bytes: total(|row| row.usage.memory_bytes),
        },
        allocatable: None,
        namespace: Some(output::text(&pod["metadata"]["namespace"])),
        containers: Some(containers),
    }
}

fn sorted(mut rows: Vec<Row>, order: Option<TopOrder>) -> Vec<Row> {
    match order {
        Some(TopOrder::Cpu) => rows.sort_by_key(|row| Reverse(row.usage.cpu_nanocores)),
        Some(TopOrder::Memory) => rows.sort_by_key(|row| Reverse(row.usage.memory_bytes)),
        None => {}
    }
    rows
}

/// The cells of CPU and memory, in the units of `kubectl top`.
fn cells(row: &Row) -> [String; 2] {
    let cpu =
        row.usage.cpu_nanocores.map(|nanocores| format!("{}m", nanocores.div_ceil(1_000_000)));
    let memory = row.usage.memory_bytes.map(|bytes| format!("{}Mi", bytes >> 20));
    [cpu, memory].map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn node_table(rows: &[Row]) -> TextTable {
    let mut table = TextTable::new(&["NAME", "CPU", "CPU%", "MEMORY", "MEMORY%"]);
    for row in rows {
        let share = |used: Option<u64>, all: Option<u64>| match (used, all) {
            (Some(used), Some(all)) if all > 0 => {
                format!("{:.0}%", used as f64 / all as f64 * 100.0)
            }
            _ => "-".to_owned(),
        };
        let [cpu, memory] = cells(row);
        let all = row.allocatable.unwrap_or_default();
        table.row(vec![
            row.name.clone(),
            cpu,
            share(row.usage.cpu_nanocores, all.cpu_nanocores),
            memory,
            share(row.usage.memory_bytes, all.memory_bytes),
        ]);
    }
    table
}

fn pod_table(rows: &[Row], has_namespaces: bool, has_containers: bool) -> TextTable {
    let is_shown = [has_namespaces, true, has_containers, true, true];
    let headings = ["NAMESPACE", "NAME", "CONTAINER", "CPU", "MEMORY"];
    let mut table = TextTable::new(&shown(headings, is_shown));
    for pod in rows {
        let parts =
            if has_containers { pod.containers.iter().flatten().collect() } else { vec![pod] };
        for part in parts {
            let namespace = pod.namespace.clone().unwrap_or_default();
            let [cpu, memory] = cells(part);
            table.row(shown(
                [namespace, pod.name.clone(), part.name.clone(), cpu, memory],
                is_shown,
            ));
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
        let expected = json!({
            "name": "a", "cpuNanocores": null, "memoryBytes": null,
            "allocatable": {"cpuNanocores": 2_000_000_000, "memoryBytes": 1 << 30},
        });
        assert_eq!(json!(rows[1]), expected);
    }
}
