//! The networks that a node's host is attached to or has routes to. Pods can't reach an address
//! that is also in one of their own subnets, so new subnets avoid these networks.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use crate::names::ANNOTATION_HOST_NETWORKS;

/// The longest annotation that managers store. Any result of [`HostNetworks::new`] fits.
pub const BYTES_MAX: usize = 4096;
const ADDRESSES_MAX: usize = 32;
const ROUTES_MAX: usize = 96;
/// The private ranges of RFC 1918, and the shared range of RFC 6598.
const PRIVATE_BLOCKS: [Ipv4Net; 4] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];
/// A route with a shorter prefix, such as a VPN's 0.0.0.0/1, counts as a default route.
const PREFIX_MIN: u8 = 8;

/// The IPv4 addresses and routes of a host, without those that Pontoon has created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostNetworks {
    /// The host's addresses, each with the prefix length of its network.
    pub addresses: Vec<Ipv4Net>,
    /// The private ranges to which the host has routes, in any routing table.
    pub routes: Vec<Ipv4Net>,
    /// Whether there were too many routes, so that `routes` has wider ranges that contain them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub summarized: bool,
}

impl HostNetworks {
    /// Sorts and bounds the lists. The result doesn't depend on their order, so a node's report
    /// only changes when its networks do.
    #[must_use]
    pub fn new(mut addresses: Vec<Ipv4Net>, mut routes: Vec<Ipv4Net>) -> Self {
        addresses.retain(|own| !own.addr().is_loopback() && !own.addr().is_link_local());
        addresses.sort_unstable();
        addresses.dedup();
        let surplus = addresses.split_off(addresses.len().min(ADDRESSES_MAX));
        routes.extend(surplus.iter().map(Ipv4Net::trunc));
        routes.retain(|route| is_private_route(*route));

        // A catch-all route must not swallow the more specific routes.
        let (catch_all, specific): (Vec<_>, Vec<_>) =
            routes.into_iter().partition(|route| is_catch_all(*route));
        let mut routes = Ipv4Net::aggregate(&specific);
        let summarized = routes.len() > ROUTES_MAX;
        while routes.len() > ROUTES_MAX {
            routes = widen_narrowest(&routes);
        }
        routes.extend(Ipv4Net::aggregate(&catch_all));
        routes.sort_unstable();
        routes.dedup();
        Self { addresses, routes, summarized }
    }

    /// What a node has reported, with the addresses in its status.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        let annotations = node.metadata.annotations.as_ref();
        let text = annotations.and_then(|all| all.get(ANNOTATION_HOST_NETWORKS));
        let text = text.filter(|text| text.len() <= BYTES_MAX);
        let mut networks: Self =
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();

        let listed = node.status.iter().flat_map(|status| &status.addresses).flatten();
        for address in listed.filter_map(|entry| entry.address.parse::<Ipv4Addr>().ok()) {
            if !networks.addresses.iter().any(|known| known.addr() == address) {
                networks.addresses.push(address.into());
            }
        }
        networks
    }

    /// All ranges that a new subnet should avoid.
    pub fn ranges(&self) -> impl Iterator<Item = Ipv4Net> {
        let networks = self.addresses.iter().map(Ipv4Net::trunc);
        let addresses = self.addresses.iter().map(|own| Ipv4Net::from(own.addr()));
        networks.chain(self.routes.iter().copied()).chain(addresses)
    }

    /// The same without catch-all ranges, which leave no room and are mostly unused.
    pub fn specific_ranges(&self) -> impl Iterator<Item = Ipv4Net> {
        self.ranges().filter(|range| !is_catch_all(*range))
    }

    /// The specific ranges that the host really has, which excludes a summary of its routes.
    pub fn exact_ranges(&self) -> impl Iterator<Item = Ipv4Net> {
        self.specific_ranges().filter(|range| !(self.summarized && self.routes.contains(range)))
    }
}

/// Whether a route leads to a private network, and is not a kind of default route.
#[must_use]
pub fn is_private_route(route: Ipv4Net) -> bool {
    route.prefix_len() >= PREFIX_MIN && PRIVATE_BLOCKS.iter().any(|block| overlap(block, &route))
}

/// Whether a range contains a whole private block, such as 10.0.0.0/8. Clouds and VPNs add such
/// routes regardless of which addresses are in use.
#[must_use]
pub fn is_catch_all(range: Ipv4Net) -> bool {
    PRIVATE_BLOCKS.iter().any(|block| range.contains(block))
}

/// Whether two ranges have an address in common.
#[must_use]
pub fn overlap(one: &Ipv4Net, other: &Ipv4Net) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

/// Doubles the size of the smallest ranges, and merges the ranges that then touch.
fn widen_narrowest(ranges: &[Ipv4Net]) -> Vec<Ipv4Net> {
    let longest = ranges.iter().map(Ipv4Net::prefix_len).max();
    let widen = |range: &Ipv4Net| {
        range.supernet().filter(|_| Some(range.prefix_len()) == longest).unwrap_or(*range)
    };
    Ipv4Net::aggregate(&ranges.iter().map(widen).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn nets(texts: &[&str]) -> Vec<Ipv4Net> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn default_and_public_routes_are_left_out() {
        let addresses = nets(&["203.0.113.5/24", "127.0.0.1/8", "10.0.1.2/32", "169.254.0.9/16"]);
        let routes = ["0.0.0.0/0", "0.0.0.0/1", "8.0.0.0/6", "198.51.100.0/24", "10.0.0.1/32"];
        let routes = nets(&[&routes[..], &["10.0.0.0/16", "10.0.0.0/8"]].concat());
        let networks = HostNetworks::new(addresses.clone(), routes.clone());
        let expected = json!({
            "addresses": ["10.0.1.2/32", "203.0.113.5/24"],
            "routes": ["10.0.0.0/8", "10.0.0.0/16"],
        });
        assert_eq!(json!(networks), expected);
        assert!(!networks.specific_ranges().any(|range| range.prefix_len() == 8));

        let reversed = |list: Vec<Ipv4Net>| list.into_iter().rev().collect();
        assert_eq!(HostNetworks::new(reversed(addresses), reversed(routes)), networks);
    }

    #[test]
    fn long_lists_are_summarized_without_losing_a_network() {
        let net = |n: u32| Ipv4Net::from(Ipv4Addr::from(0xc0a8_6464 + n * 7));
        let addresses: Vec<_> = (0..200).map(net).collect();
        let routes: Vec<_> = (200..5000).map(net).collect();
        let networks = HostNetworks::new(addresses, routes);
        assert!(networks.summarized && json!(networks).to_string().len() <= BYTES_MAX);
        for n in 0..5000 {
            assert!(networks.specific_ranges().any(|range| range.contains(&net(n))), "{n}");
        }
        assert!(networks.exact_ranges().all(|range| range.prefix_len() == 32));
    }

    #[test]
    fn an_older_node_has_the_addresses_of_its_status() {
        let addresses = json!([{"type": "InternalIP", "address": "10.1.0.4"}]);
        let node = json!({"metadata": {}, "status": {"addresses": addresses}});
        let networks = HostNetworks::of(&serde_json::from_value(node).unwrap());
        assert_eq!(networks.addresses, nets(&["10.1.0.4/32"]));
    }
}
