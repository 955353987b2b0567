//! The node lifecycle controller: sets conditions and taints of nodes by their liveness, and marks
//! the pods of unreachable nodes as not ready.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::{Cache, CacheChange, Key, Liveness, time};
use pontoon_model::conditions::{self, ConditionExt, ConditionStatus};
use pontoon_model::node_state::{
    AGENT_SILENT, DAEMON_DOWN, LOST, NodeConditionType, NodeExt, can_run_pods_with,
};
use pontoon_model::pod_state::{NODE_NOT_READY, PodConditionType, PodExt};
use pontoon_model::{names, resource};
use serde_json::json;

use crate::edit;
use crate::failover;
use crate::fencing;
use crate::isolation;
use crate::outages::Outages;
use crate::plan::{EventType, PatchedPart, Plan, PlanAction};
use crate::volumes;

/// How long pods stay ready while their node's daemon is down: they keep running, but without
/// probes.
pub(crate) const SERVING_SECONDS: i64 = 10;

/// The node and those that it reports, or the node of a pod that is ready although the node does
/// not respond, or the reverse.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::NODES) {
        return isolation::reported_nodes(change).chain([change.key.clone()]).collect();
    }
    let Some(pod) = change.new.as_ref().and_then(|e| e.get::<Pod>()) else { return Vec::new() };
    let node = pod.node_name().filter(|n| match cache.liveness(n) {
        None | Some(Liveness::Alive) => was_marked_not_ready(pod),
        Some(_) => pod.is_ready(),
    });
    node.map(|n| Key::new(resource::NODES, None, n)).into_iter().collect()
}

/// Records a change of a node's liveness in the node and its pods, where the scheduler, the
/// eviction of pods and the endpoints controllers see it.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(node) = cache.node(&key.name) else { return plan };
    plan.subject = Some(Box::new(edit::object_reference(cache, key)));
    let liveness = cache.liveness(&key.name);
    let conditions = desired_conditions(now, node, liveness);
    let is_isolated = isolation::is_confirmed(cache, &key.name);
    if is_isolated {
        plan.requeue_in(isolation::RECHECK);
    }
    let taints = desired_taints(now, node, &conditions, is_isolated && isolation::may_taint(cache));
    // Each plan patches an object once. Taints come first, because they evict pods.
    let current_taints = node.spec.as_ref().and_then(|s| s.taints.clone()).unwrap_or_default();
    if taints != current_taints {
        let mut patch = json!({"spec": {"taints": taints}});
        let is_lost = |taints: &[Taint]| taints.iter().any(|t| t.key == names::TAINT_UNREACHABLE);
        if liveness == Some(Liveness::Lost) && !is_lost(&current_taints) {
            let outages = edit::to_json(&Outages::with_another(node, now)).to_string();
            patch["metadata"] = json!({"annotations": {names::ANNOTATION_OUTAGES: outages}});
        }
        plan.push(edit::conditional_patch(key, &node.metadata, PatchedPart::Whole, patch));
    } else if let Some(patch) = patch_conditions(key, node, &conditions) {
        plan.push(patch);
        if ready_status(node.conditions()) != ready_status(&conditions) {
            let is_ready = conditions::is_true(&conditions, NodeConditionType::Ready);
            report_status(&mut plan, cache, key, is_ready);
        }
    }
    // Whether the pods of the node can be ready.
    let is_serving = match liveness {
        None => return plan,
        Some(Liveness::Alive) => true,
        Some(Liveness::Lost) => false,
        Some(Liveness::DaemonDown | Liveness::AgentSilent) => {
            // The containers still run, so that the pods stay as they are for a while.
            let left = remaining_serving_time(now, &conditions);
            if left.is_positive() {
                plan.requeue_in(left.unsigned_abs());
                return plan;
            }
            false
        }
    };
    for pod in cache.pods_on(&key.name) {
        update_pod(&mut plan, now, cache, pod, is_serving);
    }
    plan
}

