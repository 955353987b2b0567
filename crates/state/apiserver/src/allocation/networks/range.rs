//! Chooses the subnet and the VXLAN network identifier of a new `Network`.

use std::collections::BTreeSet;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use pontoon_model::host_networks::{HostNetworks, overlap};
use pontoon_model::networks::{OverlayNetwork, OverlayNetworkSpec, VNI_MAX, VNI_MIN};
use pontoon_model::object::Object;
use pontoon_model::resource::{NETWORKS, NODES};
use pontoon_model::settings::wider_pod_range;
use pontoon_model::status::{InnerReason, Status};
use pontoon_store::Read;
use serde_json::{Value, json};

use super::subnet::{POOL, SUBNET_PREFIX, free_subnet};
use crate::allocation::ranges::ServiceRanges;
use crate::allocation::{AllocationChanges, settings};
use crate::clock;
use crate::error::{invalid_value, object_error};
use crate::storage::Storage;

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
        let hosts = host_networks(storage, read).await?;
        let used: Vec<Ipv4Net> = used.iter().map(|other| other.range).collect();
        let size = spec.range().map_or(SUBNET_PREFIX, |range| range.prefix_len());
        let subnet = free_subnet(size, &used, &hosts).ok_or_else(|| {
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

/// The addresses and routes of all nodes.
async fn host_networks(storage: &Storage, read: Read) -> Result<Vec<HostNetworks>, Status> {
    let mut hosts = Vec::new();
    for node in storage.load_all(NODES, None, read).await?.objects {
        let node: Node = node.typed().map_err(|e| object_error(&e))?;
        hosts.push(HostNetworks::of(&node));
    }
    Ok(hosts)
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
