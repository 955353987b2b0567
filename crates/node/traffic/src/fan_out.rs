//! Sends one query to many nodes.

use std::time::Duration;

use futures::{StreamExt, stream};
use pontoon_admin_types::services::traffic::MissingNode;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::rpc::RpcError;
use serde::Serialize;
use serde::de::DeserializeOwned;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_NODES: usize = 64;

/// Passes each node's answer to `add`, and returns the nodes that gave none.
pub(crate) async fn ask_nodes<Q: Serialize, A: DeserializeOwned>(
    dialer: &NodeDialer,
    nodes: &[String],
    path: &str,
    query: &Q,
    mut add: impl FnMut(&str, A),
) -> Vec<MissingNode> {
    let mut calls = Vec::new();
    for node in nodes {
        calls.push(async move { (node, dialer.post(node, path, query, ANSWER_TIMEOUT).await) });
    }
    let mut answers = stream::iter(calls).buffer_unordered(CONCURRENT_NODES);
    let mut missing = Vec::new();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(answer) => add(node, answer),
            Err(RpcError { message, .. }) => {
                missing.push(MissingNode { node: node.clone(), error: message })
            }
        }
    }
    missing.sort_by(|a, b| a.node.cmp(&b.node));
    missing
}
