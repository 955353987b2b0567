//! Inspects and changes the nodes' hosts for a deployment.

use std::collections::BTreeMap;

use futures::{FutureExt, StreamExt, stream};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::host::{HostChange, HostFacts, HostQuery, HostRequest, INSPECT_TIMEOUT};
use pontoon_http::full;

use crate::coordinator::VolumeCoordinator;

const NODES_AT_ONCE: usize = 32;

/// Inspects and changes hosts for a deploy.
#[derive(Clone, Copy)]
pub struct Hosts<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Hosts<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// The facts of each node that responds.
    pub async fn inspect_hosts(self, query: &HostQuery) -> BTreeMap<String, HostFacts> {
        let request = &HostRequest::Inspect(query.clone());
        let ask = |node: String| {
            async move {
                let facts = tokio::time::timeout(
                    INSPECT_TIMEOUT,
                    self.coordinator.call(&node, "host", request),
                )
                .await;
                Some((node, facts.ok()?.ok()?))
            }
            .boxed()
        };
        let requests = Vec::from_iter(self.coordinator.live_nodes().into_iter().map(ask));
        let answers: Vec<_> =
            stream::iter(requests).buffer_unordered(NODES_AT_ONCE).collect().await;
        answers.into_iter().flatten().collect()
    }

    /// It has no timeout, because an import takes as long as its data needs.
    ///
    /// # Errors
    /// If the node cannot be reached, or the change fails.
    pub async fn change_host(self, node: &str, change: HostChange) -> Result<(), RpcError> {
        let body = serde_json::to_vec(&HostRequest::Change(change))
            .map_err(|error| RpcError::internal(&error))?;
        self.coordinator.send(node, "host", full(body)).await.map(drop)
    }
}
