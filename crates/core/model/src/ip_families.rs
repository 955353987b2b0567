//! The address families of Services, pods and nodes.

use std::net::Ipv6Addr;

use ipnet::Ipv6Net;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use pontoon_ip_family::{IpFamily, Ipv6Prefix};

/// The families of a Service, of which the first is its primary one.
#[must_use]
pub fn of_service(service: &Service) -> Vec<IpFamily> {
    let names = service.spec.iter().flat_map(|spec| spec.ip_families.iter().flatten());
    let families: Vec<_> = names.filter_map(|name| IpFamily::named(name)).collect();
    if families.is_empty() { vec![IpFamily::V4] } else { families }
}

/// A pod's address of this family.
#[must_use]
pub fn pod_address(pod: &Pod, family: IpFamily) -> Option<&str> {
    let status = pod.status.as_ref()?;
    let others = status.pod_ips.iter().flatten().map(|one| one.ip.as_str());
    let mut all = status.pod_ip.as_deref().into_iter().chain(others);
    all.find(|address| !address.is_empty() && address.contains(':') == (family == IpFamily::V6))
}

/// The IPv6 address that a node reports.
#[must_use]
pub fn node_ipv6(node: &Node) -> Option<&str> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses.iter().map(|one| one.address.as_str()).find(|one| one.parse::<Ipv6Addr>().is_ok())
}

/// With dual stack, the prefix of the node's second pod range.
#[must_use]
pub fn node_prefix(node: &Node) -> Option<Ipv6Prefix> {
    let range: Ipv6Net = node.spec.as_ref()?.pod_cidrs.as_ref()?.get(1)?.parse().ok()?;
    Some(range.network().into())
}
