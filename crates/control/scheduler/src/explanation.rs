//! Why a pod is unschedulable, in the words of kube-scheduler, or of Swarm for its tasks.

use std::collections::BTreeMap;
use std::fmt;

use crate::no_room::NoRoom;
use crate::task_refusal::TaskRefusal;
use crate::volume_use::NO_STORAGE;

/// Why a pod is unschedulable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Explanation {
    /// There are no nodes.
    NoNodes,
    /// The pod has scheduling gates.
    Gated,
    /// One of the pod's volumes can be used on none of the nodes yet.
    Volumes { nodes: usize, problem: String },
    /// Every node was rejected. `nodes` is the number of all nodes, and `reasons` the number of
    /// nodes that were rejected for each reason.
    NoFit { nodes: usize, reasons: BTreeMap<String, usize>, no_room: NoRoom },
    /// No node takes a task of a Docker service. The task of a global service can only run on one
    /// node.
    NoSuitableNode { is_global: bool, refusals: BTreeMap<TaskRefusal, usize> },
}

impl Explanation {
    /// Whether a node was rejected because it has no room for the pod's new volumes. Swarm does not
    /// tell that from other faults of volumes.
    pub fn lacks_storage(&self) -> bool {
        match self {
            Self::NoFit { reasons, .. } => reasons.contains_key(NO_STORAGE),
            Self::NoSuitableNode { refusals, .. } => refusals.contains_key(&TaskRefusal::Volumes),
            Self::NoNodes | Self::Gated | Self::Volumes { .. } => false,
        }
    }

    /// The resources for whose lack a node was rejected. Swarm does not tell them apart.
    pub fn no_room(&self) -> NoRoom {
        match self {
            Self::NoFit { no_room, .. } => *no_room,
            Self::NoSuitableNode { refusals, .. } => {
                let is_full = refusals.contains_key(&TaskRefusal::Resources);
                NoRoom { cpu: is_full, memory: is_full }
            }
            Self::NoNodes | Self::Gated | Self::Volumes { .. } => NoRoom::default(),
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes => f.write_str("no nodes available to schedule pods"),
            Self::Volumes { nodes, problem } => {
                write!(f, "0/{nodes} nodes are available: {problem}.")
            }
            Self::Gated => f.write_str("Scheduling is blocked due to non-empty scheduling gates"),
            Self::NoSuitableNode { is_global, refusals } => {
                let reasons = TaskRefusal::describe(refusals);
                match (is_global, reasons.as_str()) {
                    (_, "") => f.write_str("no suitable node"),
                    (true, reasons) => f.write_str(reasons),
                    (false, reasons) => write!(f, "no suitable node ({reasons})"),
                }
            }
            Self::NoFit { nodes, reasons, .. } => {
                write!(f, "0/{nodes} nodes are available")?;
                // Such as `2 Insufficient cpu`. kube-scheduler sorts these phrases as text, so that
                // `10 …` comes before `2 …`.
                let mut phrases: Vec<String> =
                    reasons.iter().map(|(reason, n)| format!("{n} {reason}")).collect();
                phrases.sort();
                if !phrases.is_empty() {
                    write!(f, ": {}", phrases.join(", "))?;
                }
                f.write_str(".")
            }
        }
    }
}
