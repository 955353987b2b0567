//! Nodes.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Taint};
use serde_json::Value;

use crate::conditions::ConditionExt;
use crate::names::LABEL_NODE_ROLE_PREFIX;
use crate::node_state::{NodeConditionType, is_extended_resource};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{NONE, UNKNOWN, condition, flag, list, or_none, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, string, wide};
use crate::resource::{Admission, Resource, Subresource, Typed, resource, status, typed};
use crate::validate::name::{label_value, qualified_name};
use crate::validate::{ErrorList, FieldPath, SPEC, check_quantity};

/// The resource `nodes`.
pub const NODES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["no"],
    namespaced: false,
    subresources: &[
        Subresource {
            name: "proxy",
            kind: "NodeProxyOptions",
            group: "",
            version: "v1",
            verbs: &["get"],
        },
        status("", "v1", "Node"),
    ],
    selectable_fields: &["spec.unschedulable"],
    admission: &[Admission::PodRange],
    merge: &MergeType {
        name: "Node",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType { name: "NodeSpec", fields: &[MergeField::set("podCIDRs")] },
            ),
            MergeField::of(
                "status",
                &MergeType {
                    name: "NodeStatus",
                    fields: &[
                        MergeField::by("conditions", "type"),
                        MergeField::by("addresses", "type"),
                    ],
                },
            ),
        ],
    },
    quantities: &[&["status", "capacity", "*"], &["status", "allocatable", "*"]],
    printer: PRINTER,
    strategy: typed::<Node>(),
    ..resource!("", "v1", "Node", "node", "nodes")
};

const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("Status", "Whether the node can run pods."),
        string("Roles", "What the node is for."),
        AGE,
        string("Version", "Version of the software on the node."),
        wide("Internal-IP", "Address of the node in the cluster."),
        wide("External-IP", "Address of the node for others."),
        wide("OS-Image", "The node's operating system."),
        wide("Kernel-Version", "The node's kernel."),
        wide("Container-Runtime", "What runs the containers."),
    ],
    cells: |node, now| {
        vec![
            name(node),
            node_status(node).into(),
            roles(node).into(),
            age(node, now),
            text(node, "/status/nodeInfo/kubeletVersion").into(),
            address(node, "InternalIP").into(),
            address(node, "ExternalIP").into(),
            text_or(node, "/status/nodeInfo/osImage", UNKNOWN).into(),
            text_or(node, "/status/nodeInfo/kernelVersion", UNKNOWN).into(),
            text_or(node, "/status/nodeInfo/containerRuntimeVersion", UNKNOWN).into(),
        ]
    },
    row_conditions: |_| None,
};

/// The STATUS column: `Ready,SchedulingDisabled`.
fn node_status(node: &Value) -> String {
    let ready = condition(node, NodeConditionType::Ready).map(Value::is_true);
    let mut words = vec![match ready {
        Some(true) => "Ready",
        Some(false) => "NotReady",
        None => "Unknown",
    }];
    if flag(node, "/spec/unschedulable") {
        words.push("SchedulingDisabled");
    }
    words.join(",")
}

/// The roles from the node's labels: `control-plane`.
fn roles(node: &Value) -> String {
    let labels = node.pointer("/metadata/labels").and_then(Value::as_object);
    let mut roles: Vec<&str> = labels
        .into_iter()
        .flatten()
        .filter_map(|(key, value)| match key.strip_prefix(LABEL_NODE_ROLE_PREFIX) {
            Some(role) if !role.is_empty() => Some(role),
            None if key == "kubernetes.io/role" => value.as_str(),
            _ => None,
        })
        .collect();
    roles.sort_unstable();
    roles.dedup();
    or_none(roles.join(","))
}

fn address<'n>(node: &'n Value, address_type: &str) -> &'n str {
    let address = list(node, "/status/addresses").iter().find(|a| text(a, "/type") == address_type);
    address.map_or(NONE, |address| text(address, "/address"))
}

impl Typed for Node {
    const RESOURCE: &'static Resource = NODES;

    /// Keeps the resources that an administrator has added to the capacity, such as licenses, and
    /// makes them allocatable, as a kubelet does. Those of device plugins are in the report.
    fn prepare_for_status_update(new: &mut Value, old: &Value) {
        crate::csi::keep_volume_lists(new, old);
        let capacity = old["status"]["capacity"].as_object().into_iter().flatten();
        for (name, amount) in capacity.filter(|(name, _)| is_extended_resource(name)) {
            if !new["status"]["capacity"][name].is_null() {
                continue;
            }
            for field in ["capacity", "allocatable"] {
                new["status"][field][name] = amount.clone();
            }
        }
    }

    fn validate(&self, errors: &mut ErrorList) {
        let taints = self.spec.as_ref().and_then(|s| s.taints.as_ref());
        let mut seen = BTreeSet::new();
        for (i, taint) in taints.into_iter().flatten().enumerate() {
            let list = SPEC.child("taints");
            let at = list.index(i);
            check_taint(&at, taint, errors);
            if !seen.insert((&taint.key, &taint.effect)) {
                errors.duplicate(&at, taint);
            }
        }
        let status = FieldPath::root("status");
        let resource_lists = self
            .status
            .as_ref()
            .map(|s| [("capacity", &s.capacity), ("allocatable", &s.allocatable)]);
        for (field, list) in resource_lists.into_iter().flatten() {
            for (name, amount) in list.iter().flatten() {
                let at = status.child(field);
                check_quantity(&at.key(name), &amount.0, errors);
            }
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        let pod_cidr = |node: &Self| node.spec.as_ref().and_then(|s| s.pod_cidr.clone());
        if let Some(old_cidr) = pod_cidr(old).filter(|cidr| !cidr.is_empty())
            && pod_cidr(self).as_ref() != Some(&old_cidr)
        {
            let why = "node updates may not change podCIDR except from \"\" to valid";
            errors.forbidden(&SPEC.child("podCIDRs"), why);
        }
    }
}

fn check_taint(at: &FieldPath<'_>, taint: &Taint, errors: &mut ErrorList) {
    errors.all_invalid(&at.child("key"), &taint.key, qualified_name(&taint.key));
    let value = taint.value.as_deref().unwrap_or_default();
    errors.all_invalid(&at.child("value"), value, label_value(value));
    let effects = &["NoSchedule", "PreferNoSchedule", "NoExecute"];
    if taint.effect.is_empty() {
        errors.required(&at.child("effect"), "");
    } else {
        errors.one_of(&at.child("effect"), &taint.effect, effects);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_report_keeps_the_resources_that_an_administrator_has_added() {
        let capacity = json!({"cpu": "2", "pontoon.io/volumes": "9Mi", "example.com/license": "3"});
        let old = json!({"status": {"capacity": capacity, "allocatable": {"cpu": "2"}}});
        let reported = json!({"cpu": "4", "pontoon.io/volumes": "8Mi"});
        let mut new = json!({"status": {"capacity": reported, "allocatable": reported}});
        Node::prepare_for_status_update(&mut new, &old);
        let expected = json!({"cpu": "4", "pontoon.io/volumes": "8Mi", "example.com/license": "3"});
        assert_eq!(new["status"]["capacity"], expected);
        assert_eq!(new["status"]["allocatable"], expected);
    }

    #[test]
    fn a_report_changes_the_resources_of_device_plugins() {
        let status = |all: &str, healthy: &str| json!({"status": {"capacity": {"a.io/gpu": all}, "allocatable": {"a.io/gpu": healthy}}});
        let mut new = status("3", "1");
        Node::prepare_for_status_update(&mut new, &status("2", "2"));
        assert_eq!(new, status("3", "1"));
    }
}
