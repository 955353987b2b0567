//! Fencing: a pod that must not run on two nodes at the same time (of a StatefulSet, or with a
//! ReadWriteOnce volume) is replaced only after its node has certainly stopped it. Decision 25
//! explains the lease that nodes have on such pods.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::{Cache, Key};
use pontoon_model::pod_state::PodExt;
use pontoon_model::{names, resource, volumes};

use crate::plan::PlanAction;
use crate::replica_set;

/// Whether the node has certainly stopped all pods on which it has a lease. A node that does not
/// respond stops them when the lease ends.
///
/// It has none on pods with a volume on its own disk. Before they run elsewhere, with a copy or a
/// new volume, the node must be [out of service](is_out_of_service).
#[must_use]
pub fn is_fenced(cache: &Cache, node: &str) -> bool {
    is_out_of_service(cache, node) || cache.is_expired(node)
}

/// Whether an administrator has declared that nothing runs on the node: it was removed from the
/// cluster or has the taint `node.kubernetes.io/out-of-service`.
#[must_use]
pub fn is_out_of_service(cache: &Cache, node: &str) -> bool {
    let Some(node) = cache.node(node) else { return true };
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == names::TAINT_OUT_OF_SERVICE)
}

/// The command that declares a node off and recovers its data. Every message about a lost node names
/// it.
#[must_use]
pub fn recover_command(node: &str) -> String {
    format!("pontoon node recover {node} --node-is-off")
}

/// Whether the pod may be replaced although its node does not respond.
pub(crate) fn may_be_replaced(cache: &Cache, pod: &Pod) -> bool {
    !runs_once(cache, pod) || pod.node_name().is_none() || has_stopped(cache, pod)
}

/// Whether the pod has certainly stopped, although its node has not reported that.
pub(crate) fn has_stopped(cache: &Cache, pod: &Pod) -> bool {
    pod.node_name().is_some_and(|node| {
        is_out_of_service(cache, node) || (cache.is_expired(node) && has_lease(cache, pod))
    })
}

/// Force-deletes the pod. If that is only allowed because the node's lease has ended, the deletion
/// fails if the node has reported since: then it may have a new lease.
pub(crate) fn force_delete(cache: &Cache, key: &Key, pod: &Pod) -> PlanAction {
    let needs_end = |node: &&str| !is_out_of_service(cache, node) && has_lease(cache, pod);
    let Some(node) = pod.node_name().filter(needs_end) else {
        return replica_set::force_delete_pod(pod);
    };
    let node = Key::new(resource::NODES, None, node);
    let node_version = cache.entry(&node).map_or(0, |entry| entry.meta().resource_version);
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    PlanAction::DeleteFenced { key: key.clone(), uid, node, node_version }
}

/// The reason why the pod must not be replaced yet; `None` if it may be.
pub(crate) fn why_it_waits(cache: &Cache, pod: &Pod) -> Option<String> {
    let node = pod.node_name().filter(|_| !may_be_replaced(cache, pod))?;
    let lease_end = match has_lease(cache, pod) {
        true => "eight minutes after the node has stopped responding, or ",
        false => "",
    };
    Some(format!(
        "The pod may run only once, and node \"{node}\" may still run it. It is replaced \
         {lease_end}as soon as the node has the taint {}.",
        names::TAINT_OUT_OF_SERVICE
    ))
}

/// Whether the node keeps the pod, however long it does not respond, until it is
/// [out of service](is_out_of_service): nothing else says that the pod has stopped.
pub(crate) fn stays_with_node(cache: &Cache, pod: &Pod) -> bool {
    runs_once(cache, pod) && !has_lease(cache, pod)
}

/// Whether the pod must not run on two nodes at the same time.
pub(crate) fn runs_once(cache: &Cache, pod: &Pod) -> bool {
    volumes::runs_once(pod, |claim| find(cache, pod, claim))
}

/// Whether the node stops the pod when its lease ends.
pub(crate) fn has_lease(cache: &Cache, pod: &Pod) -> bool {
    volumes::has_lease(pod, |claim| find(cache, pod, claim))
}

/// Whether no other node can run the pod, because one of its volumes is on the node's disk.
pub(crate) fn is_tied_to_node(cache: &Cache, pod: &Pod) -> bool {
    volumes::is_tied_to_node(pod, |claim| find(cache, pod, claim))
}

/// A claim of the pod with its volume.
fn find<'c>(
    cache: &'c Cache,
    pod: &Pod,
    claim: &str,
) -> Option<(&'c PersistentVolumeClaim, &'c PersistentVolume)> {
    let claim = cache.get::<PersistentVolumeClaim>(pod.metadata.namespace.as_deref(), claim)?;
    let volume = cache.get::<PersistentVolume>(None, volumes::volume_name(claim)?)?;
    Some((claim, volume))
}
