//! Guards the setting that widens the range of pods. Nodes never narrow their range again, so the
//! setting only grows, and only over addresses that neither the cluster nor a node's host uses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use pontoon_model::host_networks::{HostNetworks, overlap};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::networks::OverlayNetwork;
use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, NETWORKS, NODES};
use pontoon_model::settings::{
    CLUSTER_CIDR, EXTERNAL_IP_RANGES, INGRESS_ADDRESS, LOAD_BALANCER_POOL, Setting, wider_pod_range,
};
use pontoon_model::status::Status;
use pontoon_model::tunnel;
use pontoon_store::Read;
use serde_json::Value;

use super::ranges::ServiceRanges;
use crate::storage::Storage;

type Settings = BTreeMap<String, String>;

/// Checks an update of the namespace `kube-system`.
pub(super) async fn check(
    storage: &Storage,
    ranges: &ServiceRanges,
    new: &Value,
    old: &Value,
) -> Result<(), Status> {
    let (old, new) = (settings(old), settings(new));
    let text = CLUSTER_CIDR.text(&new);
    // Validation refuses a malformed value.
    let Some(text) = text.filter(|_| text != CLUSTER_CIDR.text(&old)) else { return Ok(()) };
    let current = wider_pod_range(Some(&old), ranges.cluster_cidr).unwrap_or(ranges.cluster_cidr);

    let obstacle = match wider_pod_range(Some(&new), current) {
        None if text == current.to_string() => None,
        None => Some(format!("it can only grow, so it must contain {current}")),
        Some(range) if is_private(current) && !is_private(range) => {
            Some("it would hide public addresses".to_owned())
        }
        Some(range) => match reserved_for(range, ranges, &new) {
            Some(user) => Some(format!("it overlaps with the range of {user}")),
            None => stored_obstacle(storage, current, range).await?,
        },
    };
    let Some(obstacle) = obstacle else { return Ok(()) };
    let why = format!("cluster-cidr cannot be {text:?}: {obstacle}");
    Err(Status::forbidden(NAMESPACES, NAMESPACE_SYSTEM, &why))
}

fn settings(system: &Value) -> Settings {
    serde_json::from_value(system["metadata"]["annotations"].clone()).unwrap_or_default()
}

fn is_private(range: Ipv4Net) -> bool {
    ![range.network(), range.broadcast()].into_iter().any(|end| tunnel::is_public(end.into()))
}

/// What else the cluster uses a part of the range for.
fn reserved_for(
    range: Ipv4Net,
    ranges: &ServiceRanges,
    settings: &Settings,
) -> Option<&'static str> {
    let addresses = IpAddr::V4(range.network())..=IpAddr::V4(range.broadcast());
    // A part that goes beyond both ends, such as 0.0.0.0/0, has included the pods all along.
    let is_in = |setting: Setting| {
        let mut parts = setting.ranges(Some(settings)).into_iter();
        parts.any(|part| addresses.contains(part.start()) || addresses.contains(part.end()))
    };
    let users = [
        ("Services", overlap(&range, &ranges.service_cidr)),
        ("the tunnel", overlap(&range, &tunnel::RANGE)),
        ("load balancers", is_in(LOAD_BALANCER_POOL)),
        ("the setting ingress-address", is_in(INGRESS_ADDRESS)),
        ("the setting external-ip-ranges", is_in(EXTERNAL_IP_RANGES)),
    ];
    users.into_iter().find_map(|(user, overlaps)| overlaps.then_some(user))
}

async fn stored_obstacle(
    storage: &Storage,
    current: Ipv4Net,
    range: Ipv4Net,
) -> Result<Option<String>, Status> {
    let networks = storage.load_all(NETWORKS, None, Read::Linearizable).await?.objects;
    let nodes = storage.load_all(NODES, None, Read::Linearizable).await?.objects;
    let of_network = networks.iter().find_map(|network| obstacle_of_network(network, range));
    Ok(of_network.or_else(|| nodes.iter().find_map(|node| obstacle_of_node(node, current, range))))
}

fn obstacle_of_network(network: &Object, range: Ipv4Net) -> Option<String> {
    let subnet = network.typed::<OverlayNetwork>().ok()?.spec.range()?;
    let (namespace, name) = (network.meta.namespace.as_deref()?, &network.meta.name);
    overlap(&range, &subnet)
        .then(|| format!("it overlaps with {subnet}, the range of the network {namespace}/{name}"))
}

fn obstacle_of_node(node: &Object, current: Ipv4Net, range: Ipv4Net) -> Option<String> {
    let name = &node.meta.name;
    let host = HostNetworks::of(&node.typed::<Node>().ok()?);
    let mut addresses = host.addresses.iter().map(Ipv4Net::addr);
    if let Some(hidden) = addresses.find(|own| range.contains(own) && !current.contains(own)) {
        return Some(format!("it contains {hidden}, the address of node {name}"));
    }

    // A route that already covers pods says nothing about which addresses are in use.
    let hidden =
        host.specific_ranges().find(|used| overlap(&range, used) && !overlap(&current, used))?;
    Some(format!(
        "pods would no longer reach {hidden}, a network of node {name}. Choose a smaller range, or \
         remove that network or route from the node"
    ))
}
