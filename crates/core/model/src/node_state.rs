//! The state of a node, as its conditions record it.
//!
//! A node that stops responding may get a *grace period* (decision 65), during which its `Ready`
//! condition and its taints stay as they are for Kubernetes clients. The leader's verdict is then
//! only in [`CONDITION_NODE_RESPONDING`]. [`NodeExt`] takes that into account, so Pontoon's own
//! code must not read `Ready` or the taints `unreachable` and `not-ready` directly.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};

use crate::api_enum::api_enum;
use crate::conditions::{self, ConditionExt};
use crate::names::{
    CONDITION_NODE_RESPONDING, CONDITION_STORE_STALLED, FIREWALL_BLOCKS_PODS, SELF_TEST_FAILED,
    TAINT_NOT_READY, TAINT_UNREACHABLE, VERSION_TOO_OLD,
};

/// The reason of a node's conditions that are Unknown because the node is lost.
pub const LOST: &str = "NodeStatusUnknown";
/// The reason of a node's Ready condition when only the daemon is down.
pub const DAEMON_DOWN: &str = "NodeDaemonDown";
/// The reason of a node's Ready condition when the agent does not report.
pub const AGENT_SILENT: &str = "NodeAgentSilent";

/// The reasons that the leader gives a node's conditions. The node reports all others itself.
pub const LIVENESS_REASONS: [&str; 3] = [LOST, DAEMON_DOWN, AGENT_SILENT];

/// Whether an administrator or a device plugin can add the resource to a node.
#[must_use]
pub fn is_extended_resource(name: &str) -> bool {
    let domain = name.split_once('/').map(|(domain, _)| domain);
    domain.is_some_and(|domain| domain != "pontoon.io" && !domain.ends_with("kubernetes.io"))
}

api_enum! {
    /// The conditions that Kubernetes defines for nodes. All but `Ready` are problems if true.
    NodeConditionType {
        Ready = "Ready",
        MemoryPressure = "MemoryPressure",
        DiskPressure = "DiskPressure",
        PidPressure = "PIDPressure",
        NetworkUnavailable = "NetworkUnavailable",
    }
}

/// The node's `InternalIP`, at which the kernels of other nodes reach it.
pub fn internal_address(node: &Node) -> Option<Ipv4Addr> {
    let addresses = node.status.as_ref()?.addresses.as_deref()?;
    addresses.iter().find(|a| a.type_ == "InternalIP")?.address.parse().ok()
}

/// Whether the node reports that its proxy doesn't run, or lacks port 80 or 443.
#[must_use]
pub fn lacks_proxy(node: &Node) -> bool {
    node.condition(crate::names::CONDITION_INGRESS_UNAVAILABLE).is_some_and(ConditionExt::is_true)
}

/// Questions about the state of a node.
pub trait NodeExt {
    fn conditions(&self) -> &[NodeCondition];

    /// The node's taints, with those that it will get at the end of its grace period.
    fn effective_taints(&self) -> Vec<Taint>;

    fn condition(&self, type_: impl AsRef<str>) -> Option<&NodeCondition> {
        conditions::find(self.conditions(), type_)
    }

    /// The condition that says whether the node is ready; `None` until the node has reported.
    fn ready_condition(&self) -> Option<&NodeCondition> {
        ready_among(self.conditions())
    }

    /// The leader's verdict on a node that does not respond, and that has or had a grace period.
    fn verdict(&self) -> Option<&NodeCondition> {
        verdict_among(self.conditions())
    }

    /// Whether `Ready` tells Kubernetes clients that the node does not respond.
    fn is_outage_published(&self) -> bool {
        let ready = self.condition(NodeConditionType::Ready);
        ready.is_some_and(|ready| LIVENESS_REASONS.contains(&ready.reason()))
    }

    /// Whether the node does not respond, but `Ready` does not say so yet.
    fn is_in_grace_period(&self) -> bool {
        self.verdict().is_some() && !self.is_outage_published()
    }

    fn is_ready(&self) -> bool {
        self.ready_condition().is_some_and(ConditionExt::is_true)
    }

    /// Whether the node can run pods. A node whose firewall drops pods' packets, whose self-test
    /// fails, or whose version is too old isn't ready. It gets no new pods, but keeps its own.
    fn can_run_pods(&self) -> bool {
        can_run_pods_with(self.conditions())
    }

