//! Whether a pod waits for a node, and which changes may end the wait.

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::pod_state::{PodConditionType, PodExt};
use pontoon_scheduler::other_scheduler;

/// Whether this scheduler must schedule a pod.
pub(super) fn is_pending(pod: &Pod) -> bool {
    needs_node(pod) && other_scheduler(pod).is_none()
}

/// The other scheduler that a pod waits for, until that one binds it or says why it cannot.
pub(super) fn awaited_scheduler(pod: &Pod) -> Option<&str> {
    other_scheduler(pod).filter(|_| needs_node(pod) && unschedulable_condition(pod).is_none())
}

fn needs_node(pod: &Pod) -> bool {
    pod.is_active() && pod.spec.is_some() && pod.node_name().is_none()
}

/// Whether a pod can become schedulable because another one is bound or gets other labels.
pub(super) fn depends_on_pods(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| {
        let affinity = spec.affinity.as_ref();
        affinity.is_some_and(|a| a.pod_affinity.is_some() || a.pod_anti_affinity.is_some())
            || spec.topology_spread_constraints.as_ref().is_some_and(|all| !all.is_empty())
    })
}

/// The condition that says why a pod is unschedulable.
pub(super) fn unschedulable_condition(pod: &Pod) -> Option<&PodCondition> {
    pod.condition(PodConditionType::Scheduled).filter(|condition| condition.is_false())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value, status: Value) -> Pod {
        let text = json!({"metadata": {}, "spec": spec, "status": status}).to_string();
        serde_json::from_slice(text.as_bytes()).unwrap()
    }

    #[test]
    fn only_affinity_and_spreading_depend_on_other_pods() {
        let depends = |spec| depends_on_pods(&pod(spec, json!({})));
        assert!(depends(json!({"affinity": {"podAffinity": {}}})));
        assert!(depends(json!({"affinity": {"podAntiAffinity": {}}})));
        assert!(depends(json!({"topologySpreadConstraints": [{"topologyKey": "zone"}]})));
        assert!(!depends(json!({"affinity": {"nodeAffinity": {}}})));
        assert!(!depends(json!({"topologySpreadConstraints": []})));
    }

    #[test]
    fn a_pod_is_left_to_the_scheduler_that_it_names() {
        for name in [json!(null), json!(""), json!("default-scheduler")] {
            let own = pod(json!({"schedulerName": name}), json!({}));
            assert!(is_pending(&own));
            assert_eq!(awaited_scheduler(&own), None);
        }

        let other = pod(json!({"schedulerName": "other"}), json!({}));
        assert!(!is_pending(&other));
        assert_eq!(awaited_scheduler(&other), Some("other"));

        let bound = pod(json!({"schedulerName": "other", "nodeName": "a"}), json!({}));
        assert_eq!(awaited_scheduler(&bound), None);
    }

    #[test]
    fn the_last_reason_is_read_from_the_status() {
        let reason = |status: &str| {
            let condition = json!({"type": "PodScheduled", "status": status, "message": "full"});
            let pod = pod(json!({}), json!({"conditions": [condition]}));
            unschedulable_condition(&pod).and_then(|condition| condition.message.clone())
        };
        assert_eq!((reason("False").as_deref(), reason("True")), (Some("full"), None));
    }
}
