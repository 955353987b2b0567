//! The constraint enforcer: evicts all tasks of Docker's services from a node that does not meet
//! their constraints any more, whether or not another node does. If it is the service that has
//! changed its constraints, its own controller moves the tasks, at the pace of an update.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_scheduler::NodeInfo;

use crate::placement::NodeConstraints;
use crate::plan::{Plan, PlanAction};
use crate::{pod_template, task_history};

/// The changed pod, or the pods of the changed node, if they may have to go.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = |pod: &Arc<Pod>| {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let key = || Key::new(resource::PODS, pod.metadata.namespace.as_deref(), name);
        unfit_node(pod, cache).map(|_| key())
    };
    if change.key.is(resource::PODS) {
        return change.new.iter().filter_map(|entry| key(entry.get::<Pod>()?)).collect();
    }
    // Most changes of a node are only its heartbeat.
    let properties = |state: &Option<Arc<CachedObject>>| {
        let mut info = NodeInfo::default();
        info.refresh(state.as_ref()?.get::<Node>()?);
        Some((info.labels, info.unschedulable, info.docker))
    };
    if properties(&change.old) == properties(&change.new) {
        return Vec::new();
    }
    cache.pods_on(&change.key.name).filter_map(key).collect()
}

/// The node of an active pod, if it does not meet the constraints in the pod. It did so when it got
/// the pod, or when the pod got new constraints.
pub(crate) fn unfit_node<'c>(pod: &Pod, cache: &'c Cache) -> Option<&'c Arc<Node>> {
    let constraints = NodeConstraints::of_pod(pod).filter(|_| pod.is_active())?;
    cache.node(pod.node_name()?).filter(|node| !constraints.accept(node))
}

/// Evicts the pod if its node meets neither its constraints nor the present ones of its service.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(pod) = cache.get::<Pod>(key.namespace.as_deref(), &key.name) else { return plan };
    let Some(node) = unfit_node(pod, cache) else { return plan };
    let Some((_, workload)) = task_history::workload_of(pod, cache) else { return plan };
    // As in Swarm, a paused node keeps its tasks.
    let is_paused = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    let present = NodeConstraints::of(&pod_template::of_workload(workload));
    if !is_paused && present.is_some_and(|constraints| !constraints.accept(node)) {
        plan.push(PlanAction::Evict {
            key: key.clone(),
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            grace_seconds: None,
            reason: "DeletionByConstraintEnforcer",
            message: "assigned node no longer meets constraints",
        });
    }
    plan
}
