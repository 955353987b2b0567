//! Chooses the subnet and the VXLAN network identifier of a new `Network`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use pontoon_model::networks::{OverlayNetwork, OverlayNetworkSpec, VNI_MAX, VNI_MIN};
use pontoon_model::object::Object;
use pontoon_model::resource::{NETWORKS, NODES};
use pontoon_model::settings::wider_pod_range;
use pontoon_model::status::{InnerReason, Status};
use pontoon_store::Read;
use serde_json::{Value, json};

use super::check_docker_protocol;
use crate::allocation::ranges::ServiceRanges;
use crate::allocation::{AllocationChanges, settings};
use crate::clock;
use crate::error::{invalid_value, object_error};
use crate::storage::Storage;

/// The pool from which subnets are chosen, as in Docker Swarm.
const POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);
const SUBNET_PREFIX: u8 = 24;
/// Ranges of this size that contain a node's address are avoided: the pods could not reach the
/// node's neighbours there.
const NEIGHBOURS_PREFIX: u8 = 16;

/// A range that is in use, with its purpose.
struct UsedRange {
    range: Ipv4Net,
    user: String,
}

/// Sets the missing fields of a new network: its subnet, gateway and identifier. Subnets and
/// identifiers are unique in the cluster, because the network is written on condition that no
/// other one was created meanwhile.
pub(crate) async fn allocate_to_network(
    storage: &Storage,
    ranges: &ServiceRanges,
    name: &str,
    network: &mut Value,
    read: Read,
) -> Result<AllocationChanges, Status> {
    check_docker_protocol(storage, NETWORKS, name, "networks")?;
    let stored = storage.load_all(NETWORKS, None, read).await?;
    let others = stored.objects.iter().map(Object::typed::<OverlayNetwork>);
    let others: Vec<OverlayNetwork> =
        others.collect::<Result<_, _>>().map_err(|e| object_error(&e))?;
    // This manager may not have restarted with a wider range yet.
    let wider = wider_pod_range(Some(&settings(storage).await?), ranges.cluster_cidr);
    let cluster_cidr = wider.unwrap_or(ranges.cluster_cidr);
    let used = used_ranges(&ServiceRanges { cluster_cidr, ..ranges.clone() }, &others);
    let mut spec: OverlayNetworkSpec = serde_json::from_value(network["spec"].clone())
        .map_err(|e| Status::internal(e.to_string()))?;
    // `0.0.0.0/22` asks for any subnet of that size, as in Docker.
    if let Some(subnet) = spec.range().filter(|range| !range.addr().is_unspecified()) {
        check_overlap(name, subnet, &used)?;
    } else {
        let nodes = node_addresses(storage, read).await?;
        let size = spec.range().map_or(SUBNET_PREFIX, |range| range.prefix_len());
        let subnet = free_subnet(size, &used, &nodes).ok_or_else(|| {
            let why = format!("all subnets of {POOL} of that size are in use; specify another one");
            Status::forbidden(NETWORKS, name, &why)
        })?;
        spec.subnet = Some(subnet.to_string());
    }
    let gateway = spec.gateway_address().map(|gateway| gateway.to_string());
    let vni = choose_vni(name, spec.vni, &others)?;
    network["spec"]["subnet"] = json!(spec.subnet);
    network["spec"]["gateway"] = json!(gateway);
    network["spec"]["vni"] = json!(vni);
    let conditions = vec![stored.unchanged];
    Ok(AllocationChanges { conditions, ..AllocationChanges::default() })
}

/// The ranges of the cluster and of its networks.
fn used_ranges(ranges: &ServiceRanges, networks: &[OverlayNetwork]) -> Vec<UsedRange> {
    let own = [
        UsedRange { range: ranges.cluster_cidr, user: "the cluster's pods".to_owned() },
        UsedRange { range: ranges.service_cidr, user: "the cluster's Services".to_owned() },
    ];
    let of_network = |network: &OverlayNetwork| {
        let name = network.metadata.name.as_deref().unwrap_or_default();
        let namespace = network.metadata.namespace.as_deref().unwrap_or_default();
        Some(UsedRange {
            range: network.spec.range()?,
            user: format!("the network {namespace}/{name}"),
        })
    };
    own.into_iter().chain(networks.iter().filter_map(of_network)).collect()
}

/// The nodes' addresses outside of the cluster.
async fn node_addresses(storage: &Storage, read: Read) -> Result<Vec<Ipv4Addr>, Status> {
    let mut addresses = Vec::new();
    for node in storage.load_all(NODES, None, read).await?.objects {
        let node: Node = node.typed().map_err(|e| object_error(&e))?;
        let all = node.status.into_iter().flat_map(|status| status.addresses).flatten();
        addresses.extend(all.filter_map(|address| address.address.parse::<Ipv4Addr>().ok()));
    }
    Ok(addresses)
}

pub(crate) fn overlap(one: &Ipv4Net, other: &Ipv4Net) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

