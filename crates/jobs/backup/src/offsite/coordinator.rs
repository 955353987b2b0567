//! The part of backups that managers have, and their requests to nodes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use hyper::body::Incoming;
use pontoon_backup_types::FailureKind;
use pontoon_cluster::dialer::Reader;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::rpc::lines::JsonLines;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_data_wire::backup::requests::{JobError, JobReport, NodeRequest, Outcome, PREFIX};
use pontoon_distribution::Images;
use pontoon_http::full;
use pontoon_manager::events::Recorder;
use pontoon_volumes::{ReportStep, VolumeCoordinator};

/// How long a node may take to accept a job, or to answer a question.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Takes backups, on any manager.
#[derive(Clone)]
pub struct BackupCoordinator {
    /// The ID of the cluster, and the name of this manager.
    pub cluster: String,
    pub node: String,
    pub data_dir: PathBuf,
    /// Has the objects, and the way to the nodes.
    pub volumes: VolumeCoordinator,
    pub images: Images,
    pub recorder: Arc<Recorder>,
}

impl BackupCoordinator {
    pub(super) fn live_nodes(&self) -> Vec<String> {
        let members = self.volumes.gossip_members.borrow();
        members.iter().filter(|member| is_alive(member)).map(|it| it.name.clone()).collect()
    }

    /// Fails unless a node is alive.
    pub(super) fn check_node(&self, node: &str) -> Result<(), JobError> {
        let members = self.volumes.gossip_members.borrow();
        if members.iter().any(|member| member.name == node && is_alive(member)) {
            return Ok(());
        }
        Err(JobError::new(FailureKind::Node, format!("node {node} does not respond")))
    }

    /// Whether a node's engine has anything to save.
    pub(super) async fn has_containers(&self, node: &str) -> Result<bool, JobError> {
        let body = self.send(node, "has-containers", Vec::new()).await?;
        let answer = tokio::time::timeout(RESPONSE_TIMEOUT, read_json(body)).await;
        answer.map_err(|_| silent(node))?.map_err(|error| of_node(node, &error))
    }

    /// Asks all nodes to delete their caches. A node that misses this does so at its next start.
    pub(super) async fn remove_caches(&self) {
        self.send_to_all("remove-cache", &[]).await;
    }

    /// Asks all nodes to drop unused metadata, and the nested repositories other than `existing`.
    pub(super) async fn clean_caches(&self, existing: &[String]) {
        let body = serde_json::to_vec(existing).expect("plain data becomes JSON");
        self.send_to_all("clean-cache", &body).await;
    }

    async fn send_to_all(&self, request: &str, body: &[u8]) {
        let (nodes, mut requests) = (self.live_nodes(), Vec::new());
        for node in &nodes {
            requests.push(self.send(node, request, body.to_vec()));
        }
        futures::future::join_all(requests).await;
    }

    /// Sends a job as it is, and waits for its end. Only [`Self::run_on`] calls this.
    pub(super) async fn follow_job(
        &self,
        node: &str,
        request: &NodeRequest,
        report: &ReportStep,
    ) -> Result<Outcome, JobError> {
        let body = serde_json::to_vec(request).expect("plain data becomes JSON");
        let mut lines = JsonLines::new(self.send(node, "run", body).await?);

        while let Some(line) = lines.next().await.map_err(|error| of_node(node, &error))? {
            match line {
                JobReport::Progress(step) => report(step),
                JobReport::Done(outcome) => return Ok(outcome),
                JobReport::Failed(error) => {
                    let message = format!("on node {node}, {}", error.message);
                    return Err(JobError { message, ..error });
                }
            }
        }
        Err(silent(node))
    }

    pub(super) async fn send(
        &self,
        node: &str,
        request: &str,
        body: Vec<u8>,
    ) -> Result<Incoming, JobError> {
        self.check_node(node)?;
        let path = format!("{PREFIX}{request}");
        let sending = async {
            let dialer = &self.volumes.dialer;
            let response =
                dialer.send(node, Method::POST, &path, full(body), Reader::Prompt).await?;
            if response.status().is_success() {
                return Ok(response.into_body());
            }
            Err(read_json::<RpcError, _>(response.into_body()).await?)
        };

        let sent = tokio::time::timeout(RESPONSE_TIMEOUT, sending).await;
        sent.map_err(|_| silent(node))?.map_err(|error: RpcError| of_node(node, &error))
    }
}

fn silent(node: &str) -> JobError {
    JobError::interrupted(format!("node {node} has stopped responding"))
}

fn of_node(node: &str, error: &RpcError) -> JobError {
    let message = format!("ask node {node}: {}", error.message);
    JobError { is_interrupted: error.status >= 500, ..JobError::new(FailureKind::Node, message) }
}
