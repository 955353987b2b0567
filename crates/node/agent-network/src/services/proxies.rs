//! Chooses the addresses for `@proxy` in the setting `dns-records`. Pure.
//!
//! They are pod gateway addresses, so requests stay in the pod network. That works behind NAT, and
//! is encrypted if the cluster is.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Node;
use pontoon_agent_state::Assignments;
use pontoon_model::names::LABEL_INGRESS;
use pontoon_model::node_state::lacks_proxy;
use pontoon_model::settings::INGRESS;

use crate::node_set::NodeSet;
use crate::topology::pod_range;

/// A client that can't connect to one address tries the next.
const ADDRESSES_MAX: usize = 3;

/// A node that may serve sites. The best ones sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    /// Nodes without the label `pontoon.io/ingress` only serve if no node has the value `true`.
    is_unlabeled: bool,
    is_down: bool,
    name: String,
    gateway: Ipv4Addr,
}

impl Candidate {
    fn of(name: &str, node: &Node, is_lost: bool) -> Option<Self> {
        let label = node.metadata.labels.as_ref().and_then(|labels| labels.get(LABEL_INGRESS));
        if label.is_some_and(|value| value != "true") {
            return None;
        }
        Some(Self {
            is_unlabeled: label.is_none(),
            is_down: is_lost || lacks_proxy(node),
            name: name.to_owned(),
            gateway: pod_range(node)?.hosts().next()?,
        })
    }
}

/// The address of the node `own` if it serves sites, or else those of other nodes that do.
pub(super) fn addresses(
    known: &mut NodeSet<Candidate>,
    assignments: &Assignments,
    own: &str,
    is_lost: fn(&Node) -> bool,
    is_unreachable: impl Fn(&str) -> bool,
) -> Vec<IpAddr> {
    if !INGRESS.is_on(assignments.settings()) {
        return Vec::new();
    }
    let candidate =
        |name: &str, node: &Node| Candidate::of(name, node, name != own && is_lost(node));
    let candidates = known.update(&assignments.nodes, candidate);
    let node = assignments.node.as_ref().or_else(|| assignments.nodes.get(own));
    let local = node.and_then(|node| candidate(own, node));
    if let Some(local) = local.filter(|local| assignments.serves_ingress && !local.is_down) {
        return vec![local.gateway.into()];
    }

    let is_unlabeled = candidates.get_min().is_some_and(|first| first.is_unlabeled);
    let up = candidates.iter().take_while(|one| one.is_unlabeled == is_unlabeled && !one.is_down);
    let reachable = up.filter(|one| !is_unreachable(&one.name));
    reachable.take(ADDRESSES_MAX).map(|one| one.gateway.into()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_model::names::CONDITION_INGRESS_UNAVAILABLE;
    use serde_json::json;

    use super::*;

    /// The addresses for the node `n1`. Each node is given as its label, with `!` if its proxy
    /// lacks a port. The node `n4` is unreachable.
    fn chosen(serves_ingress: bool, nodes: &[&str]) -> Vec<String> {
        let mut assignments = Assignments { serves_ingress, ..Assignments::default() };
        for (number, text) in (1..).zip(nodes) {
            let label = text.trim_end_matches('!');
            let labels = if label.is_empty() { json!({}) } else { json!({LABEL_INGRESS: label}) };
            let status = if text.ends_with('!') { "True" } else { "False" };
            let node = json!({"metadata": {"labels": labels},
                "spec": {"podCIDR": format!("10.244.{number}.0/24")},
                "status": {"conditions": [{"type": CONDITION_INGRESS_UNAVAILABLE, "status": status}]}});
            let node = Arc::new(serde_json::from_value(node).unwrap());
            assignments.nodes.insert(format!("n{number}"), node);
        }
        let mut known = NodeSet::default();
        let found = addresses(&mut known, &assignments, "n1", |_| false, |name| name == "n4");
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_node_prefers_its_own_proxy() {
        assert_eq!(chosen(true, &["", ""]), ["10.244.1.1"]);
        assert_eq!(chosen(true, &["!", ""]), ["10.244.2.1"]);
    }

    #[test]
    fn other_nodes_are_chosen_by_label_and_health() {
        assert_eq!(chosen(false, &["false", "", "!", "", ""]), ["10.244.2.1", "10.244.5.1"]);
        assert_eq!(chosen(false, &["", "", "true"]), ["10.244.3.1"]);
        assert!(chosen(false, &["", "", "true!"]).is_empty());
    }
}
