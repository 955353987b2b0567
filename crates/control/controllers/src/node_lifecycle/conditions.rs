//! The conditions of a node that follow from its liveness.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::Liveness;
use pontoon_model::conditions::{self, ConditionExt, ConditionStatus};
use pontoon_model::names::CONDITION_NODE_RESPONDING;
use pontoon_model::node_state::{
    AGENT_SILENT, DAEMON_DOWN, LIVENESS_REASONS, LOST, NodeConditionType, NodeExt,
};

/// The condition that says why a node does not respond, and since when; `None` if it is alive.
pub(super) fn verdict(now: Timestamp, node: &Node, liveness: Liveness) -> Option<NodeCondition> {
    let (status, reason, message) = match liveness {
        Liveness::Alive => return None,
        Liveness::Lost => (
            ConditionStatus::Unknown,
            LOST,
            "The node does not respond, or its certificate is not accepted.",
        ),
        Liveness::DaemonDown => (
            ConditionStatus::False,
            DAEMON_DOWN,
            "The machine responds, but its daemon does not; its containers keep running.",
        ),
        Liveness::AgentSilent => (
            ConditionStatus::False,
            AGENT_SILENT,
            "The node's daemon responds, but its agent has stopped reporting.",
        ),
    };
    let known = node.verdict().filter(|known| known.reason() == reason);
    let since = known.and_then(ConditionExt::since).unwrap_or(now);
    let type_ = CONDITION_NODE_RESPONDING.to_owned();
    let mut verdict = NodeCondition { type_, ..NodeCondition::default() };
    change_status(&mut verdict, status.as_str(), reason, message, since);
    Some(verdict)
}

/// The conditions that follow from the liveness: all Unknown for a lost node, and Ready=False
/// without daemon or agent. During the grace period, the node only gets its [`verdict`]. For a node
/// that responds, the conditions that this controller has set are reset; the others follow from the
/// node's reports.
pub(super) fn desired(
    now: Timestamp,
    node: &Node,
    liveness: Option<Liveness>,
    is_in_grace_period: bool,
) -> Vec<NodeCondition> {
    let mut all = node.conditions().to_vec();
    let Some(liveness) = liveness else { return all };
    let Some(verdict) = verdict(now, node, liveness) else {
        reset(&mut all, now);
        return all;
    };
    if !is_in_grace_period {
        publish(&mut all, &verdict, now);
    }
    // The verdict is kept after the grace period, because it says when the outage began.
    if is_in_grace_period || node.verdict().is_some() {
        conditions::replace(&mut all, verdict);
    }
    all
}

/// Puts the verdict into the conditions that Kubernetes clients read.
fn publish(all: &mut Vec<NodeCondition>, verdict: &NodeCondition, now: Timestamp) {
    // A node that has never reported has no Ready condition.
    if conditions::find(all.iter(), NodeConditionType::Ready).is_none() {
        let type_ = NodeConditionType::Ready.to_string();
        all.push(NodeCondition { type_, ..NodeCondition::default() });
    }

    let message = verdict.message.as_deref().unwrap_or_default();
    for condition in all {
        let is_outdated = if verdict.is_unknown() {
            !condition.is_unknown()
        } else {
            condition.is(NodeConditionType::Ready)
                && !(condition.is_false() && condition.reason() == verdict.reason())
        };
        if is_outdated {
            change_status(condition, verdict.status(), verdict.reason(), message, now);
        }
    }
}

fn reset(all: &mut Vec<NodeCondition>, now: Timestamp) {
    all.retain(|condition| !condition.is(CONDITION_NODE_RESPONDING));
    for condition in all.iter_mut().filter(|it| LIVENESS_REASONS.contains(&it.reason())) {
        // The other conditions are problems, such as DiskPressure.
        let healthy = ConditionStatus::from(condition.is(NodeConditionType::Ready));
        change_status(condition, healthy.as_str(), "NodeAnswers", "The node responds again.", now);
    }
}

/// Renews the transition time even if only the reason changes: pods keep serving from that time.
fn change_status(
    condition: &mut NodeCondition,
    status: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    status.clone_into(&mut condition.status);
    condition.reason = Some(reason.to_owned());
    condition.message = Some(message.to_owned());
    condition.last_transition_time = Some(Time(now));
}
