//! Filters: which nodes a pod can run on. They are checked in the order of kube-scheduler.

use crate::node_info::{NodeInfo, Taint};
use crate::pod_info::PodInfo;
use crate::topology::{Topology, Violation};
use crate::volume_use::NO_STORAGE;

const FOREIGN: &str = "node(s) had an architecture for which the pod's image has no version";

/// The filter that rejects a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    Cordoned,
    /// The pod names another node.
    OtherNode,
    Taint(Taint),
    /// The pod's node selector or node affinity.
    Selector,
    /// One of the pod's images has no version for the node.
    Platform,
    Ports,
    /// [`crate::Resources::lacking`] says which.
    Resources,
    /// With the words of kube-scheduler.
    Volumes(&'static str),
    /// Affinity to other pods, or spread constraints.
    Topology(Violation),
}

/// Whether the node passes all filters whose result does not depend on other pods.
pub(crate) fn passes_static_filters(pod: &PodInfo, node: &NodeInfo) -> bool {
    tolerates_node(pod, node)
        && pod.matches_node(&node.name, &node.labels)
        && !pod.foreign_nodes.contains(&node.name)
        && pod.task_rules.as_ref().is_none_or(|rules| rules.accept(node))
        && volume_mismatch(pod, node).is_none()
}

/// Why the pod's volumes cannot be used on the node, whatever other pods use.
pub(crate) fn volume_mismatch(pod: &PodInfo, node: &NodeInfo) -> Option<&'static str> {
    let needs = pod.volumes.as_ref()?;
    if !needs.accept(&node.name, &node.labels) {
        Some("node(s) didn't match PersistentVolume's node affinity")
    } else if !needs.have_choices(&node.name, &node.labels) {
        Some("node(s) didn't find available persistent volumes to bind")
    } else if !needs.have_capacity(&node.labels) {
        Some(NO_STORAGE)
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
    !node.is_cordoned_for(&pod.tolerances) && blocking_taints(pod, node).next().is_none()
}

/// The taints that keep the pod off the node.
pub(crate) fn blocking_taints<'n>(
    pod: &'n PodInfo,
    node: &'n NodeInfo,
) -> impl Iterator<Item = &'n Taint> {
    node.taints.iter().filter(|taint| {
        let is_exempt = taint.is_pressure() && pod.pressure_exemptions.contains(&node.name);
        !is_exempt && taint.blocks(&pod.tolerances)
    })
}

/// The first filter that rejects the node. `spread_minimums` are those of
/// [`Topology::spread_minimums`].
pub(crate) fn rejection(
    pod: &PodInfo,
    node: &NodeInfo,
    topology: &Topology,
    spread_minimums: &[i64],
) -> Option<Rejection> {
    if node.is_cordoned_for(&pod.tolerances) {
        Some(Rejection::Cordoned)
    } else if pod.node_name.as_ref().is_some_and(|requested| *requested != node.name) {
        Some(Rejection::OtherNode)
    } else if let Some(taint) = blocking_taints(pod, node).next() {
        Some(Rejection::Taint(taint.clone()))
    } else if !pod.matches_node(&node.name, &node.labels) {
        Some(Rejection::Selector)
    } else if pod.foreign_nodes.contains(&node.name) {
        Some(Rejection::Platform)
    } else if !node.has_free_ports(&pod.host_ports) {
        Some(Rejection::Ports)
    } else if !node.allocatable.has_room(&node.requested, &pod.requests) {
        Some(Rejection::Resources)
    } else if let Some(mismatch) = volume_mismatch(pod, node) {
        Some(Rejection::Volumes(mismatch))
    } else {
        topology.violation(node, spread_minimums).map(Rejection::Topology)
    }
}

/// A rejection in the words of kube-scheduler. Only a lack of resources has several reasons, one
/// for each resource.
pub(crate) fn reasons(pod: &PodInfo, node: &NodeInfo, rejection: Rejection) -> Vec<String> {
    let reason = match rejection {
        Rejection::Resources => return node.allocatable.shortages(&node.requested, &pod.requests),
        Rejection::Taint(Taint { key, value, .. }) => {
            return vec![format!("node(s) had untolerated taint {{{key}: {value}}}")];
        }
        Rejection::Cordoned => "node(s) were unschedulable",
        Rejection::OtherNode => "node(s) didn't match the requested node name",
        Rejection::Selector => "node(s) didn't match Pod's node affinity/selector",
        Rejection::Platform => FOREIGN,
        Rejection::Ports => "node(s) didn't have free ports for the requested pod ports",
        Rejection::Volumes(reason) => reason,
        Rejection::Topology(violation) => violation.message(),
    };
    vec![reason.to_owned()]
}
