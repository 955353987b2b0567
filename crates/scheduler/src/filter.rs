//! Filters: which nodes a pod can run on. They are checked in the order of kube-scheduler.

use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::topology::Topology;

const OLDER_VERSION: &str = "node(s) ran an older version, which does not support the pod";

/// Whether the node passes all filters whose result does not depend on other pods.
pub(crate) fn passes_static_filters(pod: &PodInfo, node: &NodeInfo) -> bool {
    tolerates_node(pod, node)
        && pod.matches_node(&node.name, &node.labels)
        && pod.is_known_to(node)
        && pod.task_rules.as_ref().is_none_or(|rules| rules.accept(node))
        && volume_mismatch(pod, node).is_none()
}

/// Why the pod's volumes cannot be used on the node, whatever other pods use.
pub(crate) fn volume_mismatch(pod: &PodInfo, node: &NodeInfo) -> Option<&'static str> {
    let needs = pod.volumes.as_ref()?;
    if !node.has_volumes {
        Some(OLDER_VERSION)
    } else if !needs.accept(&node.name, &node.labels) {
        Some("node(s) didn't match PersistentVolume's node affinity")
    } else if !needs.have_choices(&node.name, &node.labels) {
        Some("node(s) didn't find available persistent volumes to bind")
    } else {
        None
    }
}

/// Whether the node has free resources and ports for the pod.
pub(crate) fn has_room(pod: &PodInfo, node: &NodeInfo) -> bool {
    node.has_free_ports(&pod.host_ports)
        && node.allocatable.has_room(&node.requested, &pod.requests)
}

/// Whether the pod tolerates all taints of the node, including the one of a cordoned node.
pub(crate) fn tolerates_node(pod: &PodInfo, node: &NodeInfo) -> bool {
    !node.is_cordoned_for(&pod.tolerances) && node.untolerated_taint(&pod.tolerances).is_none()
}

/// Why the first failing filter rejects the node; empty if the node fits. Only a lack of resources
/// has several reasons, one for each resource. `spread_minimums` are those of
/// [`Topology::spread_minimums`].
pub(crate) fn rejection_reasons(
    pod: &PodInfo,
    node: &NodeInfo,
    topology: &Topology,
    spread_minimums: &[i64],
) -> Vec<String> {
    if node.is_cordoned_for(&pod.tolerances) {
        return vec!["node(s) were unschedulable".to_owned()];
    }
    if pod.node_name.as_ref().is_some_and(|requested| *requested != node.name) {
        return vec!["node(s) didn't match the requested node name".to_owned()];
    }
    if let Some(taint) = node.untolerated_taint(&pod.tolerances) {
        return vec![format!("node(s) had untolerated taint {{{}: {}}}", taint.key, taint.value)];
    }
    if !pod.matches_node(&node.name, &node.labels) {
        return vec!["node(s) didn't match Pod's node affinity/selector".to_owned()];
    }
    if !node.has_free_ports(&pod.host_ports) {
        return vec!["node(s) didn't have free ports for the requested pod ports".to_owned()];
    }
    let shortages = node.allocatable.shortages(&node.requested, &pod.requests);
    if !shortages.is_empty() {
        return shortages;
    }
    if !pod.is_known_to(node) {
        return vec![OLDER_VERSION.to_owned()];
    }
    if let Some(mismatch) = volume_mismatch(pod, node) {
        return vec![mismatch.to_owned()];
    }
    let violation = topology.violation(node, spread_minimums);
    violation.map(|violation| violation.message().to_owned()).into_iter().collect()
}
