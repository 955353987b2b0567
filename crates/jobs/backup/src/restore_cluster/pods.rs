//! What becomes of the objects that tie work to the lost nodes. Pure.

use jiff::Timestamp;
use pontoon_codec::Codec;
use pontoon_model::names::LABEL_DOCKER_CONTAINER;
use serde_json::{Value, json};

/// Takes a pod off its node, so that the scheduler places it again at once. It keeps its name, its
/// owner and its addresses in networks, and comes back even if it has no controller. A pod that
/// belongs to its node is deleted instead.
pub(super) fn unbind(pod: &mut Value, now: Timestamp) {
    let typed = k8s_openapi::api::core::v1::Pod::from_json_value(pod);
    if typed.is_ok_and(|pod| pontoon_model::pod_state::PodExt::is_finished(&pod)) {
        return;
    }
    let Some(spec) = pod["spec"].as_object_mut() else { return };
    if spec.remove("nodeName").is_none() {
        return;
    }
    spec.remove("ephemeralContainers");
    pod["status"] = json!({"phase": "Pending", "qosClass": pod["status"]["qosClass"]});

    let metadata = &pod["metadata"];
    let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    let is_of_node = owners.any(|owner| owner["kind"] == "DaemonSet")
        || metadata["labels"].get(LABEL_DOCKER_CONTAINER).is_some();
    if is_of_node {
        begin_deletion(pod, now);
    }
}

/// Controllers do the rest, and release what the object has reserved.
pub(super) fn begin_deletion(object: &mut Value, now: Timestamp) {
    let metadata = &mut object["metadata"];
    if metadata.get("deletionTimestamp").is_none() {
        metadata["deletionTimestamp"] = json!(format!("{now:.0}"));
        metadata["deletionGracePeriodSeconds"] = json!(0);
    }
}

/// Whether a label of a lost node goes to the node that takes its place. Those that describe the
/// machine, its role or its location do not.
pub(super) fn is_inherited(label: &str) -> bool {
    let (prefix, name) = label.split_once('/').unwrap_or(("", label));
    if prefix == "node-role.kubernetes.io" {
        return !["control-plane", "worker"].contains(&name);
    }
    !prefix.ends_with("kubernetes.io")
        && !prefix.ends_with("k8s.io")
        && !prefix.contains("topology")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_wait_for_a_node_unless_they_are_done_or_belong_to_one() {
        for (owner, phase, expected) in [
            ("StatefulSet", "Running", (None, "Pending", false)),
            ("Job", "Succeeded", (Some("a"), "Succeeded", false)),
            ("DaemonSet", "Running", (None, "Pending", true)),
        ] {
            let owner = json!({"apiVersion": "v1", "kind": owner, "name": "o", "uid": "o"});
            let mut pod = json!({
                "metadata": {"name": "p", "ownerReferences": [owner]},
                "spec": {"nodeName": "a", "containers": []},
                "status": {"phase": phase},
            });
            unbind(&mut pod, Timestamp::UNIX_EPOCH);

            let is_deleted = pod["metadata"]["deletionTimestamp"].is_string();
            let (node, phase) = (pod["spec"]["nodeName"].as_str(), pod["status"]["phase"].as_str());
            assert_eq!((node, phase.unwrap(), is_deleted), expected);
        }
    }

    #[test]
    fn labels_of_the_machine_are_not_inherited() {
        for label in ["data", "example.com/tier", "node-role.kubernetes.io/db"] {
            assert!(is_inherited(label), "{label}");
        }
        for label in ["kubernetes.io/hostname", "node-role.kubernetes.io/worker", "topology.x/node"]
        {
            assert!(!is_inherited(label), "{label}");
        }
    }
}
