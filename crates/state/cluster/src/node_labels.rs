//! Decides which labels a node may set on its own Node object. As with Kubernetes' NodeRestriction,
//! a node cannot set labels that are used to keep pods away from untrusted nodes. The role label
//! comes from the node's record.

use std::collections::BTreeMap;

use pontoon_model::names::{
    LABEL_ARCH, LABEL_CONTROL_PLANE, LABEL_HOSTNAME, LABEL_INGRESS, LABEL_OS, LABEL_ZONE,
};
use pontoon_model::validate::name;

use crate::identity::NodeRole;

/// The role label of workers. `kubectl get nodes` shows such labels as the node's roles.
const LABEL_WORKER: &str = "node-role.kubernetes.io/worker";
/// Labels with a reserved prefix of Kubernetes that a node may set.
const ALLOWED: &[&str] = &[
    LABEL_HOSTNAME,
    LABEL_ARCH,
    LABEL_OS,
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    LABEL_ZONE,
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
];
/// Label prefixes of Kubernetes with which a node may set any label.
const ALLOWED_PREFIXES: &[&str] = &["node.kubernetes.io", "kubelet.kubernetes.io"];

/// Whether a node may set this label on its own Node object: any whose prefix is not reserved for
/// Kubernetes, and some whose prefix is. Never the one by which it gets the keys of Ingresses.
#[must_use]
pub fn is_allowed(label: &str) -> bool {
    let Some((prefix, _)) = label.split_once('/') else { return true };
    // The prefix is the domain or a subdomain of it.
    let is_in_domain = |domain: &str| {
        prefix == domain || prefix.strip_suffix(domain).is_some_and(|head| head.ends_with('.'))
    };
    let is_reserved = is_in_domain("kubernetes.io") || is_in_domain("k8s.io");
    (!is_reserved && label != LABEL_INGRESS)
        || ALLOWED.contains(&label)
        || ALLOWED_PREFIXES.iter().any(|allowed| is_in_domain(allowed))
}

/// Why a label is invalid, if it is.
#[must_use]
pub fn validation_error(label: &str, value: &str) -> Option<String> {
    let errors = name::qualified_name(label).into_iter().chain(name::label_value(value));
    errors.into_iter().next()
}

/// Deprecated label names that manifests still use, each with its replacement. Nodes have both.
const DEPRECATED: [(&str, &str); 2] =
    [("beta.kubernetes.io/os", LABEL_OS), ("beta.kubernetes.io/arch", LABEL_ARCH)];

/// The labels of a Node object: those reported by the node that are allowed, and that of its role.
pub fn node_object_labels(
    mut reported: BTreeMap<String, String>,
    role: NodeRole,
) -> BTreeMap<String, String> {
    reported.retain(|label, value| is_allowed(label) && validation_error(label, value).is_none());
    for (deprecated, replacement) in DEPRECATED {
        if let Some(value) = reported.get(replacement).cloned() {
            reported.insert(deprecated.to_owned(), value);
        }
    }
    reported.insert(role_label(role).to_owned(), String::new());
    reported
}

/// The labels that the node set before but no longer reports. `own_labels` is the present value of
/// the annotation `pontoon.io/own-labels`, `labels` are those that the node now has.
pub fn no_longer_reported<'a>(
    own_labels: Option<&'a str>,
    labels: &BTreeMap<String, String>,
) -> Vec<&'a str> {
    let set_before = own_labels.unwrap_or_default().split(',').filter(|label| is_allowed(label));
    set_before.filter(|label| !label.is_empty() && !labels.contains_key(*label)).collect()
}

/// The value of the annotation `pontoon.io/own-labels`, which lists the labels that a node has set
/// itself, such as `disk,zone`.
pub fn own_labels_annotation(labels: &BTreeMap<String, String>) -> String {
    let own_labels: Vec<&str> =
        labels.keys().map(String::as_str).filter(|label| is_allowed(label)).collect();
    own_labels.join(",")
}

