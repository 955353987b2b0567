//! What the host's own routes do to the cluster's traffic.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use pontoon_agent_state::Assignments;
use pontoon_ip_family::Stack;
use pontoon_model::host_networks::{HostNetworks, is_private_route};
use pontoon_model::tunnel;
use pontoon_network::{ClusterRange, HostAddress, HostRoute, LinkKind, NetworkError};

use crate::network::NodeNetwork;
use crate::pod_network::PodNetwork;
use crate::topology::pod_range;

/// The most routes that a problem names.
const NAMED_ROUTES_MAX: usize = 3;

impl NodeNetwork {
    /// The host's own addresses and routes.
    pub(crate) async fn host_networks(&self) -> Result<HostNetworks, NetworkError> {
        let found = self.kernel().foreign_networks(is_private_route).await?;
        Ok(HostNetworks::new(found.addresses, found.routes))
    }

    /// Leads the cluster's ranges past foreign routing tables. Returns the routes that conflict.
    pub(crate) async fn defend_ranges(
        &self,
        assignments: &Assignments,
    ) -> Result<Vec<HostRoute>, NetworkError> {
        let config = self.config();
        let range = |stack: Stack, whole, parts: &[Ipv4Net]| ClusterRange {
            whole: stack.range(whole).trunc(),
            parts: parts.iter().map(|part| stack.range(*part).trunc()).collect(),
        };
        let pods: Vec<_> = assignments.nodes.values().filter_map(|node| pod_range(node)).collect();

        let mut ranges = Vec::new();
        for stack in [Stack::Ipv4].into_iter().chain(assignments.ipv6_prefix().map(Stack::Ipv6)) {
            ranges.push(range(stack, config.cluster_cidr, &pods));
            ranges.push(range(stack, config.service_cidr, &[config.service_cidr]));
        }
        if !assignments.tunnel.is_empty() {
            ranges.push(range(Stack::Ipv4, tunnel::RANGE, &[tunnel::RANGE]));
        }
        self.kernel().defend_ranges(ranges).await
    }

    /// What is wrong with this host's routes to a node whose pods do not answer.
    pub(crate) async fn routing_fault(
        &self,
        assignments: &Assignments,
        node: &str,
    ) -> Option<String> {
        let (config, kernel) = (self.config(), self.kernel());
        let is_encrypted = assignments.is_encrypted();
        let local = config.underlay(assignments, is_encrypted)?;
        let chosen = self.path_choices.borrow().get(node).and_then(|choice| choice.address);
        let remote =
            chosen.filter(|_| !is_encrypted).or(assignments.underlay(node, is_encrypted))?;

        let pods = pod_range(assignments.nodes.get(node)?)?;
        let route = kernel.route_to(self.gateway()?, pods.hosts().next_back()?).await.ok()?;
        if let Some(fault) = detour(&format!("the pods of {node} ({pods})"), route, &config.vxlan) {
            return Some(fault);
        }

        let addresses = kernel.addresses().await.ok()?;
        let source = addresses.iter().find(|own| own.address.addr() == local)?;
        let route = kernel.route_to(local, remote).await.ok()?;
        if source.link == config.tunnel || route.is_none() {
            return detour(&format!("{node} ({remote})"), route, &source.link);
        }

        // An address on such a link is meant to be used on the others.
        let links = kernel.links().await.ok()?;
        let link = links.iter().find(|link| link.name == source.link)?;
        let is_routed = link.loopback || link.kind == LinkKind::Other("dummy".to_owned());
        wrong_interface(source, remote, &route?.link?, &addresses).filter(|_| !is_routed)
    }
}

/// Says so if the route to `target` does not lead through `device`.
fn detour(target: &str, route: Option<HostRoute>, device: &str) -> Option<String> {
    let fault = match route {
        Some(route) if route.link.as_deref() == Some(device) => return None,
        Some(HostRoute { text, .. }) => {
            format!("packets to {target} take the route `{text}` instead of {device}")
        }
        None => format!("the host has no route to {target}, or one that drops the packets"),
    };
    Some(format!("{fault}; check `ip rule` and `ip route show table all`"))
}

/// Says so if packets leave by a link to whose network their source does not belong.
fn wrong_interface(
    source: &HostAddress,
    remote: Ipv4Addr,
    exit: &str,
    addresses: &[HostAddress],
) -> Option<String> {
    let (local, link) = (source.address.addr(), &source.link);
    let belongs = addresses.iter().any(|own| own.link == exit && own.address.contains(&local));
    (!belongs).then(|| {
        format!(
            "packets to {remote} leave by {exit} with the address of {link} ({local}), which most \
             networks drop; give all nodes an --advertise-addr in one network, or route {remote} \
             through {link}"
        )
    })
}

/// The node's problem after [`NodeNetwork::defend_ranges`].
pub(crate) fn problem(result: &Result<Vec<HostRoute>, NetworkError>) -> Option<String> {
    let conflicts = match result {
        Ok(conflicts) if conflicts.is_empty() => return None,
        Ok(conflicts) => conflicts.iter().take(NAMED_ROUTES_MAX),
        Err(error) => return Some(format!("cannot put the cluster's routes first: {error}")),
    };
    let routes: Vec<_> = conflicts.map(|route| format!("`{}`", route.text)).collect();
    Some(format!(
        "the host has routes of its own in the cluster's ranges ({}), so each of those addresses \
         reaches only one of the two networks; remove the routes, or renumber that network",
        routes.join(", ")
    ))
}

/// The part of the Services' range in which addresses without a Service are refused: the largest
/// that leaves the host's own networks alone.
pub(crate) fn refused_range(services: Ipv4Net, conflicts: &[HostRoute]) -> IpNet {
    largest_free(services.trunc().into(), conflicts)
        .unwrap_or_else(|| Ipv4Net::from(services.network()).into())
}

fn largest_free(range: IpNet, taken: &[HostRoute]) -> Option<IpNet> {
    if taken.iter().any(|route| route.destination.contains(&range)) {
        return None;
    }
    if !taken.iter().any(|route| range.contains(&route.destination)) {
        return Some(range);
    }

    let halves = range.subnets(range.prefix_len() + 1).ok()?;
    halves.filter_map(|half| largest_free(half, taken)).min_by_key(IpNet::prefix_len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_networks_are_not_refused() {
        for (network, expected) in [
            ("10.244.1.0/24", "10.96.0.0/16"),
            ("10.96.7.0/24", "10.96.128.0/17"),
            ("10.96.0.0/16", "10.96.0.0/32"),
        ] {
            let destination = network.parse().unwrap();
            let route = HostRoute { destination, link: None, text: String::new() };
            let refused = refused_range("10.96.0.0/16".parse().unwrap(), &[route]);
            assert_eq!(refused.to_string(), expected);
        }
    }

    #[test]
    fn only_an_interface_in_another_network_is_blamed() {
        let addresses =
            [("eth0", "10.0.0.2/24"), ("wlan0", "10.0.0.3/24"), ("eth1", "10.1.0.2/24")].map(
                |(link, address)| HostAddress {
                    address: address.parse().unwrap(),
                    link: link.to_owned(),
                    mtu: 1500,
                },
            );
        let fault = |exit| wrong_interface(&addresses[0], [10, 2, 0, 2].into(), exit, &addresses);
        assert_eq!((fault("eth0"), fault("wlan0")), (None, None));
        assert!(fault("eth1").unwrap().contains("leave by eth1 with the address of eth0"));
    }
}