/// Sets whether a pod of the node can be ready. If the pod must not be replaced yet, an Event says
/// why.
pub(crate) fn update_pod(
    plan: &mut Plan,
    now: Timestamp,
    cache: &Cache,
    pod: &Pod,
    is_node_serving: bool,
) {
    let message = if is_node_serving {
        None
    } else {
        let reasons = [
            volumes::where_volumes_are(cache, pod),
            fencing::why_it_waits(cache, pod),
            failover::why_it_waits(cache, pod),
        ];
        reasons.into_iter().flatten().reduce(|all, reason| format!("{all} {reason}"))
    };
    let patch = patch_pod_readiness(now, pod, is_node_serving, message.as_deref());
    let Some(patch) = patch else { return };
    plan.push(patch);
    if let Some(message) = message {
        let regarding = edit::object_reference(cache, &Key::of_pod(pod));
        plan.event(&regarding, EventType::Warning, NODE_NOT_READY, message);
    }
}

/// How much longer the pods of a node without daemon or agent stay ready.
fn remaining_serving_time(now: Timestamp, conditions: &[NodeCondition]) -> SignedDuration {
    let ready = conditions::find(conditions, NodeConditionType::Ready);
    let since = ready.and_then(ConditionExt::since).unwrap_or(now);
    SignedDuration::from_secs(SERVING_SECONDS) - time::age(since, now)
}

/// The conditions that follow from the liveness: all Unknown for a lost node, and Ready=False
/// without daemon or agent. For a node that responds, the conditions that this controller has set
/// are reset; the others follow from the node's reports.
fn desired_conditions(
    now: Timestamp,
    node: &Node,
    liveness: Option<Liveness>,
) -> Vec<NodeCondition> {
    let mut conditions = node.conditions().to_vec();
    // A node that has never reported has no Ready condition.
    if node.ready_condition().is_none() && liveness.is_some_and(|l| l != Liveness::Alive) {
        let type_ = NodeConditionType::Ready.to_string();
        conditions.push(NodeCondition { type_, ..NodeCondition::default() });
    }
    match liveness {
        Some(Liveness::Lost) => {
            for condition in conditions.iter_mut().filter(|c| !c.is_unknown()) {
                let message = "The node does not respond, or its certificate is not accepted.";
                change_status(condition, ConditionStatus::Unknown, LOST, message, now);
            }
        }
        Some(Liveness::DaemonDown) => {
            let message =
                "The machine responds, but its daemon does not; its containers keep running.";
            set_not_ready(&mut conditions, DAEMON_DOWN, message, now);
        }
        Some(Liveness::AgentSilent) => {
            let message = "The node's daemon responds, but its agent has stopped reporting.";
            set_not_ready(&mut conditions, AGENT_SILENT, message, now);
        }
        Some(Liveness::Alive) => {
            let is_set_by_us =
                |c: &&mut NodeCondition| [LOST, DAEMON_DOWN, AGENT_SILENT].contains(&c.reason());
            for condition in conditions.iter_mut().filter(is_set_by_us) {
                // The other conditions are problems, such as DiskPressure.
                let healthy_status = ConditionStatus::from(condition.is(NodeConditionType::Ready));
                let message = "The node responds again.";
                change_status(condition, healthy_status, "NodeAnswers", message, now);
            }
        }
        None => {}
    }
    conditions
}

/// Sets Ready to False, unless it is False for the same reason already.
fn set_not_ready(conditions: &mut [NodeCondition], reason: &str, message: &str, now: Timestamp) {
    let is_set = |c: &NodeCondition| c.is_false() && c.reason() == reason;
    for condition in conditions.iter_mut().filter(|c| c.is(NodeConditionType::Ready) && !is_set(c))
    {
        change_status(condition, ConditionStatus::False, reason, message, now);
    }
}

