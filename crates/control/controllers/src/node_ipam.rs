//! Node IPAM: assigns each node a subnet of the cluster's pod addresses, in `spec.podCIDR`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use serde_json::json;

use crate::edit;
use crate::plan::{EventType, PatchedPart, Plan};

/// One key for all nodes, with an empty name: separate plans could choose the same subnet.
pub(crate) fn keys(change: &CacheChange, _cache: &Cache) -> Vec<Key> {
    let needs_subnet =
        change.new.as_ref().and_then(|e| e.get::<Node>()).is_some_and(|n| pod_cidr(n).is_none());
    // A deleted node's subnet becomes free, and another node may wait for it.
    let is_deleted = change.new.is_none();
    let all_nodes = Key::new(resource::NODES, None, "");
    if needs_subnet || is_deleted { vec![all_nodes] } else { Vec::new() }
}

/// Assigns a subnet to each node without one.
pub(crate) fn reconcile(_now: Timestamp, _key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let nodes: Vec<&Node> = cache
        .list::<Node>(None)
        .map(AsRef::as_ref)
        .filter(|n| pod_cidr(n).is_none() && n.metadata.deletion_timestamp.is_none())
        .collect();
    if nodes.is_empty() {
        return plan;
    }
    let assigned = assigned_subnets(cache);
    let settings = &cache.settings;
    let subnets = settings.cluster_cidr.subnets(settings.node_prefix);
    let mut free = subnets.into_iter().flatten().filter(|s| !assigned.contains(s));
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let key = Key::new(resource::NODES, None, name);
        if let Some(subnet) = free.next() {
            let subnet = subnet.to_string();
            let patch = json!({"spec": {"podCIDR": subnet, "podCIDRs": [subnet]}});
            plan.push(edit::conditional_patch(&key, &node.metadata, PatchedPart::Whole, patch));
        } else {
            let message = format!("No part of {} is left for the node", settings.cluster_cidr);
            let regarding = edit::object_reference(cache, &key);
            plan.event(&regarding, EventType::Warning, "CIDRNotAvailable", message);
        }
    }
    plan
}

fn pod_cidr(node: &Node) -> Option<&str> {
    node.spec.as_ref()?.pod_cidr.as_deref().filter(|c| !c.is_empty())
}

/// The assigned subnets, and those of deleted nodes whose pods still have addresses.
fn assigned_subnets(cache: &Cache) -> BTreeSet<Ipv4Net> {
    let prefix = cache.settings.node_prefix;
    let subnet_of = |address: Ipv4Addr| Ipv4Net::new(address, prefix).ok().map(|n| n.trunc());
    let node_cidrs = cache.list::<Node>(None).filter_map(|n| pod_cidr(n)?.parse::<Ipv4Net>().ok());
    let mut subnets: BTreeSet<Ipv4Net> =
        node_cidrs.filter_map(|cidr| subnet_of(cidr.network())).collect();
    for node in cache.nodes_with_pods().filter(|n| cache.node(n).is_none()) {
        let addresses = cache
            .pods_on(node)
            .filter_map(|p: &std::sync::Arc<Pod>| p.address()?.parse::<Ipv4Addr>().ok());
        subnets.extend(addresses.filter_map(subnet_of));
    }
    subnets
}
