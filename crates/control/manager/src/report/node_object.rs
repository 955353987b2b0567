//! Writes what a node reports about itself to its Node object.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_cache::Key;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::node_labels;
use pontoon_model::conditions;
use pontoon_model::names::{
    ANNOTATION_OWN_LABELS, ANNOTATION_PATH_OFFER, ANNOTATION_PATH_REPORT, MANAGER_NODE,
};
use pontoon_model::node_paths::CURRENT_MARK;
use pontoon_model::node_state::NodeExt;
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use pontoon_model::{quantity, resource};
use serde_json::{Value, json};

use super::verdict::with_verdict;
use super::{BUILT_IN, HEARTBEAT_SECONDS, OwnAnnotation, ReportHandler, Reporter};

impl ReportHandler {
    /// Updates the Node object: labels, annotations and status. Creates it if it does not exist.
    pub(super) async fn apply_node_status(
        &self,
        reporter: Reporter<'_>,
        status: &NodeStatus,
        reported_labels: BTreeMap<String, String>,
        reported_annotations: &BTreeMap<String, String>,
    ) -> Result<(), Status> {
        let node = reporter.name;
        let labels = node_labels::node_object_labels(reported_labels, reporter.role);
        let own_labels = own_labels_annotation(&labels, reported_annotations);
        let key = Key::new(resource::NODES, None, node);
        let cached = self.view.read().entry(&key).cloned();
        let cached_node = cached.as_ref().and_then(|entry| entry.get::<Node>());
        let (status, version) = with_verdict(status, cached_node.map(AsRef::as_ref));
        let is_unchanged = cached_node.is_some_and(|cached| needs_no_write(cached, &status));
        let existing = match cached {
            Some(cached) => Some(cached.object.clone()),
            None => self.stored_node(node).await?,
        };
        // The annotations to write. In a merge patch, null removes one.
        let mut annotations = json!({ ANNOTATION_OWN_LABELS: own_labels });
        let mut has_new_annotations = false;
        for OwnAnnotation { key, accept } in self.annotations.iter().chain(&BUILT_IN) {
            let current =
                existing.as_ref().and_then(|existing| existing.meta.annotations.get(*key));
            let accepted = reported_annotations.get(*key).and_then(|value| accept(value));
            if current != accepted.as_ref() {
                annotations[*key] = json!(accepted);
                has_new_annotations = true;
            }
        }
        // A full store must not refuse a new condition or report, and the node's heartbeat with it.
        let (objects, options) = (self.objects.with_reserve(), WriteOptions::by(MANAGER_NODE));
        let existing = match existing {
            Some(existing) => existing,
            None => {
                let body = json!({
                    "apiVersion": "v1", "kind": "Node",
                    "metadata": {
                        "name": node, "labels": labels, "annotations": annotations,
                    },
                    "status": status_for_other_nodes(&status),
                });
                match self.objects.create(resource::NODES, None, body, &options).await {
                    Ok(created) => created,
                    Err(status) if status.is_already_exists() => {
                        self.objects.get(resource::NODES, None, node).await?
                    }
                    Err(status) => return Err(status),
                }
            }
        };
        let has_new_own_labels =
            existing.meta.annotations.get(ANNOTATION_OWN_LABELS) != Some(&own_labels);
        let label_patch = label_patch(&existing, &labels, reporter.role);
        if has_new_annotations || has_new_own_labels || changes_labels(&existing, &label_patch) {
            let meta = json!({ "labels": label_patch, "annotations": annotations });
            let patch = pontoon_apiserver::Patch::Merge(json!({ "metadata": meta }));
            objects.patch(resource::NODES, None, node, &patch, WrittenPart::None, &options).await?;
        }
        if is_unchanged {
            return Ok(());
        }
        let status = with_transition_times(&status, existing.typed::<Node>().ok().as_ref());
        let metadata = ObjectMeta {
            name: Some(node.to_owned()),
            resource_version: version,
            ..ObjectMeta::default()
        };
        let body =
            json!({ "apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status });
        let updated = objects
            .update(resource::NODES, None, node, body, WrittenPart::Status, &options)
            .await?;
        self.view.apply_written(updated);
        Ok(())
    }

    /// The Node object in the store, if it exists.
    async fn stored_node(&self, name: &str) -> Result<Option<Object>, Status> {
        match self.objects.get(resource::NODES, None, name).await {
            Ok(object) => Ok(Some(object)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(status),
        }
    }
}

/// What other nodes read of a status. A new Node has it, so that they need not all get it again.
fn status_for_other_nodes(status: &NodeStatus) -> NodeStatus {
    let NodeStatus { addresses, daemon_endpoints, node_info, .. } = status.clone();
    NodeStatus { addresses, daemon_endpoints, node_info, ..NodeStatus::default() }
}

fn own_labels_annotation(
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> String {
    let has_paths = annotations.contains_key(ANNOTATION_PATH_OFFER)
        || annotations.contains_key(ANNOTATION_PATH_REPORT);
    node_labels::own_labels_annotation(labels) + if has_paths { CURRENT_MARK } else { "" }
}

/// The merge patch that gives a Node object these labels. Null removes a label: that of the previous
/// role, or one that the node has set before but no longer reports. The label of its own role is
/// only added, so that it keeps the value that an administrator gave it.
fn label_patch(existing: &Object, labels: &BTreeMap<String, String>, role: NodeRole) -> Value {
    let mut patch = json!(labels);
    let role_label = node_labels::role_label(role);
    if existing.meta.labels.contains_key(role_label)
        && let Some(patch) = patch.as_object_mut()
    {
        patch.remove(role_label);
    }

    let mut remove = |label: &str| {
        if existing.meta.labels.contains_key(label) {
            patch[label] = Value::Null;
        }
    };
    let shows_manager =
        existing.meta.labels.contains_key(node_labels::role_label(NodeRole::Manager));
    node_labels::outdated_role_label(role, shows_manager).into_iter().for_each(&mut remove);
    let own_labels = existing.meta.annotations.get(ANNOTATION_OWN_LABELS).map(String::as_str);
    node_labels::no_longer_reported(own_labels, labels).into_iter().for_each(remove);
    patch
}

/// Whether a merge patch of the labels has any effect on the object.
fn changes_labels(existing: &Object, label_patch: &Value) -> bool {
    let is_applied = |(label, value): (&String, &Value)| {
        existing.meta.labels.get(label).map(String::as_str) == value.as_str()
    };
    !label_patch.as_object().is_some_and(|patch| patch.iter().all(is_applied))
}

/// Whether the reported status differs from that of the Node object only in its times, and the
/// heartbeat in the object is recent enough.
fn needs_no_write(node: &Node, reported: &NodeStatus) -> bool {
    let Some(written) = &node.status else { return false };
    let last_heartbeat = |status: &NodeStatus| {
        let times =
            status.conditions.iter().flatten().filter_map(|c| c.last_heartbeat_time.as_ref());
        times.map(|time| time.0.as_second()).max()
    };
    let heartbeats = last_heartbeat(reported).zip(last_heartbeat(written));
    // After the node's clock was set back, its heartbeats must not seem to stop.
    if !heartbeats.is_some_and(|(new, old)| (0..HEARTBEAT_SECONDS).contains(&(new - old))) {
        return false;
    }
    let (old, new) = (without_times(written), without_times(reported));
    old == new || {
        // The write would keep what others have added to the status, and store 2097152Ki as 2Gi.
        let (old, mut new) = (json!({ "status": old }), json!({ "status": new }));
        resource::NODES.strategy.prepare_for_status_update(&mut new, &old);
        quantity::canonicalize(resource::NODES, &mut new, Some(&old));
        new == old
    }
}

/// The reported status with the times at which its conditions changed in the Node object. The node
/// does not know that the leader has found it lost, nor what it reported before a restart.
fn with_transition_times(reported: &NodeStatus, node: Option<&Node>) -> NodeStatus {
    let written = node.map(Node::conditions).unwrap_or_default();
    let mut status = reported.clone();
    for new in status.conditions.iter_mut().flatten() {
        let Some(old) = conditions::find(written, &new.type_) else {
            continue;
        };
        let unchanged = old.last_transition_time.clone().filter(|_| old.status == new.status);
        new.last_transition_time = unchanged.or_else(|| Some(Time(Timestamp::now())));
    }
    status
}

/// The status without the heartbeat and transition times.
fn without_times(status: &NodeStatus) -> NodeStatus {
    let mut status = status.clone();
    for condition in status.conditions.iter_mut().flatten() {
        (condition.last_heartbeat_time, condition.last_transition_time) = (None, None);
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_a_node_no_longer_reports_are_removed() {
        let existing = json!({"metadata": {"name": "here",
            "labels": {"disk": "ssd", "zone": "a", "node-role.kubernetes.io/worker": "", "team": "x"},
            "annotations": {ANNOTATION_OWN_LABELS: "disk,zone"}}});
        let existing = Object::from_value(resource::NODES, existing, 1).unwrap();
        let labels = |zone: &str| {
            let reported = BTreeMap::from([("zone".to_owned(), zone.to_owned())]);
            node_labels::node_object_labels(reported, NodeRole::Worker)
        };
        // The label `team` was set by an administrator, and is kept.
        let patch = label_patch(&existing, &labels("b"), NodeRole::Worker);
        assert_eq!(patch, json!({"disk": null, "zone": "b"}));
        assert!(changes_labels(&existing, &patch));
        let unchanged = json!({"zone": "a", "node-role.kubernetes.io/worker": ""});
        assert!(!changes_labels(&existing, &unchanged));
    }

    #[test]
    fn a_role_label_keeps_its_value_while_the_node_has_the_role() {
        let [manager, worker] = [NodeRole::Manager, NodeRole::Worker].map(node_labels::role_label);
        let existing = json!({"metadata": {"name": "here", "labels": {manager: "true"}}});
        let existing = Object::from_value(resource::NODES, existing, 1).unwrap();
        let patch = |role: NodeRole| {
            label_patch(&existing, &node_labels::node_object_labels(BTreeMap::new(), role), role)
        };
        assert!(!changes_labels(&existing, &patch(NodeRole::Manager)));
        assert_eq!(patch(NodeRole::Worker), json!({manager: null, worker: ""}));
    }

    #[test]
    fn the_worker_label_goes_with_a_promotion_but_may_be_added_to_a_manager() {
        let [manager, worker] = [NodeRole::Manager, NodeRole::Worker].map(node_labels::role_label);
        let patch = |labels: Value| {
            let existing = json!({"metadata": {"name": "here", "labels": labels}});
            let existing = Object::from_value(resource::NODES, existing, 1).unwrap();
            let reported = node_labels::node_object_labels(BTreeMap::new(), NodeRole::Manager);
            label_patch(&existing, &reported, NodeRole::Manager)
        };
        assert_eq!(patch(json!({worker: ""})), json!({manager: "", worker: null}));
        assert_eq!(patch(json!({manager: "", worker: ""})), json!({}));
    }

    #[test]
    fn a_report_is_written_unless_only_its_times_are_new() {
        let status = |heartbeat: &str, capacity: Value| {
            let condition =
                json!({"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat});
            json!({"conditions": [condition], "capacity": capacity, "allocatable": capacity})
        };
        let reported = status("2026-11-23T10:00:10Z", json!({"cpu": "2000m"}));
        let reported: NodeStatus = serde_json::from_value(reported).unwrap();
        let needs_no_write = |written: Value| {
            let node = json!({"metadata": {"name": "here"}, "status": written});
            needs_no_write(&serde_json::from_value(node).unwrap(), &reported)
        };
        let before = "2026-11-23T10:00:00Z";
        assert!(needs_no_write(status(before, json!({"cpu": "2"}))));
        assert!(!needs_no_write(status(before, json!({"cpu": "1"}))));
        assert!(!needs_no_write(status("2026-11-23T09:00:00Z", json!({"cpu": "2"}))));
        // An administrator has added a resource, which is not allocatable yet.
        let mut extended = status(before, json!({"cpu": "2", "example.com/license": "3"}));
        assert!(needs_no_write(extended.clone()));
        extended["allocatable"] = json!({"cpu": "2"});
        assert!(!needs_no_write(extended));
    }

    #[test]
    fn transition_times_are_those_of_the_node_object() {
        let status = |ready: &str, time: &str| json!({"conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": time}]});
        let (start, outage) = ("2020-01-01T00:00:00Z", "2021-01-01T00:00:00Z");
        let reported: NodeStatus = serde_json::from_value(status("True", start)).unwrap();
        let written = |ready: &str| {
            let node = json!({"metadata": {}, "status": status(ready, outage)});
            let node: Node = serde_json::from_value(node).unwrap();
            let conditions = with_transition_times(&reported, Some(&node)).conditions.unwrap();
            conditions[0].last_transition_time.clone().unwrap().0
        };
        assert_eq!(written("True"), outage.parse().unwrap());
        assert!(written("Unknown") > outage.parse().unwrap());
    }
}
