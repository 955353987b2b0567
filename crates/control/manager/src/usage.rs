//! What nodes and pods use, on a manager. Nothing of it is stored.
//!
//! Each node tells one manager its sum after each sample, and the managers fetch these from each
//! other (`nodes.rs`). The samples of pods, and all histories but the cluster's, stay on the nodes
//! until somebody asks for them (`pods.rs`).

mod hosts;
mod nodes;
mod pod_cache;
mod pods;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use http::Response;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_http::Body;
use pontoon_http::percent::encode;
use pontoon_metrics::ring::STEP;
use pontoon_metrics::usage::{History, NodeUsage, PodUsage, Subject, Usage, UsageSource};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::view::View;
use nodes::{NodeTable, RelayedUsage};
use pod_cache::PodCache;

/// The path on the manager port to which a node sends its [`NodeUsage`].
pub const REPORT_PATH: &str = "/v1/usage";
/// The paths of a manager's node API with the nodes that report to it, and the cluster's history.
const NODES_PATH: &str = "/usage/nodes";
const CLUSTER_PATH: &str = "/usage/cluster";
/// How long a node may take to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A manager's knowledge of what is used.
pub struct ClusterUsage {
    /// The name of this manager.
    name: String,
    dialer: NodeDialer,
    view: Arc<View>,
    records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    table: Mutex<NodeTable>,
    pods: PodCache,
}

impl ClusterUsage {
    /// `name` is that of this manager.
    pub fn new(
        name: &str,
        dialer: &NodeDialer,
        view: &Arc<View>,
        records: &watch::Receiver<Arc<Vec<NodeRecord>>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            dialer: dialer.clone(),
            view: view.clone(),
            records: records.clone(),
            table: Mutex::default(),
            pods: PodCache::default(),
        })
    }

    fn table(&self) -> MutexGuard<'_, NodeTable> {
        self.table.lock()
    }

    /// Takes the report of a node.
    pub fn receive(&self, node: &str, usage: NodeUsage) {
        self.table().receive(node, usage, Instant::now());
    }

    /// The response to another manager, if the path is one of those between managers.
    pub fn serve(&self, path: &str) -> Option<Response<Body>> {
        match path {
            NODES_PATH => {
                let nodes = self.table().to_relay(Instant::now());
                Some(json(&nodes))
            }
            CLUSTER_PATH => Some(json(&self.cluster_history())),
            _ => None,
        }
    }

    fn cluster_history(&self) -> History {
        self.table().history(Timestamp::now().as_second())
    }

    /// In the middle of each step, learns what the other managers were told, and adds the sum to
    /// the cluster's history. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut records = self.records.clone();
        drop(records.wait_for(|records| !records.is_empty()).await);
        self.take_over_history().await;
        loop {
            for relayed in self.ask_managers::<Vec<RelayedUsage>>(NODES_PATH).await {
                self.table().merge(relayed, Instant::now());
            }
            self.table().end_step(Instant::now(), Timestamp::now().as_second());
            self.pods.prune();
            let step = STEP * 1000;
            let wait = step - (Timestamp::now().as_millisecond() + step / 2).rem_euclid(step);
            tokio::time::sleep(Duration::from_millis(wait.unsigned_abs())).await;
        }
    }

    /// Begins with the longest history that another manager has.
    async fn take_over_history(&self) {
        let histories = self.ask_managers::<History>(CLUSTER_PATH).await;
        if let Some(longest) = histories.iter().min_by_key(|history| history.start) {
            self.table().set_history(longest, Timestamp::now().as_second());
        }
    }

    /// The responses of those other managers that give one.
    async fn ask_managers<T: DeserializeOwned>(&self, path: &str) -> Vec<T> {
        let records = self.records.borrow().clone();
        let is_other =
            |node: &&NodeRecord| node.role == NodeRole::Manager && node.name != self.name;
        let requests: Vec<_> =
            records.iter().filter(is_other).map(|manager| self.get(manager, path)).collect();
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn get<T: DeserializeOwned>(&self, node: &NodeRecord, path: &str) -> Result<T, RpcError> {
        self.dialer.get(&node.name, path, TIMEOUT).await
    }

    /// The history at a path of a node's API.
    async fn history_on(&self, node: &str, path: &str) -> Result<History, String> {
        let record = self.records.borrow().iter().find(|record| record.name == node).cloned();
        let record = record.ok_or_else(|| format!("the cluster has no node {node}"))?;
        self.get(&record, path).await.map_err(|error| match error.status {
            404 => format!("node {node} has no samples of this"),
            _ => error.message,
        })
    }

    /// The path of a pod's history. It has the pod's name, because the node knows a container of
    /// `docker run` by another uid than that of its mirror.
    fn pod_path(&self, node: &str, uid: &str, container: Option<&str>) -> Result<String, String> {
        let cache = self.view.read();
        let pod = cache.pods_on(node).find(|pod| pod.metadata.uid.as_deref() == Some(uid));
        let meta = &pod.ok_or_else(|| format!("the pod is not on node {node}"))?.metadata;
        let parts = [meta.namespace.as_deref(), meta.name.as_deref(), container];
        let parts: Vec<String> = parts.into_iter().flatten().map(encode).collect();
        Ok(format!("/usage/history/{}", parts.join("/")))
    }
}

impl UsageSource for ClusterUsage {
    fn nodes(&self) -> BoxFuture<'_, BTreeMap<String, Usage>> {
        Box::pin(async move { self.table().recent(Instant::now()) })
    }

    fn pods(&self, nodes: Vec<String>) -> BoxFuture<'_, Vec<PodUsage>> {
        Box::pin(self.pods_on(nodes))
    }

    fn history(&self, subject: Subject) -> BoxFuture<'_, Result<History, String>> {
        Box::pin(async move {
            match subject {
                Subject::Cluster => Ok(self.cluster_history()),
                Subject::Node(node) => self.history_on(&node, "/usage/history").await,
                Subject::Pod { node, uid, container } => {
                    let path = self.pod_path(&node, &uid, container.as_deref())?;
                    self.history_on(&node, &path).await
                }
                Subject::Host(host) => self.host_history(&host).await,
            }
        })
    }
}