/// The label to remove from a Node object that still shows the node's previous role.
/// `shows_manager` is whether the object has the label of managers. Afterwards, administrators may
/// label a manager as a worker, too, because charts select that label.
#[must_use]
pub fn outdated_role_label(role: NodeRole, shows_manager: bool) -> Option<&'static str> {
    match (role, shows_manager) {
        (NodeRole::Manager, false) => Some(LABEL_WORKER),
        (NodeRole::Worker, true) => Some(LABEL_CONTROL_PLANE),
        (NodeRole::Manager, true) | (NodeRole::Worker, false) => None,
    }
}

/// The label that every node of this role has. Administrators choose its value, so only its
/// presence tells the role.
#[must_use]
pub fn role_label(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Manager => LABEL_CONTROL_PLANE,
        NodeRole::Worker => LABEL_WORKER,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_cannot_set_restricted_labels() {
        for allowed in [
            "disk",
            "example.com/disk",
            "kubernetes.io/hostname",
            LABEL_ZONE,
            "node.kubernetes.io/instance-type",
            "x.node.kubernetes.io/y",
            "notkubernetes.io/x",
        ] {
            assert!(is_allowed(allowed), "{allowed}");
        }
        for restricted in [
            "node-role.kubernetes.io/control-plane",
            "node-restriction.kubernetes.io/secure",
            "a.node-restriction.kubernetes.io/x",
            "kubernetes.io/role",
            "k8s.io/x",
            "x.k8s.io/y",
            "evilnode.kubernetes.io/x",
        ] {
            assert!(!is_allowed(restricted), "{restricted}");
        }
    }

    #[test]
    fn only_labels_that_the_node_set_itself_are_removed() {
        let labels = |labels: &[&str]| -> BTreeMap<String, String> {
            labels.iter().map(|label| ((*label).to_owned(), "x".to_owned())).collect()
        };
        let labels_before =
            node_object_labels(labels(&["disk", "zone", "k8s.io/x"]), NodeRole::Worker);
        let own_labels = own_labels_annotation(&labels_before);
        assert_eq!(own_labels, "disk,zone");
        let labels_now = node_object_labels(labels(&["zone"]), NodeRole::Worker);
        assert_eq!(no_longer_reported(Some(&own_labels), &labels_now), ["disk"]);
        assert_eq!(
            no_longer_reported(Some("kubernetes.io/role,disk"), &labels_now),
            ["disk"],
            "a node cannot have set the other one"
        );
        assert_eq!(no_longer_reported(None, &labels_now), Vec::<&str>::new());
    }

    #[test]
    fn invalid_labels_are_dropped() {
        let reported = ["not a label", "good"].map(|label| (label.to_owned(), "x".to_owned()));
        let labels = node_object_labels(reported.into(), NodeRole::Worker);
        assert_eq!(own_labels_annotation(&labels), "good");
    }

    #[test]
    fn renamed_labels_are_set_under_both_names() {
        let labels = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect()
        };
        let reported = labels(&[("kubernetes.io/os", "linux"), ("kubernetes.io/arch", "arm64")]);
        let mut expected = reported.clone();
        expected.extend(labels(&[
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", "arm64"),
            ("node-role.kubernetes.io/worker", ""),
        ]));
        assert_eq!(node_object_labels(reported, NodeRole::Worker), expected);
    }

    #[test]
    fn the_role_label_comes_from_the_record() {
        let labels = |label: &str| BTreeMap::from([(label.to_owned(), String::new())]);
        let worker = node_object_labels(labels(LABEL_CONTROL_PLANE), NodeRole::Worker);
        assert_eq!(worker, labels("node-role.kubernetes.io/worker"));
        let manager =
            node_object_labels(labels("node-role.kubernetes.io/worker"), NodeRole::Manager);
        assert_eq!(manager, labels(LABEL_CONTROL_PLANE));
    }
}
