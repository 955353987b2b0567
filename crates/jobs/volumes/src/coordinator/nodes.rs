//! A manager's requests to nodes about the data of volumes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use http::{Method, Response};
use hyper::body::Incoming;
use pontoon_cluster::dialer::Reader;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::rpc::lines::JsonLines;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_data_wire::PREFIX;
use pontoon_data_wire::requests::{StoredVolumes, TransferReport, TransferRequest};
use pontoon_http::{Body, full};
use pontoon_tree::CopyTotals;
use pontoon_units::{format_progress, format_size};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ReportStep, VolumeCoordinator};

/// The response timeout. A node may have to write everything in its memory to the disk first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How many nodes are asked for their copies at the same time.
pub(crate) const NODES_ASKED: usize = 16;
/// The timeout of the request for a node's copies.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(10);

impl VolumeCoordinator {
    /// The nodes that are alive, according to gossip.
    pub(crate) fn live_nodes(&self) -> Vec<String> {
        let members = self.gossip_members.borrow();
        members.iter().filter(|member| is_alive(member)).map(|member| member.name.clone()).collect()
    }

    /// Sends a request with a JSON body, and reads a JSON response.
    pub(crate) async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        node: &str,
        request: &str,
        body: &Q,
    ) -> Result<A, RpcError> {
        let body = serde_json::to_vec(body).expect("plain data becomes JSON");
        let call =
            async { read_json(self.send(node, request, full(body)).await?.into_body()).await };
        tokio::time::timeout(RESPONSE_TIMEOUT, call).await.unwrap_or_else(|_| {
            Err(RpcError::unavailable(format!("timed out waiting for node {node}")))
        })
    }

    /// Sends a request, and fails unless the response is a success.
    pub(crate) fn send<'a>(
        &'a self,
        node: &'a str,
        request: &'a str,
        body: Body,
    ) -> BoxFuture<'a, Result<Response<Incoming>, RpcError>> {
        Box::pin(async move {
            // The node's disk may be slower than the network.
            let (path, reader) = (format!("{PREFIX}{request}"), Reader::MayStall);
            let response = self.dialer.send(node, Method::POST, &path, body, reader).await?;

            let status = response.status();
            if status.is_success() {
                return Ok(response);
            }
            let error = read_json::<RpcError, _>(response.into_body()).await;
            Err(error.unwrap_or_else(|_| {
                RpcError::new(status, format!("node {node} returned {status}"))
            }))
        })
    }

    /// Lets a node copy a tree, and waits until it is done. `report` gets its progress.
    pub(crate) async fn transfer(
        &self,
        node: &str,
        request: &TransferRequest,
        report: &ReportStep,
    ) -> Result<CopyTotals, RpcError> {
        let body = serde_json::to_vec(request).expect("plain data becomes JSON");
        let response = self.send(node, "transfer", full(body)).await?;
        let mut lines = JsonLines::new(response.into_body());
        while let Some(line) = lines.next::<TransferReport>().await? {
            match line {
                TransferReport::Progress { written, missing: Some(missing) } => {
                    let percent = (written.saturating_mul(100) / missing.max(1)).min(100);
                    report(format!(
                        "copied {}, {percent} %",
                        format_progress(written, Some(missing))
                    ));
                }
                TransferReport::Progress { written, missing: None } => {
                    report(format!("copied {} so far", format_size(written)));
                }
                TransferReport::LeftOut(_) => {}
                TransferReport::Done(totals) => return Ok(totals),
                TransferReport::Failed(error) => return Err(error),
            }
        }
        Err(RpcError::unavailable(format!(
            "node {node} has stopped copying; check that it is online with `pontoon node ls`"
        )))
    }

    /// The volumes and copies on each live node. Nodes that do not answer are omitted.
    pub(crate) async fn stored_volumes(&self) -> BTreeMap<String, StoredVolumes> {
        let mut stored = BTreeMap::new();
        for nodes in self.live_nodes().chunks(NODES_ASKED) {
            let answers = join_all(nodes.iter().map(|node| self.stored_on(node))).await;
            stored.extend(answers.into_iter().flatten());
        }
        stored
    }

    async fn stored_on(&self, node: &str) -> Option<(String, StoredVolumes)> {
        let list = self.call::<_, StoredVolumes>(node, "list", &());
        match tokio::time::timeout(LIST_TIMEOUT, list).await.ok()? {
            Ok(stored) => Some((node.to_owned(), stored)),
            Err(error) => {
                tracing::debug!(node, error = error.message, "cannot list the volumes of a node");
                None
            }
        }
    }

    /// Ends a pause on a node. Returns whether it has held until now.
    ///
    /// # Errors
    /// When the node does not respond.
    pub async fn resume(&self, node: &str, pause: &str) -> Result<bool, RpcError> {
        self.call(node, "resume", &pause).await
    }
}
