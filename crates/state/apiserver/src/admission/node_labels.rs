//! The admission step that refuses a change to a node's labels if it wouldn't last: the node's next
//! report would undo it, or another label would hide it.

use std::collections::BTreeMap;

use pontoon_model::names::{
    ANNOTATION_DOCKER_LABELS, ANNOTATION_OWN_LABELS, LABEL_ARCH, LABEL_CONTROL_PLANE,
    LABEL_HOSTNAME, LABEL_NODE_ROLE_PREFIX, LABEL_OS,
};
use pontoon_model::resource::NODES;
use pontoon_model::status::Status;
use serde_json::Value;

/// Checks a user's change to the labels of a Node object.
///
/// # Errors
/// 403, with the label and the way to change it.
pub fn check_node_labels(name: &str, new: &Value, old: &Value) -> Result<(), Status> {
    let refusal = reported_label(name, new, old).or_else(|| hidden_label(name, new, old));
    refusal.map_or(Ok(()), |why| Err(Status::forbidden(NODES, name, &why)))
}

fn label<'n>(node: &'n Value, key: &str) -> Option<&'n str> {
    node["metadata"]["labels"][key].as_str()
}

fn annotation<'n>(node: &'n Value, key: &str) -> Option<&'n str> {
    node["metadata"]["annotations"][key].as_str()
}

/// Why the node's next report would undo the change.
fn reported_label(name: &str, new: &Value, old: &Value) -> Option<String> {
    // Without the annotation, no node reports to this object.
    let own_labels = annotation(old, ANNOTATION_OWN_LABELS)?;

    let is_manager = label(old, LABEL_CONTROL_PLANE).is_some();
    if is_manager != label(new, LABEL_CONTROL_PLANE).is_some() {
        let (role, command) =
            if is_manager { ("manager", "demote") } else { ("worker", "promote") };
        return Some(format!(
            "the label {LABEL_CONTROL_PLANE} marks managers, and {name} is a {role}. To change its \
             role, run `pontoon node {command} {name}`"
        ));
    }
    let worker = format!("{LABEL_NODE_ROLE_PREFIX}worker");
    if !is_manager && label(old, &worker).is_some() && label(new, &worker).is_none() {
        return Some(format!(
            "every worker has the label {worker}. To make {name} a manager, run `pontoon node \
             promote {name}`"
        ));
    }

    let changed = own_labels.split(',').find(|key| label(new, key) != label(old, key))?;
    let is_detected =
        [LABEL_HOSTNAME, LABEL_OS, LABEL_ARCH].contains(&changed.trim_start_matches("beta."));
    Some(match is_detected {
        true => format!("the label {changed} describes the server, so you can't change it"),
        false => format!(
            "the label {changed} comes from the node's --label option. Change or remove that \
             option on {name}, or use another label"
        ),
    })
}

/// Why placement constraints wouldn't see a new value: they prefer Docker's free-text labels.
fn hidden_label(name: &str, new: &Value, old: &Value) -> Option<String> {
    let of_docker: BTreeMap<String, String> =
        serde_json::from_str(annotation(new, ANNOTATION_DOCKER_LABELS)?).ok()?;
    let is_set = |key: &&String| label(new, key).is_some() && label(new, key) != label(old, key);
    let key = of_docker.keys().find(is_set)?;
    Some(format!(
        "the label {key} has a value that only the Docker API can store. Remove it first with \
         `docker node update --label-rm {key} {name}`"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const WORKER: &str = "node-role.kubernetes.io/worker";

    /// The refusal of a change to one label, on a node with this role label.
    fn refusal(role: &str, key: &str, value: Option<&str>) -> Option<String> {
        let old = json!({"metadata": {
            "labels": {role: "", LABEL_OS: "linux", "disk": "ssd", "team": "a"},
            "annotations": {
                ANNOTATION_OWN_LABELS: "disk,kubernetes.io/os,+paths",
                ANNOTATION_DOCKER_LABELS: r#"{"note": "two words"}"#,
            },
        }});
        let mut new = old.clone();
        new["metadata"]["labels"][key] = json!(value);
        check_node_labels("a", &new, &old).err().map(|status| status.message)
    }

    #[test]
    fn changes_that_last_are_accepted() {
        for (role, key, value) in [
            (LABEL_CONTROL_PLANE, WORKER, Some("")),
            (LABEL_CONTROL_PLANE, LABEL_CONTROL_PLANE, Some("true")),
            (WORKER, WORKER, Some("true")),
            (WORKER, "team", None),
            (WORKER, "disk", Some("ssd")),
        ] {
            assert_eq!(refusal(role, key, value), None, "{key}");
        }
    }

    #[test]
    fn changes_that_would_not_last_are_refused() {
        for (role, key, value, reason) in [
            (WORKER, LABEL_CONTROL_PLANE, Some(""), "pontoon node promote a"),
            (LABEL_CONTROL_PLANE, LABEL_CONTROL_PLANE, None, "pontoon node demote a"),
            (WORKER, WORKER, None, "every worker"),
            (WORKER, LABEL_OS, Some("windows"), "describes the server"),
            (WORKER, "disk", Some("hdd"), "--label option"),
            (WORKER, "disk", None, "--label option"),
            (WORKER, "note", Some("one"), "--label-rm note a"),
        ] {
            let refusal = refusal(role, key, value).unwrap();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }
}
