//! Node readiness, which gates rolling operations such as an upgrade.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::dialer::NodeDialer;
use crate::rpc::RpcError;

/// The path in the node API.
pub const PATH: &str = "/ready";
/// Timeout of a request to another node.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A node's readiness.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeReadiness {
    pub ready: bool,
    /// What the node is waiting for, one sentence each.
    pub waits_for: Vec<String>,
    /// The version of Pontoon.
    pub version: String,
    /// The newest protocol version that it supports.
    pub protocol: u32,
}

/// Requests a node's readiness.
///
/// # Errors
/// When it does not respond, or rejects this node's certificate.
pub async fn request(dialer: &NodeDialer, node: &str) -> Result<NodeReadiness, RpcError> {
    dialer.get(node, PATH, TIMEOUT).await
}
