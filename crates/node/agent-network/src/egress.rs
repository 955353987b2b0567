//! Keeps the daemon's requests to the cluster's own addresses away from an outbound proxy. A
//! registry, a forge or a bucket may run in the cluster.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_agent_state::Assignments;

use crate::config::NetworkConfig;

/// Exempts the addresses of pods, Services and nodes.
pub(crate) fn exempt_cluster(config: &NetworkConfig, assignments: &Assignments) {
    let ipv4 = [config.cluster_cidr, config.service_cidr].map(IpNet::V4);
    let ipv6 = assignments.ipv6_prefix().map(|prefix| IpNet::V6(prefix.all()));

    let statuses = assignments.nodes.values().filter_map(|node| node.status.as_ref());
    let entries = statuses.flat_map(|status| status.addresses.iter().flatten());
    let nodes = entries.filter_map(|entry| entry.address.parse::<IpAddr>().ok()).map(IpNet::from);
    pontoon_egress::exempt_from_proxy(ipv4.into_iter().chain(ipv6).chain(nodes));
}