/// Renews the transition time even if only the reason changes: pods keep serving from that time.
fn change_status(
    condition: &mut NodeCondition,
    status: ConditionStatus,
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    condition.status = status.to_string();
    condition.reason = Some(reason.to_owned());
    condition.message = Some(message.to_owned());
    condition.last_transition_time = Some(Time(now));
}

/// The status of the Ready condition; Unknown if the node has never reported.
fn ready_status(conditions: &[NodeCondition]) -> &str {
    let ready = conditions::find(conditions, NodeConditionType::Ready);
    ready.map_or(ConditionStatus::Unknown.as_str(), ConditionExt::status)
}

fn patch_conditions(key: &Key, node: &Node, conditions: &[NodeCondition]) -> Option<PlanAction> {
    let old = json!({"conditions": edit::to_json(&node.conditions())});
    let new = json!({"conditions": edit::to_json(&conditions)});
    edit::status_patch(key, &node.metadata, Some(&old), &new)
}

/// The node's taints, updated by its `conditions` and by `spec.unschedulable`. Taints that users
/// have added stay, but a node that is schedulable again is not drained any more.
fn desired_taints(
    now: Timestamp,
    node: &Node,
    conditions: &[NodeCondition],
    is_isolated: bool,
) -> Vec<Taint> {
    let is_true = |type_: NodeConditionType| conditions::is_true(conditions, type_);
    let unschedulable = node.spec.as_ref().and_then(|s| s.unschedulable) == Some(true);
    let ready = conditions::find(conditions, NodeConditionType::Ready);
    let is_not_ready = ready.is_some_and(ConditionExt::is_false);
    let is_unreachable = ready.is_none_or(ConditionExt::is_unknown);
    let mut taints = node.spec.as_ref().and_then(|s| s.taints.clone()).unwrap_or_default();
    let is_drained = unschedulable && taints.iter().any(|t| t.key == names::TAINT_DRAINED);
    // The key and effect of a taint, and whether the node should have it.
    let managed_taints = [
        (names::TAINT_NOT_READY, "NoSchedule", is_not_ready),
        (names::TAINT_NOT_READY, "NoExecute", is_not_ready && !can_run_pods_with(conditions)),
        (names::TAINT_UNREACHABLE, "NoSchedule", is_unreachable),
        (names::TAINT_UNREACHABLE, "NoExecute", is_unreachable),
        (names::TAINT_UNSCHEDULABLE, "NoSchedule", unschedulable),
        (names::TAINT_DRAINED, "NoExecute", is_drained),
        (names::TAINT_DISK_PRESSURE, "NoSchedule", is_true(NodeConditionType::DiskPressure)),
        (names::TAINT_MEMORY_PRESSURE, "NoSchedule", is_true(NodeConditionType::MemoryPressure)),
        (names::TAINT_PID_PRESSURE, "NoSchedule", is_true(NodeConditionType::PidPressure)),
        (
            names::TAINT_NETWORK_UNAVAILABLE,
            "NoSchedule",
            is_isolated || is_true(NodeConditionType::NetworkUnavailable),
        ),
    ];
    for (key, effect, is_expected) in managed_taints {
        let matches = |t: &Taint| t.key == key && t.effect == effect;
        if !is_expected {
            taints.retain(|t| !matches(t));
        } else if !taints.iter().any(matches) {
            taints.push(Taint {
                key: key.to_owned(),
                effect: effect.to_owned(),
                time_added: Some(Time(now)),
                value: None,
            });
        }
    }
    // The `tolerationSeconds` of pods count from this time, which `kubectl taint` does not set.
    for taint in taints.iter_mut().filter(|taint| taint.effect == "NoExecute") {
        taint.time_added.take_if(|added| time::is_in_future(added.0, now));
        taint.time_added.get_or_insert(Time(now));
    }
    taints
}

