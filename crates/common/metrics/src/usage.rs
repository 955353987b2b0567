//! What nodes and pods use, as a manager learns it from the nodes. None of it is stored.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

/// What a node or container uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// When it was sampled, in milliseconds since 1970.
    pub at_ms: i64,
    /// The time before that over which the use of CPU is averaged.
    pub window_ms: u32,
    pub cpu_nanocores: u64,
    /// The working set.
    pub memory_bytes: u64,
}

/// What a node tells a manager after each sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUsage {
    pub usage: Usage,
    /// Bytes a second, if they are known: received, sent, read and written.
    pub transfers: [Option<u64>; 4],
}

/// The series of a node's or the cluster's history.
pub const NODE_SERIES: [&str; 6] = ["cpu", "memory", "received", "sent", "read", "written"];

impl NodeUsage {
    /// Its values for [`NODE_SERIES`].
    pub fn point(&self) -> [f32; 6] {
        let [received, sent, read, written] =
            self.transfers.map(|rate| rate.map_or(f32::NAN, |rate| rate as f32));
        let Usage { cpu_nanocores, memory_bytes, .. } = self.usage;
        [cpu_nanocores as f32 / 1e9, memory_bytes as f32, received, sent, read, written]
    }
}

/// The sum of two values of a history, of which either may be unknown.
pub fn add_known(a: f32, b: f32) -> f32 {
    match (a.is_nan(), b.is_nan()) {
        (true, _) => b,
        (false, true) => a,
        (false, false) => a + b,
    }
}

/// What the running containers of a pod use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodUsage {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub containers: BTreeMap<String, Usage>,
}

/// What a history is of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The sum of all nodes.
    Cluster,
    Node(String),
    /// A pod on this node, or one of its containers.
    Pod {
        node: String,
        uid: String,
        container: Option<String>,
    },
    /// A host of Ingresses, over all nodes that serve it.
    Host(String),
}

/// The last hour.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// The time of the first point, in seconds since 1970, and the seconds between two.
    pub start: i64,
    pub step: u32,
    /// Points by the name of their series, all of one length. `None` where nothing was sampled.
    pub series: BTreeMap<String, Vec<Option<f32>>>,
    /// Whether it is a sum that lacks a node which has not responded.
    #[serde(skip)]
    pub is_partial: bool,
}

impl History {
    /// Drops the series that have no value, except `cpu` and `memory`.
    #[must_use]
    pub fn without_unknown(mut self) -> Self {
        self.series.retain(|name, points| {
            name == "cpu" || name == "memory" || points.iter().any(Option::is_some)
        });
        self
    }
}

/// A manager's way to the samples of all nodes.
pub trait UsageSource: Send + Sync {
    /// The newest use of each node that has a recent sample.
    fn nodes(&self) -> BoxFuture<'_, BTreeMap<String, Usage>>;

    /// The newest use of the pods on these nodes. Nodes that do not respond in time are left out.
    fn pods(&self, nodes: Vec<String>) -> BoxFuture<'_, Vec<PodUsage>>;

    /// The history of a subject, or why it cannot be had.
    fn history(&self, subject: Subject) -> BoxFuture<'_, Result<History, String>>;
}