    /// Whether the node is recorded as lost. If its machine responds again without its daemon, it
    /// was rebooted, and its containers do not exist any more.
    fn is_recorded_lost(&self) -> bool {
        self.ready_condition().is_some_and(|ready| ready.reason() == LOST)
    }

    /// Whether the node is recorded as lost, or as a node whose daemon does not respond.
    fn is_recorded_down(&self) -> bool {
        // The status is Unknown for a lost node.
        self.ready_condition()
            .is_some_and(|ready| ready.is_unknown() || ready.reason() == DAEMON_DOWN)
    }

    /// Whether the node is a manager that reports that its store does not follow the leader's.
    fn has_stalled_store(&self) -> bool {
        conditions::is_true(self.conditions(), CONDITION_STORE_STALLED)
    }
}

impl NodeExt for Node {
    fn conditions(&self) -> &[NodeCondition] {
        self.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
    }

    fn effective_taints(&self) -> Vec<Taint> {
        let mut taints = self.spec.as_ref().and_then(|s| s.taints.clone()).unwrap_or_default();
        let Some(verdict) = self.verdict() else { return taints };
        let key = if verdict.is_unknown() { TAINT_UNREACHABLE } else { TAINT_NOT_READY };
        for effect in ["NoSchedule", "NoExecute"] {
            if !taints.iter().any(|taint| taint.key == key && taint.effect == effect) {
                taints.push(Taint {
                    key: key.to_owned(),
                    effect: effect.to_owned(),
                    time_added: verdict.last_transition_time.clone(),
                    value: None,
                });
            }
        }
        taints
    }
}

fn verdict_among(all: &[NodeCondition]) -> Option<&NodeCondition> {
    conditions::find(all, CONDITION_NODE_RESPONDING).filter(|verdict| !verdict.is_true())
}

/// [`NodeExt::ready_condition`] for conditions that are not written yet.
pub fn ready_among(all: &[NodeCondition]) -> Option<&NodeCondition> {
    verdict_among(all).or_else(|| conditions::find(all, NodeConditionType::Ready))
}

/// [`NodeExt::can_run_pods`] for conditions that are not written yet.
pub fn can_run_pods_with(conditions: &[NodeCondition]) -> bool {
    ready_among(conditions).is_some_and(|ready| {
        ready.is_true()
            || [FIREWALL_BLOCKS_PODS, SELF_TEST_FAILED, VERSION_TOO_OLD].contains(&ready.reason())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_ready_condition_tells_the_outages_apart() {
        let state = |node: &Node| {
            [node.is_ready(), node.can_run_pods(), node.is_recorded_down(), node.is_recorded_lost()]
        };
        assert_eq!(state(&Node::default()), [false; 4]);

        for (status, reason, expected) in [
            ("True", "KubeletReady", [true, true, false, false]),
            ("False", FIREWALL_BLOCKS_PODS, [false, true, false, false]),
            ("False", SELF_TEST_FAILED, [false, true, false, false]),
            ("False", AGENT_SILENT, [false; 4]),
            ("False", DAEMON_DOWN, [false, false, true, false]),
            ("Unknown", LOST, [false, false, true, true]),
        ] {
            let ready = json!({"type": "Ready", "status": status, "reason": reason});
            let node = json!({"metadata": {}, "status": {"conditions": [ready]}});
            assert_eq!(state(&serde_json::from_value(node).unwrap()), expected, "{reason}");
        }
    }

    #[test]
    fn a_node_in_its_grace_period_is_down_and_tainted() {
        for (status, reason, taint) in
            [("Unknown", LOST, TAINT_UNREACHABLE), ("False", DAEMON_DOWN, TAINT_NOT_READY)]
        {
            let conditions = json!([
                {"type": "Ready", "status": "True"},
                {"type": CONDITION_NODE_RESPONDING, "status": status, "reason": reason},
            ]);
            let node = json!({"metadata": {}, "status": {"conditions": conditions}});
            let node: Node = serde_json::from_value(node).unwrap();
            assert!(node.is_in_grace_period() && node.is_recorded_down(), "{reason}");
            assert!(!node.is_ready() && !node.can_run_pods(), "{reason}");
            let keys: Vec<String> = node.effective_taints().into_iter().map(|t| t.key).collect();
            assert_eq!(keys, [taint; 2]);
        }
    }
}
