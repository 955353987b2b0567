//! Node IPAM: assigns each node a subnet of the cluster's pod addresses, in `spec.podCIDR`. With
//! dual stack, `spec.podCIDRs` also has the IPv6 range that is derived from it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack};
use pontoon_model::ip_families::node_prefix;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_model::settings::ipv6_prefix;
use serde_json::json;

use crate::edit;
use crate::plan::{EventType, PatchedPart, Plan, PlanAction};

/// One key for all nodes, with an empty name: separate plans could choose the same subnet.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let prefix = ipv6_prefix(cache.setting_annotations());
    let is_due = match change.new.as_ref().map(|new| new.get::<Node>()) {
        _ if !change.key.is(resource::NODES) => {
            change.key.name == NAMESPACE_SYSTEM && prefix.is_some()
        }
        Some(node) => node.is_some_and(|it| pod_cidr(it).is_none() || lacks_ipv6(it, prefix)),
        // A deleted node's subnet becomes free, and another node may wait for it.
        None => true,
    };
    let all_nodes = Key::new(resource::NODES, None, "");
    if is_due { vec![all_nodes] } else { Vec::new() }
}

/// Assigns a subnet to each node without one.
pub(crate) fn reconcile(_now: Timestamp, _key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let prefix = ipv6_prefix(cache.setting_annotations());
    for node in prefix.iter().flat_map(|_| cache.related::<Node>(&Relation::WithoutIpv6)) {
        let subnet = pod_cidr(node).and_then(|subnet| subnet.parse().ok());
        plan.actions.extend(subnet.map(|subnet| assign(node, subnet, prefix)));
    }

    let nodes: Vec<&Node> = cache
        .related::<Node>(&Relation::PodRange(None))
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
        if let Some(subnet) = free.next() {
            plan.push(assign(node, subnet, prefix));
        } else {
            let message = format!(
                "No part of {} is left for the node; widen it with the setting cluster-cidr",
                settings.cluster_cidr
            );
            let regarding = edit::object_reference(cache, &key_of(node));
            plan.event(&regarding, EventType::Warning, "CIDRNotAvailable", message);
        }
    }
    plan
}

fn assign(node: &Node, subnet: Ipv4Net, prefix: Option<Ipv6Prefix>) -> PlanAction {
    let stacks = IpFamily::BOTH.into_iter().filter_map(|family| Stack::of(family, prefix));
    let ranges: Vec<_> = stacks.map(|stack| stack.range(subnet)).collect();
    let patch = json!({"spec": {"podCIDR": subnet, "podCIDRs": ranges}});
    edit::conditional_patch(&key_of(node), &node.metadata, PatchedPart::Whole, patch)
}

fn key_of(node: &Node) -> Key {
    Key::new(resource::NODES, None, node.metadata.name.as_deref().unwrap_or_default())
}

fn lacks_ipv6(node: &Node, prefix: Option<Ipv6Prefix>) -> bool {
    prefix.is_some() && node_prefix(node) != prefix
}

fn pod_cidr(node: &Node) -> Option<&str> {
    node.spec.as_ref()?.pod_cidr.as_deref().filter(|c| !c.is_empty())
}

/// The assigned subnets, and those of deleted nodes whose pods still have addresses.
fn assigned_subnets(cache: &Cache) -> BTreeSet<Ipv4Net> {
    let prefix = cache.settings.node_prefix;
    let subnet_of = |address: Ipv4Addr| Ipv4Net::new(address, prefix).ok().map(|n| n.trunc());
    let mut subnets: BTreeSet<Ipv4Net> =
        cache.pod_ranges().filter_map(|cidr| subnet_of(cidr.network())).collect();
    for node in cache.missing_nodes() {
        let addresses = cache
            .pods_on(node)
            .filter_map(|p: &std::sync::Arc<Pod>| p.address()?.parse::<Ipv4Addr>().ok());
        subnets.extend(addresses.filter_map(subnet_of));
    }
    subnets
}
