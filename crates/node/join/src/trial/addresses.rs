//! Compares the host's addresses and routes with those of a cluster.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use pontoon_agent_network::{HostAddresses, NetworkConfig};
use pontoon_cluster::rpc::RpcError;
use pontoon_network::{HostAddress, Route};

use super::Outcome;
use super::messages::Plan;
use crate::host;

/// The names of a node's own devices and tables begin with this.
pub(super) const OWN_PREFIX: &str = "pontoon";

/// The other addresses that a member with this one would offer and use.
pub(super) async fn host_addresses(
    advertised: IpAddr,
    listen: Option<Ipv4Addr>,
) -> Result<HostAddresses, RpcError> {
    let IpAddr::V4(advertised) = advertised else { return Ok(HostAddresses::default()) };
    let mut config = NetworkConfig::new("trial", advertised, "/", "/");
    config.listen_address = listen;

    let addresses = HostAddresses::read(&config, &host::host_network()?).await;
    addresses.map_err(|error| RpcError::internal(&error))
}

/// Tells the user of a first manager which other addresses it could have advertised.
pub async fn describe_choice(advertised: IpAddr) -> Option<String> {
    let offered = host_addresses(advertised, None).await.ok()?.offered;
    choice(advertised, &offered, &host::local_addresses().await.ok()?)
}

fn choice(advertised: IpAddr, offered: &[IpAddr], all: &[HostAddress]) -> Option<String> {
    let chosen = all.iter().find(|own| own.address.addr() == advertised)?;
    let others = all
        .iter()
        .filter(|own| own.link != chosen.link && offered.contains(&own.address.addr().into()));
    let others: Vec<_> =
        others.map(|own| format!("{} on {}", own.address.addr(), own.link)).collect();
    (!others.is_empty()).then(|| {
        format!(
            "Other nodes will reach this one at {advertised} on {}. It also has {}. To use such an \
             address, repeat `pontoon install` or `pontoon up` with --advertise-addr.",
            chosen.link,
            others.join(", ")
        )
    })
}

/// For a manager that was dialled at another address than it advertises. `duplicate` is the device
/// of this host that has the advertised one, too.
pub(super) fn judge_manager(
    plan: &Plan,
    dialled: IpAddr,
    duplicate: Option<&str>,
    is_open: bool,
) -> Outcome {
    let (name, address) = (&plan.manager, plan.manager_address);
    let consequence = match duplicate {
        Some(link) => format!("which this server has, too (on {link})"),
        None if is_open => "so the cluster's traffic goes there".to_owned(),
        None => format!("where this server cannot reach {}/tcp", address.port()),
    };
    let sentences = vec![format!(
        "the manager {name} answers at {dialled}, but advertises {}, {consequence}. If the nodes \
         should use {dialled}, repeat `pontoon install` or `pontoon up` on {name} with \
         `--advertise-addr {dialled}`",
        address.ip()
    )];
    match is_open {
        true => Outcome { warnings: sentences, ..Outcome::default() },
        false => Outcome { faults: sentences, ..Outcome::default() },
    }
}

/// Finds the networks of this host that collide with the cluster's ranges.
pub(crate) async fn check_ranges(pods: Ipv4Net, services: Ipv4Net) -> Result<Outcome, RpcError> {
    let network = host::host_network()?;
    let links = network.links().await.map_err(|error| RpcError::internal(&error))?;
    let routes = network.routes().await.map_err(|error| RpcError::internal(&error))?;
    let addresses = host::local_addresses().await?;

    let routes = routes.iter().filter_map(|route| {
        let link = links.iter().find(|link| link.index == route.link)?;
        Some((route, link.name.as_str()))
    });
    let routes: Vec<_> = routes.collect();
    let mut outcome = judge_range(pods, "--cluster-cidr", &addresses, &routes);
    outcome.merge(judge_range(services, "--service-cidr", &addresses, &routes));
    Ok(outcome)
}

