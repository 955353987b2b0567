//! Why the nodes do not take a task of a Docker service, in the words of Swarm.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use pontoon_model::names::{TAINT_MEMORY_PRESSURE, TAINT_PID_PRESSURE};

use crate::explanation::Explanation;
use crate::filter;
use crate::pod_info::PodInfo;
use crate::snapshot::ClusterSnapshot;
use crate::topology::Topology;

/// Why a node does not take a task. Swarm checks the reasons in this order, and counts the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskRefusal {
    Unavailable,
    /// Swarm doesn't have the three kinds of pressure.
    DiskPressure,
    MemoryPressure,
    PidPressure,
    Resources,
    Constraints,
    Platform,
    HostPort,
    TaskLimit,
    Volumes,
}

impl TaskRefusal {
    /// The reasons with the numbers of nodes, the most frequent first.
    pub(crate) fn describe(refusals: &BTreeMap<Self, usize>) -> String {
        let mut sorted: Vec<(Self, usize)> = refusals.iter().map(|(r, n)| (*r, *n)).collect();
        sorted.sort_by_key(|(_, nodes)| Reverse(*nodes));
        let reasons: Vec<String> = sorted.into_iter().map(|(r, nodes)| r.on_nodes(nodes)).collect();
        reasons.join("; ")
    }

    fn on_nodes(self, count: usize) -> String {
        let nodes = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
        match self {
            Self::Unavailable => format!("{nodes} not available for new tasks"),
            Self::DiskPressure => format!("disk almost full or not writable on {nodes}"),
            Self::MemoryPressure => format!("low on memory on {nodes}"),
            Self::PidPressure => format!("low on process IDs on {nodes}"),
            Self::Resources => format!("insufficient resources on {nodes}"),
            Self::Constraints => format!("scheduling constraints not satisfied on {nodes}"),
            Self::Platform => format!("unsupported platform on {nodes}"),
            Self::HostPort => format!("host-mode port already in use on {nodes}"),
            Self::TaskLimit => "max replicas per node limit exceed".to_owned(),
            Self::Volumes => format!("cannot fulfill requested volume mounts on {nodes}"),
        }
    }
}

/// Counts why the nodes refuse a task. The task of a global service can only run on its own node.
pub(crate) fn explain(
    snapshot: &ClusterSnapshot,
    pod: &PodInfo,
    topology: &Topology,
) -> Explanation {
    let named = pod.named_nodes().map(|names| snapshot.present_indexes(&names));
    let is_global = named.is_some();
    let spread_minimums = topology.spread_minimums();
    let mut refusals = BTreeMap::new();
    for index in named.as_ref().unwrap_or(&snapshot.present_nodes) {
        let violates = || topology.violation(&snapshot.nodes[*index], &spread_minimums).is_some();
        let refusal = refusal(snapshot, pod, *index);
        if let Some(refusal) = refusal.or_else(|| violates().then_some(TaskRefusal::Constraints)) {
            *refusals.entry(refusal).or_default() += 1;
        }
    }
    Explanation::NoSuitableNode { is_global, refusals }
}

/// Why a node refuses a task, whatever the other nodes have.
pub(crate) fn refusal(
    snapshot: &ClusterSnapshot,
    pod: &PodInfo,
    index: usize,
) -> Option<TaskRefusal> {
    let node = &snapshot.nodes[index];
    let rules = pod.task_rules.as_ref();
    let meets_constraints =
        || pod.matches_node(&node.name, &node.labels) && pod.meets_constraints(node);
    let is_closed = node.is_cordoned_for(&pod.tolerances)
        || filter::blocking_taints(pod, node).any(|taint| !taint.is_pressure());
    if is_closed {
        Some(TaskRefusal::Unavailable)
    } else if let Some(pressure) = filter::blocking_taints(pod, node).next() {
        Some(match pressure.key.as_str() {
            TAINT_MEMORY_PRESSURE => TaskRefusal::MemoryPressure,
            TAINT_PID_PRESSURE => TaskRefusal::PidPressure,
            _ => TaskRefusal::DiskPressure,
        })
    } else if !node.allocatable.has_room(&node.requested, &pod.requests) {
        Some(TaskRefusal::Resources)
    } else if !meets_constraints() {
        Some(TaskRefusal::Constraints)
    } else if rules.is_some_and(|rules| !rules.has_platform(node))
        || pod.foreign_nodes.contains(&node.name)
    {
        Some(TaskRefusal::Platform)
    } else if !node.has_free_ports(&pod.host_ports) {
        Some(TaskRefusal::HostPort)
    } else if !snapshot.may_have_another_task(pod, index) {
        Some(TaskRefusal::TaskLimit)
    } else if filter::volume_mismatch(pod, node).is_some()
        || snapshot.volume_conflict(pod, index).is_some()
    {
        Some(TaskRefusal::Volumes)
    } else {
        None
    }
}
