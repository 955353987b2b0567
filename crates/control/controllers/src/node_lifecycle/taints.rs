//! The taints of a node that follow from its conditions, as Kubernetes clients see them.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::time;
use pontoon_model::conditions::{self, ConditionExt};
use pontoon_model::names;
use pontoon_model::node_state::{NodeConditionType, can_run_pods_with};

/// The node's taints, updated by its `conditions` and by `spec.unschedulable`. Taints that users
/// have added stay, but a node that is schedulable again is not drained any more.
pub(super) fn desired(
    now: Timestamp,
    node: &Node,
    conditions: &[NodeCondition],
    is_isolated: bool,
) -> Vec<Taint> {
    let is_true = |type_: NodeConditionType| conditions::is_true(conditions, type_);
    let unschedulable = node.spec.as_ref().and_then(|s| s.unschedulable) == Some(true);
    let ready = conditions::find(conditions, NodeConditionType::Ready);
    let is_not_ready = ready.is_some_and(ConditionExt::is_false);
    let can_run_pods = ready.is_some_and(|ready| can_run_pods_with(std::slice::from_ref(ready)));
    let is_unreachable = ready.is_none_or(ConditionExt::is_unknown);
    let mut taints = node.spec.as_ref().and_then(|s| s.taints.clone()).unwrap_or_default();
    let is_drained = unschedulable && taints.iter().any(|t| t.key == names::TAINT_DRAINED);
    // The key and effect of a taint, and whether the node should have it.
    let managed_taints = [
        (names::TAINT_NOT_READY, "NoSchedule", is_not_ready),
        (names::TAINT_NOT_READY, "NoExecute", is_not_ready && !can_run_pods),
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
    // A grace period does not add to the time for which pods tolerate an outage.
    let verdict = conditions::find(conditions, names::CONDITION_NODE_RESPONDING);
    let outage_start = verdict.and_then(ConditionExt::since);
    for (key, effect, is_expected) in managed_taints {
        let matches = |t: &Taint| t.key == key && t.effect == effect;
        if !is_expected {
            taints.retain(|t| !matches(t));
        } else if !taints.iter().any(matches) {
            let is_about_liveness =
                [names::TAINT_NOT_READY, names::TAINT_UNREACHABLE].contains(&key);
            let added = outage_start.filter(|_| is_about_liveness).unwrap_or(now);
            taints.push(Taint {
                key: key.to_owned(),
                effect: effect.to_owned(),
                time_added: Some(Time(added)),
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

#[cfg(test)]
mod tests {
    use pontoon_model::node_state::NodeExt;
    use serde_json::json;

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
            let taints_of = |node: &Node| desired(now, node, node.conditions(), false);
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
