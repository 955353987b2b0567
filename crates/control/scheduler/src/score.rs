//! Scores the feasible nodes for a pod: the node with the lowest cost is chosen.

use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// Cost of each pod of the same workload on the node.
const WORKLOAD_POD: i64 = 1_000_000;
/// Cost of a node with pods of the workload that are being replaced, whatever their number.
const OUTGOING_PODS: i64 = WORKLOAD_POD / 2;
/// Cost of an untolerated `PreferNoSchedule` taint: that of three pods of the workload.
const SOFT_TAINT: i64 = 3 * WORKLOAD_POD;
/// What the cost is reduced by for each point of weight of a matching node preference: a weight of
/// 100 offsets two pods of the workload.
const PREFERENCE_POINT: i64 = WORKLOAD_POD / 50;
/// Cost of a node on which tasks of the pod's Docker service have failed too often: more than that
/// of all pods that a node can have.
const FAILING_NODE: i64 = 1_000_000 * WORKLOAD_POD;
/// Cost of a node under pressure: more than that of moving a replicated volume.
const PRESSURE: i64 = FAILING_NODE / 2;
/// Cost of a node to which a volume would have to move: more than that of any preference.
const VOLUME_MOVE: i64 = FAILING_NODE / 10;
/// Cost of a fully allocated node; always less than one pod of the workload.
const FULL_NODE: i64 = WORKLOAD_POD / 10;
/// In a failover, a node that lacks images of this size costs as much as a fully allocated one.
/// Smaller images cost proportionally less.
const LARGE_IMAGE_MEGABYTES: i64 = 100;

/// The cost of a node that already has this number of pods of the same workload, of which some are
/// `outgoing`. An even spread comes first, then node preferences, then the least allocated node.
pub(crate) fn cost(
    pod: &PodInfo,
    node: &NodeInfo,
    workload_pods: u32,
    outgoing: u32,
    is_failing: bool,
) -> i64 {
    let soft_taints = if node.taints.is_empty() {
        0
    } else {
        i64::try_from(node.untolerated_soft_taints(&pod.tolerances))
            .unwrap_or(i64::MAX / SOFT_TAINT)
    };
    let home = pod.volumes.as_ref().and_then(|needs| needs.home.as_ref());

    i64::from(is_failing) * FAILING_NODE
        + i64::from(pod.pressure_exemptions.contains(&node.name)) * PRESSURE
        + i64::from(home.is_some_and(|home| *home != node.name)) * VOLUME_MOVE
        + i64::from(workload_pods.saturating_sub(outgoing)) * WORKLOAD_POD
        + i64::from(outgoing > 0) * OUTGOING_PODS
        + soft_taints * SOFT_TAINT
        - preference(pod, node) * PREFERENCE_POINT
        + utilization(pod, node)
}

/// The cost of a node on which a failover would wait for images, from 0 to [`FULL_NODE`].
pub(crate) fn download(megabytes: i64) -> i64 {
    megabytes.min(LARGE_IMAGE_MEGABYTES) * FULL_NODE / LARGE_IMAGE_MEGABYTES
}

/// The sum of the weights of the matching node preferences.
fn preference(pod: &PodInfo, node: &NodeInfo) -> i64 {
    let matching = pod.preferred_nodes.iter().filter(|(_, t)| t.matches(&node.name, &node.labels));
    matching.map(|(weight, _)| i64::from(*weight)).sum()
}

/// The mean of how much CPU, memory and number of pods of the node are allocated once it has the
/// pod, from 0 to [`FULL_NODE`].
fn utilization(pod: &PodInfo, node: &NodeInfo) -> i64 {
    let (allocatable, used, requested) = (&node.allocatable, &node.requested, &pod.requests);
    let share = |allocatable: i64, used: i64, requested: i64| {
        if allocatable <= 0 {
            return FULL_NODE;
        }
        let taken = i128::from(used) + i128::from(requested);
        let scaled = taken * i128::from(FULL_NODE) / i128::from(allocatable);
        i64::try_from(scaled.clamp(0, i128::from(FULL_NODE))).unwrap_or(FULL_NODE)
    };
    let sum = share(allocatable.cpu_millis, used.cpu_millis, requested.cpu_millis)
        + share(allocatable.memory_bytes, used.memory_bytes, requested.memory_bytes)
        + share(allocatable.pods, used.pods, requested.pods);
    sum / 3
}
