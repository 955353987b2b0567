//! Chooses the pods to delete when a ReplicaSet is scaled down.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_model::pod_state::{PodExt, PodPhase};

/// The annotation with a pod's deletion cost.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The criteria that come before the number of pods on the node. Pods with the least value are
/// deleted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FirstCriteria {
    is_scheduled: bool,
    /// 0 for Pending, 1 for Unknown, 2 for others.
    phase: u8,
    is_ready: bool,
    deletion_cost: i64,
}

/// The criteria that come after the number of pods on the node. Pods with the least value are
/// deleted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LastCriteria {
    /// The logarithm of the seconds since the pod became ready.
    ready_time: u32,
    restarts: Reverse<i32>,
    created: Reverse<Timestamp>,
    /// Decides between pods that are otherwise equal.
    name: String,
}

/// The pods of one node, each with its index among all pods.
type NodePods = BinaryHeap<Reverse<(FirstCriteria, LastCriteria, usize)>>;
/// The same for one pod, with the number of pods on its node. The greatest is deleted first.
type Rank = Reverse<(FirstCriteria, Reverse<usize>, LastCriteria, usize)>;

/// Chooses `count` pods to delete by Kubernetes' criteria. Unlike Kubernetes, it counts the pods on
/// each node again after each choice, so that the remaining pods are spread evenly.
pub(crate) fn pods_to_delete(now: Timestamp, pods: &[Arc<Pod>], count: usize) -> Vec<&Arc<Pod>> {
    if count == 0 || count >= pods.len() {
        return pods.iter().take(count).collect();
    }

    let mut by_node: BTreeMap<Option<&str>, NodePods> = BTreeMap::new();
    for (index, pod) in pods.iter().enumerate() {
        let candidate = Reverse((first_criteria(pod), last_criteria(now, pod), index));
        by_node.entry(pod.node_name()).or_default().push(candidate);
    }

    // Only the first pod of each node competes, because a choice changes only its node's count.
    let mut competing: BinaryHeap<_> = by_node.values_mut().filter_map(take_first).collect();
    let mut chosen = Vec::with_capacity(count);
    while chosen.len() < count
        && let Some(Reverse((.., index))) = competing.pop()
    {
        let pod = &pods[index];
        competing.extend(by_node.get_mut(&pod.node_name()).and_then(take_first));
        chosen.push(pod);
    }
    chosen
}

fn take_first(pods: &mut NodePods) -> Option<Rank> {
    let count = pods.len();
    let Reverse((first, last, index)) = pods.pop()?;
    Some(Reverse((first, Reverse(count), last, index)))
}

fn first_criteria(pod: &Pod) -> FirstCriteria {
    let phase = match pod.phase() {
        PodPhase::Pending => 0,
        PodPhase::Unknown => 1,
        _ => 2,
    };
    let deletion_cost = pod.metadata.annotations.as_ref().and_then(|a| a.get(DELETION_COST));
    FirstCriteria {
        is_scheduled: pod.node_name().is_some(),
        phase,
        is_ready: pod.is_ready(),
        deletion_cost: deletion_cost.and_then(|cost| cost.parse().ok()).unwrap_or(0),
    }
}

fn last_criteria(now: Timestamp, pod: &Pod) -> LastCriteria {
    // As in Kubernetes, times are compared on a logarithmic scale: otherwise the youngest pods,
    // often on one node, would always be deleted.
    let ready_time = pod.ready_since().map_or(0, |since| {
        let seconds = now.duration_since(since).as_secs().max(1);
        seconds.ilog2() + 1
    });
    let created = pod.metadata.creation_timestamp.as_ref().map_or(Timestamp::MIN, |t| t.0);
    LastCriteria {
        ready_time,
        restarts: Reverse(pod.restarts()),
        created: Reverse(created),
        name: pod.metadata.name.clone().unwrap_or_default(),
    }
}
