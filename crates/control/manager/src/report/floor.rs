//! Marks a node whose version is too old to get assignments.
//!
//! Its reports are still accepted, so its running pods keep their status, their traffic and their
//! lease. A lease that has ended only restarts with assignments, so those pods stay stopped until
//! the node is upgraded. They don't fail over either: a report doesn't say whether it renewed the
//! lease, and refusing reports would stop the pods of every such node.

use k8s_openapi::api::core::v1::NodeStatus;
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::VERSION_TOO_OLD;
use pontoon_model::node_state::{NodeConditionType, can_run_pods_with};
use pontoon_model::version::{OLDEST_RELEASE, unsupported_release};

/// Makes such a node not ready, for a reason that keeps new pods away and evicts none.
pub(super) fn mark_if_too_old(status: &mut NodeStatus) {
    let version = status.node_info.as_ref().map(|info| info.kubelet_version.as_str());
    let Some(release) = version.and_then(unsupported_release) else { return };
    // A node that can't run its pods must still lose them.
    let conditions = status.conditions.as_mut().filter(|all| can_run_pods_with(all));
    let mut conditions = conditions.into_iter().flatten();
    let ready = conditions.find(|condition| condition.type_ == NodeConditionType::Ready.as_str());
    let Some(ready) = ready else { return };

    ready.status = ConditionStatus::False.as_str().to_owned();
    ready.reason = Some(VERSION_TOO_OLD.to_owned());
    ready.message = Some(format!(
        "the node runs Pontoon {release}, but the managers need {OLDEST_RELEASE} or later. It gets \
         no new pods, routes or settings. Running pods are left alone, but pods that stop, such as \
         after a reboot or a long outage of the managers, may neither restart nor move to another \
         node; install the managers' version of Pontoon on it"
    ));
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use pontoon_model::conditions::ConditionExt;
    use pontoon_model::node_state::NodeExt;
    use pontoon_model::version::kubernetes_version;
    use serde_json::json;

    use super::*;

    fn marked(release: &str, ready: &str) -> Node {
        let status = json!({
            "nodeInfo": {"kubeletVersion": kubernetes_version(release)},
            "conditions": [{"type": "Ready", "status": ready, "reason": "Reported"}],
        });
        let mut status = serde_json::from_value(status).unwrap();
        mark_if_too_old(&mut status);
        Node { status: Some(status), ..Node::default() }
    }

    #[test]
    fn an_old_node_keeps_its_pods_and_gets_no_new_ones() {
        assert!(marked("0.6.0", "True").is_ready());

        let old = marked("0.5.0", "True");
        assert!(!old.is_ready() && old.can_run_pods());
        assert_eq!(old.ready_condition().unwrap().reason(), VERSION_TOO_OLD);
        let message = old.ready_condition().unwrap().message.as_deref().unwrap();
        assert!(message.contains("0.5.0") && message.contains("neither restart nor move"));

        assert!(!marked("0.5.0", "False").can_run_pods());
    }
}
