//! Finds a free subnet for a new network, away from the networks that the nodes can reach.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use pontoon_model::host_networks::{HostNetworks, overlap};

/// The pool from which subnets are chosen, as in Docker Swarm.
pub(super) const POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);
/// For hosts that route all of [`POOL`]. Docker's bridge networks never use this range by default.
const SPARE_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16);
/// The part of [`POOL`] that other networks are least likely to use, since most start at its bottom.
const TOP_OF_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 192, 0, 0), 10);
/// The subnet of Docker's `ingress` network.
const INGRESS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 24);
pub(super) const SUBNET_PREFIX: u8 = 24;
/// A node's neighbors are often in the same /16, and reached through the default route.
const NEIGHBORS_PREFIX: u8 = 16;

/// The first subnet with this prefix length that overlaps none of the `used` ranges, and as little
/// of the hosts' networks as possible. A subnet smaller than a /24 is the start of a free /24.
pub(super) fn free_subnet(size: u8, used: &[Ipv4Net], hosts: &[HostNetworks]) -> Option<Ipv4Net> {
    let around_nodes = |prefix: u8| {
        let addresses = hosts.iter().flat_map(|host| &host.addresses);
        addresses.filter_map(move |own| Some(Ipv4Net::new(own.addr(), prefix).ok()?.trunc()))
    };
    let all = || hosts.iter().flat_map(HostNetworks::ranges);
    let specific = || hosts.iter().flat_map(HostNetworks::specific_ranges);
    let search = |pools: &[Ipv4Net], mut avoided: Vec<Ipv4Net>| {
        avoided.extend(used.iter().chain([&INGRESS]));
        let avoided = Ipv4Net::aggregate(&avoided);
        pools.iter().find_map(|pool| first_free(*pool, size.min(SUBNET_PREFIX), &avoided))
    };

    let found = search(&[POOL, SPARE_POOL], all().chain(around_nodes(NEIGHBORS_PREFIX)).collect())
        .or_else(|| {
            search(&[TOP_OF_POOL, POOL], specific().chain(around_nodes(NEIGHBORS_PREFIX)).collect())
        })
        .or_else(|| search(&[POOL], specific().chain(around_nodes(SUBNET_PREFIX)).collect()))
        // The cluster reports this overlap as a problem, which is better than refusing to deploy.
        .or_else(|| search(&[TOP_OF_POOL, POOL], around_nodes(SUBNET_PREFIX).collect()));
    Ipv4Net::new(found?.network(), size).ok()
}

/// `avoided` is sorted, and its ranges don't overlap.
fn first_free(pool: Ipv4Net, size: u8, avoided: &[Ipv4Net]) -> Option<Ipv4Net> {
    pool.subnets(size).ok()?.find(|subnet| {
        let next = avoided.partition_point(|range| range.broadcast() < subnet.network());
        !avoided.get(next).is_some_and(|range| overlap(range, subnet))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nets(texts: &[&str]) -> Vec<Ipv4Net> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn chosen(size: u8, used: &[&str], addresses: &[&str], routes: &[&str]) -> String {
        let host = HostNetworks::new(nets(addresses), nets(routes));
        free_subnet(size, &nets(used), &[host]).map_or("none".to_owned(), |net| net.to_string())
    }

    #[test]
    fn subnets_are_chosen_in_order_and_away_from_nodes() {
        assert_eq!(chosen(24, &[], &["192.168.0.1/24"], &[]), "10.0.1.0/24");
        assert_eq!(chosen(24, &["10.0.1.0/24", "10.0.2.128/25"], &[], &[]), "10.0.3.0/24");
        assert_eq!(chosen(24, &["10.0.0.0/15"], &[], &[]), "10.2.0.0/24");
        assert_eq!(chosen(24, &[], &["10.0.7.1/32", "10.1.0.1/24"], &[]), "10.2.0.0/24");
    }

    #[test]
    fn subnets_avoid_routes_but_not_default_routes() {
        assert_eq!(chosen(24, &[], &[], &["10.0.0.0/14", "10.4.0.9/32"]), "10.4.1.0/24");
        assert_eq!(chosen(24, &[], &[], &["0.0.0.0/1", "128.0.0.0/1"]), "10.0.1.0/24");
    }

    #[test]
    fn catch_all_routes_are_avoided_while_there_is_another_choice() {
        assert_eq!(chosen(24, &[], &[], &["10.0.0.0/8"]), "172.16.0.0/24");
        let routes = ["10.0.0.0/8", "172.16.0.0/12", "10.192.0.0/16"];
        assert_eq!(chosen(24, &[], &["10.193.0.2/8"], &routes), "10.194.0.0/24");
    }

    #[test]
    fn subnets_can_have_another_size() {
        let chosen = |size| chosen(size, &["10.0.1.0/24", "10.0.5.0/24"], &["10.3.0.1/32"], &[]);
        let expected = ["10.0.2.0/28", "10.0.8.0/22", "10.4.0.0/15", "none"];
        assert_eq!([28, 22, 15, 8].map(chosen), expected);
    }

    #[test]
    fn the_hosts_networks_are_the_last_resort() {
        // Only 10.255.0.0/16 is left, where the nodes are.
        let mut used: Vec<String> = (0..255).map(|n| format!("10.{n}.0.0/16")).collect();
        used.push(SPARE_POOL.to_string());
        let used: Vec<&str> = used.iter().map(String::as_str).collect();
        assert_eq!(chosen(24, &used, &["10.255.0.7/23"], &[]), "10.255.2.0/24");
        assert_eq!(chosen(24, &used, &["10.255.0.7/16"], &[]), "10.255.1.0/24");
        assert_eq!(chosen(24, &["10.0.0.0/8", "172.16.0.0/16"], &[], &[]), "none");
    }
}
