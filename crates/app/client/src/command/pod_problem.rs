//! Shows the manager's diagnosis of pods, for `ps`, `logs` and errors.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use pontoon_admin_types::services::history::PodReason;
use pontoon_codec::Codec;
use pontoon_http::percent::encode;
use serde_json::Value;

use crate::client::DaemonClient;
use crate::output::{note, text};

/// The maximum number of pods to check for one list.
const PODS_MAX: usize = 30;
/// The maximum number of reasons to print.
const REASONS_MAX: usize = 5;
/// The values of a table's column STATUS for which a pod is not among the first to be checked.
const HEALTHY: [&str; 6] =
    ["Running", "Completed", "Succeeded", "Terminating", "ContainerCreating", "PodInitializing"];

/// Decodes a pod. Returns `None` if the JSON is not a valid pod.
pub(super) fn decode(pod: &Value) -> Option<Pod> {
    Pod::from_json_value(pod).ok()
}

/// Why a pod does not run or is not ready. `None` if it is fine, or has been deleted meanwhile.
pub(super) async fn look_up(client: &DaemonClient, namespace: &str, name: &str) -> Option<String> {
    let path = format!("/pontoon/v1/pods/{}/{}/reason", encode(namespace), encode(name));
    client.get_as::<PodReason>(&path).await.ok()?.known.reason
}

/// Prints to standard error why the pods in a table do not run, each reason once. The table is the
/// server's, as for `kubectl get pods`.
pub(super) async fn print_reasons(client: &DaemonClient, table: &Value) {
    let columns = table["columnDefinitions"].as_array().into_iter().flatten();
    let column = |name: &str| columns.clone().position(|column| column["name"] == name);
    let (Some(status_column), Some(ready_column)) = (column("Status"), column("Ready")) else {
        return;
    };
    let rows = table["rows"].as_array().into_iter().flatten();
    let status = |row: &Value| text(&row["cells"][status_column]);
    let is_unready = |row: &Value| {
        let cell = text(&row["cells"][ready_column]);
        cell.split_once('/').is_some_and(|(ready, all)| ready != all)
    };
    let unhealthy = rows.clone().filter(|row| !HEALTHY.contains(&status(row).as_str()));
    // These come last, because most of them are about to start.
    let starting = rows.filter(|row| {
        status(row) == "ContainerCreating" || (status(row) == "Running" && is_unready(row))
    });

    let lookups = unhealthy.chain(starting).take(PODS_MAX).map(|row| {
        let meta = &row["object"]["metadata"];
        let (namespace, name) = (text(&meta["namespace"]), text(&meta["name"]));
        async move { look_up(client, &namespace, &name).await.zip(Some(name)) }
    });
    let mut reasons: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (reason, name) in join_all(lookups).await.into_iter().flatten() {
        reasons.entry(reason).or_default().push(name);
    }

    for line in summary(&reasons) {
        note(&line);
    }
}

/// A line for each of the first reasons, and one that counts the pods with the other reasons.
fn summary(pods_by_reason: &BTreeMap<String, Vec<String>>) -> Vec<String> {
    let pods_text = |first: &str, others: usize| match others {
        0 => first.to_owned(),
        _ => format!("{first} and {others} more"),
    };
    let shown = pods_by_reason.iter().take(REASONS_MAX);
    let mut lines = Vec::from_iter(
        shown.map(|(reason, pods)| format!("{}: {reason}", pods_text(&pods[0], pods.len() - 1))),
    );

    let mut unexplained = pods_by_reason.values().skip(REASONS_MAX).flatten();
    if let Some(first) = unexplained.next() {
        let pods = pods_text(first, unexplained.count());
        lines.push(format!("{pods}: other problems; run `pontoon ps SERVICE` for details"));
    }
    lines
}

/// Adds to a request's error why the pod does not run, if it has a problem.
pub(super) async fn explain(
    client: &DaemonClient,
    namespace: &str,
    pod: &str,
    error: anyhow::Error,
) -> anyhow::Error {
    match look_up(client, namespace, pod).await {
        Some(reason) => anyhow::anyhow!("{error:#}: {reason}"),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pods_beyond_the_last_reason_are_counted() {
        let lines = |count: usize| {
            let pods = |number| vec![format!("a{number}"), format!("b{number}")];
            summary(&(0..count).map(|number| (format!("why {number}"), pods(number))).collect())
        };
        assert_eq!(lines(REASONS_MAX).last().unwrap(), "a4 and 1 more: why 4");
        assert!(lines(REASONS_MAX + 2)[REASONS_MAX].starts_with("a5 and 3 more: other problems"));
    }
}
