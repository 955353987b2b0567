//! The node lifecycle controller: sets conditions and taints of nodes by their liveness, and marks
//! the pods of unreachable nodes as not ready. During a node's [grace period](grace), it records
//! that only in a condition of Pontoon's own.

mod conditions;
mod grace;
mod pods;
mod taints;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod};
use pontoon_cache::{Cache, CacheChange, Key, Liveness, time};
use pontoon_model::conditions::{ConditionExt, ConditionStatus, find};
use pontoon_model::node_state::{LOST, NodeConditionType, NodeExt, ready_among};
use pontoon_model::pod_state::PodExt;
use pontoon_model::{names, resource};
use serde_json::{Value, json};

use crate::edit;
use crate::isolation;
use crate::outages::Outages;
use crate::plan::{EventType, PatchedPart, Plan, PlanAction};
use grace::GracePeriod;
pub(crate) use pods::{NodeHealth, update_pod, was_marked_not_ready};

/// How long pods stay ready while their node's daemon is down: they keep running, but without
/// probes.
pub(crate) const SERVING_SECONDS: i64 = 10;

/// The node and those that it reports, or the node of a pod that is ready although the node does
/// not respond, or the reverse. Grace periods also depend on a node's pods and on the settings.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let node_key = |name: &str| Key::new(resource::NODES, None, name);
    if change.key.is(resource::NODES) {
        return isolation::reported_nodes(change).chain([change.key.clone()]).collect();
    }
    if change.key.is(resource::NAMESPACES) {
        if change.key.name != names::NAMESPACE_SYSTEM {
            return Vec::new();
        }
        let waiting = cache.list::<Node>(None).filter(|node| node.is_in_grace_period());
        return waiting.filter_map(|node| node.metadata.name.as_deref()).map(node_key).collect();
    }

    let Some(pod) = change.states().find_map(|e| e.get::<Pod>()) else { return Vec::new() };
    let node = pod.node_name().filter(|name| match cache.liveness(name) {
        None | Some(Liveness::Alive) => was_marked_not_ready(pod),
        Some(_) => pod.is_ready() || cache.node(name).is_some_and(|it| it.verdict().is_some()),
    });
    node.map(node_key).into_iter().collect()
}

/// Records a change of a node's liveness in the node and its pods, where the scheduler, the
/// eviction of pods and the endpoints controllers see it.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(node) = cache.node(&key.name) else { return plan };
    plan.subject = Some(Box::new(edit::object_reference(cache, key)));
    let liveness = cache.liveness(&key.name);
    let verdict = liveness.and_then(|liveness| conditions::verdict(now, node, liveness));
    let grace = verdict.as_ref().and_then(|verdict| GracePeriod::of(now, cache, node, verdict));
    if let Some(grace) = &grace {
        plan.requeue_in(grace.next_change());
    }
    let conditions = conditions::desired(now, node, liveness, grace.is_some());
    update_node(&mut plan, now, cache, key, node, &conditions);

    let Some(liveness) = liveness else { return plan };
    if matches!(liveness, Liveness::DaemonDown | Liveness::AgentSilent) {
        // The containers still run, so that the pods stay as they are for a while.
        let left = remaining_serving_time(now, &conditions);
        if left.is_positive() {
            plan.requeue_in(left.unsigned_abs());
            return plan;
        }
    }
    for pod in cache.pods_on(&key.name) {
        let health = match &grace {
            _ if liveness == Liveness::Alive => NodeHealth::Serving,
            Some(grace) if grace.covers(cache, pod) => NodeHealth::InGracePeriod,
            _ => NodeHealth::Down,
        };
        update_pod(&mut plan, now, cache, pod, health);
    }
    plan
}

/// Plans the next write to the Node, because each plan patches an object once. Taints come first,
/// because they evict pods.
fn update_node(
    plan: &mut Plan,
    now: Timestamp,
    cache: &Cache,
    key: &Key,
    node: &Node,
    conditions: &[NodeCondition],
) {
    let is_isolated = isolation::is_confirmed(cache, &key.name);
    if is_isolated {
        plan.requeue_in(isolation::RECHECK);
    }
    let taints = taints::desired(now, node, conditions, is_isolated && isolation::may_taint(cache));
    let current_taints = node.spec.as_ref().and_then(|s| s.taints.clone()).unwrap_or_default();
    let write = |patch| edit::conditional_patch(key, &node.metadata, PatchedPart::Whole, patch);
    let is_back = cache.liveness(&key.name) == Some(Liveness::Alive) && node.is_in_grace_period();

    if taints != current_taints {
        let mut patch = json!({"spec": {"taints": taints}});
        // The outage of a node with a grace period is counted below.
        let is_new_outage = cache.is_lost(&key.name)
            && find(conditions, names::CONDITION_NODE_RESPONDING).is_none()
            && !current_taints.iter().any(|taint| taint.key == names::TAINT_UNREACHABLE);
        if is_new_outage {
            patch["metadata"] = outages_metadata(&Outages::with_another(node, now));
        }
        plan.push(write(patch));
    } else if let Some(outages) = unrecorded_outage(now, node, is_back) {
        plan.push(write(json!({"metadata": outages_metadata(&outages)})));
    } else if let Some(patch) = patch_conditions(key, node, conditions) {
        plan.push(patch);
        let status = ready_status(conditions);
        if ready_status(node.conditions()) != status {
            report_status(plan, cache, key, status == ConditionStatus::True.as_str());
        }
    }
}

/// The node's outages with the start or the end of the one in its verdict, unless they have that.
/// After an outage within the grace period, nothing else says that there was one.
fn unrecorded_outage(now: Timestamp, node: &Node, is_back: bool) -> Option<Outages> {
    let verdict = node.verdict()?;
    let since = verdict.since()?;
    let outages = Outages::of(node);
    if verdict.reason() == LOST && outages.last != Some(since) {
        return Some(Outages::with_another(node, since));
    }
    let lacks_end = is_back && outages.ended.is_none_or(|ended| ended < since);
    lacks_end.then(|| Outages { ended: Some(now.max(since)), ..outages })
}

fn outages_metadata(outages: &Outages) -> Value {
    json!({"annotations": {names::ANNOTATION_OUTAGES: edit::to_json(outages).to_string()}})
}

/// How much longer the pods of a node without daemon or agent stay ready.
fn remaining_serving_time(now: Timestamp, conditions: &[NodeCondition]) -> SignedDuration {
    let since = ready_among(conditions).and_then(ConditionExt::since).unwrap_or(now);
    SignedDuration::from_secs(SERVING_SECONDS) - time::age(since, now)
}

/// The status of the Ready condition; Unknown if the node has never reported.
fn ready_status(conditions: &[NodeCondition]) -> &str {
    let ready = find(conditions, NodeConditionType::Ready);
    ready.map_or(ConditionStatus::Unknown.as_str(), ConditionExt::status)
}

fn patch_conditions(key: &Key, node: &Node, conditions: &[NodeCondition]) -> Option<PlanAction> {
    let old = json!({"conditions": edit::to_json(&node.conditions())});
    let new = json!({"conditions": edit::to_json(&conditions)});
    edit::status_patch(key, &node.metadata, Some(&old), &new)
}

/// Emits an Event about a change of the Ready condition.
fn report_status(plan: &mut Plan, cache: &Cache, key: &Key, is_ready: bool) {
    let reason = if is_ready { "NodeReady" } else { "NodeNotReady" };
    let message = format!("Node {} status is now: {reason}", key.name);
    plan.event(&edit::object_reference(cache, key), EventType::Normal, reason, message);
}