/// Emits an Event about a change of the Ready condition.
fn report_status(plan: &mut Plan, cache: &Cache, key: &Key, is_ready: bool) {
    let reason = if is_ready { "NodeReady" } else { "NodeNotReady" };
    let message = format!("Node {} status is now: {reason}", key.name);
    plan.event(&edit::object_reference(cache, key), EventType::Normal, reason, message);
}

/// Whether this controller has set the pod's Ready condition to False, and not the pod's node.
pub(crate) fn was_marked_not_ready(pod: &Pod) -> bool {
    let ready = pod.condition(PodConditionType::Ready).filter(|c| c.is_false());
    ready.is_some_and(|c| c.reason() == NODE_NOT_READY)
}

/// Sets a pod's Ready condition to False if its node does not serve, and back to True when the node
/// has returned and the containers are still running.
fn patch_pod_readiness(
    now: Timestamp,
    pod: &Pod,
    is_node_serving: bool,
    message: Option<&str>,
) -> Option<PlanAction> {
    if pod.is_finished() {
        return None;
    }
    let is_ready = pod.condition(PodConditionType::Ready)?.is_true();
    let can_be_ready_again =
        was_marked_not_ready(pod) && pod.has_true_condition(PodConditionType::ContainersReady);
    // A pod that was not ready, as during a shutdown, says why it waits, too.
    let lacks_message = message.is_some() && !was_marked_not_ready(pod);
    let (status, reason) = if !is_node_serving && (is_ready || lacks_message) {
        (ConditionStatus::False, Some(NODE_NOT_READY.to_owned()))
    } else if is_node_serving && can_be_ready_again {
        (ConditionStatus::True, None)
    } else {
        return None;
    };
    let mut new_status = pod.status.clone()?;
    for condition in
        new_status.conditions.iter_mut().flatten().filter(|c| c.is(PodConditionType::Ready))
    {
        condition.status = status.to_string();
        condition.reason.clone_from(&reason);
        condition.message = message.map(str::to_owned);
        condition.last_transition_time = Some(Time(now));
    }
    edit::status_patch(&Key::of_pod(pod), &pod.metadata, pod.status.as_ref(), &new_status)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with this status and reason of `Ready`, and another condition with this status.
    fn node(ready: (&str, &str), kind: &str, status: &str) -> Node {
        let conditions = json!([
            {"type": "Ready", "status": ready.0, "reason": ready.1},
            {"type": kind, "status": status},
        ]);
        let node = json!({"metadata": {}, "status": {"conditions": conditions}});
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn unhealthy_nodes_are_tainted() {
        let not_ready = (names::TAINT_NOT_READY, "NoSchedule");
        let ready = ("True", "KubeletReady");
        let blocked = ("False", names::FIREWALL_BLOCKS_PODS);
        // The status and reason of `Ready`, a condition that is true, and the expected taints.
        for (ready_condition, kind, expected) in [
            (ready, "DiskPressure", vec![(names::TAINT_DISK_PRESSURE, "NoSchedule")]),
            // The node's pods stay.
            (
                blocked,
                "NetworkUnavailable",
                vec![not_ready, (names::TAINT_NETWORK_UNAVAILABLE, "NoSchedule")],
            ),
            (
                ("False", "CgroupsNotReady"),
                "NamesUnavailable",
                vec![not_ready, (names::TAINT_NOT_READY, "NoExecute")],
            ),
        ] {
            let now = Timestamp::UNIX_EPOCH;
            let taints_of = |node: &Node| desired_taints(now, node, node.conditions(), false);
            let taints = taints_of(&node(ready_condition, kind, "True"));
            let keys_and_effects: Vec<_> =
                taints.iter().map(|t| (t.key.as_str(), t.effect.as_str())).collect();
            assert_eq!(keys_and_effects, expected);
            let mut recovered = node(ready, kind, "False");
            recovered.spec.get_or_insert_default().taints = Some(taints);
            assert_eq!(taints_of(&recovered), []);
        }
    }
}