/// A wider route does not collide: clouds and VPNs often route all of 10.0.0.0/8. One through a
/// gateway may be how this server has reached the cluster's pods so far.
fn judge_range(
    range: Ipv4Net,
    option: &str,
    addresses: &[HostAddress],
    routes: &[(&Route, &str)],
) -> Outcome {
    let foreign = || addresses.iter().filter(|own| !own.link.starts_with(OWN_PREFIX));
    let address = foreign()
        .find(|own| range.contains(&own.address.addr()))
        .map(|own| format!("address {} on {}", own.address, own.link));
    let route = |has_gateway: bool| {
        let mut foreign = routes.iter().filter(|(_, link)| !link.starts_with(OWN_PREFIX));
        let (route, link) = foreign.find(|(route, _)| {
            range.contains(&route.destination) && route.gateway.is_some() == has_gateway
        })?;
        Some(format!("route to {} on {link}", route.destination))
    };

    let mut outcome = Outcome::default();
    if let Some(collision) = address.or_else(|| route(false)) {
        outcome.faults.push(format!(
            "this server's {collision} is in the cluster's range {range}, and only one of the two \
             networks can work here. Remove or renumber that network, or create the cluster with \
             another {option}"
        ));
    } else if let Some(route) = route(true) {
        outcome.warnings.push(format!(
            "this server's {route} is in the cluster's range {range}; remove the route unless it \
             leads to this cluster"
        ));
    } else if let Some(own) = foreign().find(|own| own.address.contains(&range)) {
        outcome.warnings.push(format!(
            "the cluster's range {range} hides that part of the network {} on {} from this server",
            own.address.trunc(),
            own.link
        ));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(address: &str, link: &str) -> HostAddress {
        HostAddress { address: address.parse().unwrap(), link: link.to_owned(), mtu: 1500 }
    }

    #[test]
    fn only_foreign_networks_inside_a_range_collide() {
        for (own, route, link, expected) in [
            ("10.96.7.2/32", "0.0.0.0/0", "eth1", (1, 0)),
            ("192.0.2.1/24", "10.96.0.0/16", "eth1", (1, 0)),
            ("192.0.2.1/24", "10.96.3.0/24", "eth1", (1, 0)),
            ("192.0.2.1/24", "10.96.0.0/16 192.0.2.7", "eth1", (0, 1)),
            ("10.0.0.2/8", "10.0.0.0/8", "eth1", (0, 1)),
            ("10.0.0.2/32", "10.0.0.0/8", "eth1", (0, 0)),
            ("10.96.0.1/24", "10.96.0.0/16", "pontoon0", (0, 0)),
        ] {
            let (destination, gateway) = route.split_once(' ').unwrap_or((route, ""));
            let (destination, gateway) = (destination.parse().unwrap(), gateway.parse().ok());
            let entry = Route { destination, gateway, link: 1, metric: 0, source: None };
            let (range, routes) = ("10.96.0.0/16".parse().unwrap(), [(&entry, link)]);
            let found = judge_range(range, "--service-cidr", &[address(own, link)], &routes);
            assert_eq!((found.faults.len(), found.warnings.len()), expected, "{own} {route}");
        }
    }

    #[test]
    fn only_offered_addresses_of_other_links_are_a_choice() {
        let all = [
            address("192.0.2.2/24", "eth0"),
            address("192.0.2.1/24", "eth0"),
            address("172.17.0.1/16", "docker0"),
            address("10.0.0.1/24", "eth1"),
        ];
        let offered = [[192, 0, 2, 2], [10, 0, 0, 1]].map(IpAddr::from);
        assert_eq!(choice([192, 0, 2, 1].into(), &offered, &all[..3]), None);
        let note = choice([192, 0, 2, 1].into(), &offered, &all).unwrap();
        assert!(note.contains("192.0.2.1 on eth0. It also has 10.0.0.1 on eth1."), "{note}");
    }
}