fn check_overlap(name: &str, subnet: Ipv4Net, used: &[UsedRange]) -> Result<(), Status> {
    let Some(other) = used.iter().find(|other| overlap(&subnet, &other.range)) else {
        return Ok(());
    };
    let why = format!("overlaps with {}, the range of {}", other.range, other.user);
    let error = invalid_value("spec.subnet", &format!("\"{subnet}\""), &why);
    let mut status = Status::invalid(NETWORKS, name, vec![error.into()]);
    status.inner_reason = Some(InnerReason::SubnetOverlaps);
    Err(status)
}

/// The first subnet with this prefix length that overlaps with no other range, and is not near a
/// node's address if possible. The first /24 of the pool is not used: in Docker, it is that of
/// `ingress`. A smaller subnet is the beginning of a free /24.
fn free_subnet(size: u8, used: &[UsedRange], nodes: &[Ipv4Addr]) -> Option<Ipv4Net> {
    let is_free = |subnet: &Ipv4Net| !used.iter().any(|other| overlap(subnet, &other.range));
    let has_node = |subnet: &Ipv4Net, prefix: u8| {
        let around = |node: &Ipv4Addr| Ipv4Net::new(*node, prefix);
        nodes.iter().any(|node| around(node).is_ok_and(|range| overlap(&range.trunc(), subnet)))
    };
    let found = [NEIGHBOURS_PREFIX, SUBNET_PREFIX].into_iter().find_map(|prefix| {
        let mut subnets = POOL.subnets(size.min(SUBNET_PREFIX)).ok()?.skip(1);
        subnets.find(|subnet| is_free(subnet) && !has_node(subnet, prefix))
    });
    Ipv4Net::new(found?.network(), size).ok()
}

/// The requested identifier, or a free one. It is a random one, because nodes may still have the
/// devices of a network that was just deleted.
fn choose_vni(
    name: &str,
    requested: Option<u32>,
    networks: &[OverlayNetwork],
) -> Result<u32, Status> {
    let used: BTreeSet<u32> = networks.iter().filter_map(|network| network.spec.vni).collect();
    if let Some(vni) = requested {
        if !used.contains(&vni) {
            return Ok(vni);
        }
        let error = invalid_value("spec.vni", &vni.to_string(), "another network has it");
        return Err(Status::invalid(NETWORKS, name, vec![error.into()]));
    }
    let count = u64::from(VNI_MAX - VNI_MIN) + 1;
    let start = clock::random() % count;
    let vni = |i: u64| VNI_MIN + u32::try_from((start + i) % count).unwrap_or(0);
    (0..count).map(vni).find(|vni| !used.contains(vni)).ok_or_else(|| {
        Status::service_unavailable("all VXLAN network identifiers are in use by networks")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(ranges: &[&str]) -> Vec<UsedRange> {
        let used = |range: &&str| UsedRange { range: range.parse().unwrap(), user: String::new() };
        ranges.iter().map(used).collect()
    }

    fn chosen(ranges: &[&str], nodes: &[&str]) -> Option<String> {
        let nodes: Vec<Ipv4Addr> = nodes.iter().map(|node| node.parse().unwrap()).collect();
        free_subnet(SUBNET_PREFIX, &used(ranges), &nodes).map(|subnet| subnet.to_string())
    }

    #[test]
    fn subnets_are_chosen_in_order_and_away_from_nodes() {
        let chosen = |ranges: &[&str], nodes: &[&str]| chosen(ranges, nodes).unwrap();
        assert_eq!(chosen(&[], &["192.168.0.1"]), "10.0.1.0/24");
        assert_eq!(chosen(&["10.0.1.0/24", "10.0.2.128/25"], &[]), "10.0.3.0/24");
        assert_eq!(chosen(&["10.0.0.0/15"], &[]), "10.2.0.0/24");
        assert_eq!(chosen(&[], &["10.0.7.1", "10.1.0.1"]), "10.2.0.0/24");
    }

    #[test]
    fn subnets_can_have_another_size() {
        let (used, node) = (used(&["10.0.1.0/24", "10.0.5.0/24"]), Ipv4Addr::new(10, 3, 0, 1));
        let chosen = |size| free_subnet(size, &used, &[node]).map(|subnet| subnet.to_string());
        let expected = [Some("10.0.2.0/28"), Some("10.0.8.0/22"), Some("10.4.0.0/15"), None];
        assert_eq!([28, 22, 15, 8].map(chosen), expected.map(|text| text.map(str::to_owned)));
    }

    #[test]
    fn subnets_near_nodes_are_the_last_resort() {
        // Only 10.255.0.0/16 is left, where the nodes are.
        let ranges: Vec<String> = (0..255).map(|n| format!("10.{n}.0.0/16")).collect();
        let ranges: Vec<&str> = ranges.iter().map(String::as_str).collect();
        let chosen_with = |nodes: &[&str]| chosen(&ranges, nodes);
        assert_eq!(chosen_with(&["10.255.0.7"]).as_deref(), Some("10.255.1.0/24"));
        assert_eq!(chosen(&["10.0.0.0/8"], &[]), None);
    }
}
