//! Finds `Network`s whose subnet overlaps a network that a node can reach. New subnets avoid those
//! networks, but a node or a route can be added later, and users can choose their own subnets.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use pontoon_manager::view::View;
use pontoon_model::host_networks::{HostNetworks, overlap};
use pontoon_model::names::ANNOTATION_DOCKER_NAME;
use pontoon_model::networks::OverlayNetwork;
use pontoon_model::resource::{NETWORKS, NODES};

/// The most overlaps that the problem names.
const NAMED_MAX: usize = 3;

/// The problem's message, if any subnet overlaps.
pub(super) fn problem(view: &View) -> Option<String> {
    // The objects are decoded after the view is unlocked.
    let entries = |resource| -> Vec<_> {
        view.read().entries(resource, None).map(|(_, entry)| Arc::clone(entry)).collect()
    };
    let networks: Vec<OverlayNetwork> =
        entries(NETWORKS).iter().filter_map(|entry| entry.object.typed().ok()).collect();
    if networks.is_empty() {
        return None;
    }
    let nodes = entries(NODES);
    describe(&networks, nodes.iter().filter_map(|entry| entry.object.typed().ok()))
}

fn describe(networks: &[OverlayNetwork], nodes: impl Iterator<Item = Node>) -> Option<String> {
    // Most nodes are in the same few networks.
    let mut nodes_by_range: BTreeMap<Ipv4Net, Vec<String>> = BTreeMap::new();
    for node in nodes {
        let name = node.metadata.name.clone().unwrap_or_default();
        for range in HostNetworks::of(&node).exact_ranges() {
            nodes_by_range.entry(range).or_default().push(name.clone());
        }
    }

    let overlaps: Vec<String> =
        networks.iter().filter_map(|network| overlap_of(network, &nodes_by_range)).collect();
    let named = overlaps.chunks(NAMED_MAX).next()?.join("; ");
    let others = match overlaps.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Some(format!(
        "{named}{others}. Containers on such a network can't reach other servers at those \
         addresses. To get a free subnet, remove the network's services (`docker service rm`) and \
         the network (`docker network rm`), then deploy again. See docs/reference/networks.md"
    ))
}

fn overlap_of(
    network: &OverlayNetwork,
    nodes_by_range: &BTreeMap<Ipv4Net, Vec<String>>,
) -> Option<String> {
    let subnet = network.spec.range()?;
    let namespace = network.metadata.namespace.as_deref()?;
    let annotations = network.metadata.annotations.as_ref();
    let docker_name = annotations.and_then(|all| all.get(ANNOTATION_DOCKER_NAME));
    let name = docker_name.or(network.metadata.name.as_ref())?;
    // A network with the driver `bridge` exists on only one node.
    let has_network =
        |node: &&String| network.spec.node_name.as_ref().is_none_or(|own| own == *node);
    let mut overlapping = nodes_by_range.iter().filter(|(range, _)| overlap(range, &subnet));
    let (range, node) =
        overlapping.find_map(|(range, nodes)| Some((range, nodes.iter().find(has_network)?)))?;
    Some(format!("network {namespace}/{name} ({subnet}) overlaps {range} on node {node}"))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_HOST_NETWORKS;
    use serde_json::{Value, json};

    use super::*;

    /// The problem of a network with this spec, if node `b` has this route.
    fn problem_with(spec: &Value, route: &str) -> Option<String> {
        let network = json!({"apiVersion": "pontoon.io/v1", "kind": "Network",
            "metadata": {"namespace": "default", "name": "shop"}, "spec": spec});
        let annotations = json!({ANNOTATION_HOST_NETWORKS: json!({"routes": [route]}).to_string()});
        let node = json!({"metadata": {"name": "b", "annotations": annotations}});
        let nodes = [serde_json::from_value(node).unwrap()];
        describe(&[serde_json::from_value(network).unwrap()], nodes.into_iter())
    }

    #[test]
    fn only_specific_routes_on_the_networks_nodes_are_a_problem() {
        let overlay = json!({"subnet": "10.0.1.0/24"});
        let problem = problem_with(&overlay, "10.0.0.0/16").unwrap();
        let expected = "network default/shop (10.0.1.0/24) overlaps 10.0.0.0/16 on node b. ";
        assert!(problem.starts_with(expected), "{problem}");
        assert_eq!(problem_with(&overlay, "10.1.0.0/16"), None);
        assert_eq!(problem_with(&overlay, "10.0.0.0/8"), None);

        let bridge = |node| json!({"subnet": "10.0.1.0/24", "driver": "bridge", "nodeName": node});
        assert_eq!(problem_with(&bridge("a"), "10.0.0.0/16"), None);
        assert!(problem_with(&bridge("b"), "10.0.0.0/16").is_some());
    }
}
