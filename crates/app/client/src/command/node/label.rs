//! `pontoon node label`. The manager refuses a label that wouldn't last.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use pontoon_codec::Codec;
use serde_json::json;

use super::object_path as path;
use crate::cli::{LabelChange, OutputFormat};
use crate::client::{DaemonClient, explain_not_found};
use crate::output::{self, TextTable};

/// Applies the changes in one write, and prints the node's labels.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    name: &str,
    changes: &[LabelChange],
) -> anyhow::Result<()> {
    let node = client.get_as::<Node>(&path(name)).await;
    let node = node.map_err(explain_not_found("node", name, "node ls"))?.known;
    let mut labels = node.metadata.labels.unwrap_or_default();
    if !changes.is_empty() {
        for LabelChange { key, value } in changes {
            if value.is_none() && !labels.contains_key(key) {
                output::note(&format!("warning: {name} has no label {key}"));
            }
        }
        let patch = BTreeMap::from_iter(changes.iter().map(|change| (&change.key, &change.value)));
        let changed = client.merge(&path(name), &json!({"metadata": {"labels": patch}})).await?;
        labels = Node::from_json_value(&changed)?.metadata.labels.unwrap_or_default();
    }

    output::print(output, &json!({"node": name, "labels": labels}), |_| {
        let mut table = TextTable::new(&["LABEL", "VALUE"]);
        for (key, value) in labels {
            table.row(vec![key, value]);
        }
        table
    })
}
