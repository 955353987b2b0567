//! Keeps reports from changing the leader's verdict on a node that does not respond. A node that
//! the leader cannot reach may still report to another manager.

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::CONDITION_NODE_RESPONDING;
use pontoon_model::node_state::NodeExt;

pub(super) fn remove_verdict<C: ConditionExt>(conditions: &mut Option<Vec<C>>) {
    if let Some(conditions) = conditions {
        conditions.retain(|condition| !condition.is(CONDITION_NODE_RESPONDING));
    }
}

/// The reported status with the verdict in the Node object: without it, each report would start the
/// grace period again. If there is one, also returns the version that the object must still have,
/// so that the write does not bring back a verdict that the leader has just removed.
pub(super) fn with_verdict(
    reported: &NodeStatus,
    node: Option<&Node>,
) -> (NodeStatus, Option<String>) {
    let mut status = reported.clone();
    remove_verdict(&mut status.conditions);
    let Some((node, verdict)) = node.zip(node.and_then(Node::verdict)) else {
        return (status, None);
    };
    status.conditions.get_or_insert_default().push(verdict.clone());
    (status, node.metadata.resource_version.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(conditions: &Value) -> Node {
        let node =
            json!({"metadata": {"resourceVersion": "7"}, "status": {"conditions": conditions}});
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn a_report_neither_removes_nor_adds_a_verdict() {
        let ready = json!({"type": "Ready", "status": "True"});
        let verdict = json!({"type": CONDITION_NODE_RESPONDING, "status": "Unknown"});
        let alive = node(&json!([ready]));
        let lost = node(&json!([ready, verdict]));
        let status = |node: &Node| node.status.clone().unwrap();

        let kept = with_verdict(&status(&alive), Some(&lost));
        assert_eq!(kept, (status(&lost), Some("7".to_owned())));
        assert_eq!(with_verdict(&status(&lost), Some(&alive)), (status(&alive), None));
    }
}
