//! Pod garbage collection: pods of lost and deleted nodes, and finished pods beyond the limit.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, Key, Liveness};
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::PodExt;
use pontoon_model::{names, resource};

use crate::failover;
use crate::fencing;
use crate::node_lifecycle::{self, NodeHealth};
use crate::plan::{Absent, Plan, PlanAction};
use crate::replica_set;

/// The pod, unless it simply runs or waits as most do, or all pods of a node that was lost, fenced
/// or deleted.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::PODS) {
        let pod = change.new.as_ref().and_then(|entry| entry.get::<Pod>());
        let may_be_garbage = pod.is_some_and(|pod| {
            let has_node = pod.node_name().is_none_or(|node| cache.node(node).is_some());
            !has_node || pod.is_terminating() || pod.is_finished()
        });
        return may_be_garbage.then(|| change.key.clone()).into_iter().collect();
    }
    let node = change.key.name.as_str();
    let pods = match change.key.is(resource::NODES) {
        true if cache.is_lost(node) || fencing::is_fenced(cache, node) => {
            cache.pods_on(node).collect()
        }
        true => Vec::new(),
        false => failover::affected_pods(change, cache),
    };
    pods.into_iter().map(|pod| Key::of_pod(pod)).collect()
}

/// Force-deletes the pod if its node does not exist, or if it is terminating and no node can stop
/// it. If the pod is finished, deletes the oldest finished pods beyond the limit.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(pod) = cache.get::<Pod>(key.namespace.as_deref(), &key.name) else { return plan };
    let is_terminating = pod.is_terminating();
    match pod.node_name() {
        None if is_terminating => plan.push(replica_set::force_delete_pod(pod)),
        Some(node) if cache.node(node).is_none() && waits_for_node(cache, pod) => {
            node_lifecycle::update_pod(&mut plan, now, cache, pod, NodeHealth::Down);
        }
        Some(node) if cache.node(node).is_none() && !keeps_others_away(cache, pod) => {
            // The cache may have seen the pod, but not yet its node.
            let any_uid = None;
            let node = Key::new(resource::NODES, None, node);
            plan.push(PlanAction::CheckAbsent(Absent { key: node, uid: any_uid }));
            plan.push(evict_from_missing_node(key, pod));
        }
        Some(node) if is_terminating && is_left_behind(cache, pod, node) => {
            plan.push(fencing::force_delete(cache, key, pod));
        }
        _ if pod.is_finished() && !is_terminating => delete_oldest_finished(cache, &mut plan),
        _ => {}
    }
    plan
}

/// Whether the pod is a task that stays until its node has joined again.
fn waits_for_node(cache: &Cache, pod: &Pod) -> bool {
    pod.is_active() && failover::volume_left_behind(cache, pod).is_some()
}

/// Whether nobody has to wait until the node has stopped the terminating pod. A machine that
/// responds, but not its daemon, may keep running its pods forever, unless they have a lease.
fn is_left_behind(cache: &Cache, pod: &Pod, node: &str) -> bool {
    let is_down = !matches!(cache.liveness(node), None | Some(Liveness::Alive));
    // The next task of its slot waits for it, and would start without its volume.
    let holds_slot = failover::volume_left_behind(cache, pod).is_some();
    (is_lost_and_tainted(cache, node) && fencing::may_be_replaced(cache, pod) && !holds_slot)
        || (is_down && fencing::has_stopped(cache, pod))
}

/// Whether the node is lost, and its taints say so, too.
fn is_lost_and_tainted(cache: &Cache, node: &str) -> bool {
    let taints = cache.node(node).map(|node| node.effective_taints()).unwrap_or_default();
    let mut keys = taints.iter().map(|t| t.key.as_str());
    let is_tainted =
        keys.any(|k| k == names::TAINT_UNREACHABLE || k == names::TAINT_OUT_OF_SERVICE);
    is_tainted && cache.is_lost(node)
}

fn evict_from_missing_node(key: &Key, pod: &Pod) -> PlanAction {
    PlanAction::Evict {
        key: key.clone(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        grace_seconds: Some(0),
        reason: "DeletionByPodGC",
        message: "PodGC: node no longer exists",
    }
}

/// Whether the pod has done its work, and another one would do it again if this one was deleted.
fn keeps_others_away(cache: &Cache, pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let Some(controller) = owners.find(|owner| owner.controller == Some(true)) else {
        return false;
    };
    let has_node = || pod.node_name().is_some_and(|node| cache.node(node).is_some());
    let is =
        |kind: &resource::Resource| kind.is_meant_by(&controller.api_version, &controller.kind);
    let is_replaced = is(resource::REPLICA_SETS) || (is(resource::DAEMON_SETS) && has_node());
    is_replaced && pod.has_ended_for_good()
}

/// Deletes finished pods beyond the limit, oldest first.
fn delete_oldest_finished(cache: &Cache, plan: &mut Plan) {
    let limit = cache.settings.finished_pods_kept;
    if cache.finished_pods().len() <= limit {
        return;
    }
    let finished =
        cache.finished_pods().filter_map(|k| cache.get::<Pod>(k.namespace.as_deref(), &k.name));
    let finished: Vec<_> = finished.filter(|pod| !keeps_others_away(cache, pod)).collect();
    let surplus = finished.len().saturating_sub(limit);
    let deletable = finished.into_iter().take(surplus).filter(|p| !p.is_terminating());
    plan.actions.extend(deletable.map(|pod| replica_set::force_delete_pod(pod)));
}
