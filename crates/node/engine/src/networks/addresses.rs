//! Chooses the subnets of bridge networks, and the addresses of their members, as Docker does.
//! Pure.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use http::StatusCode;
use ipnet::Ipv4Net;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_model::host_networks::{is_catch_all, overlap};

use super::bridge_table::{BridgeNetwork, UsedSubnets};

/// Docker's default address pools, each with the prefix length of its subnets.
const POOLS: [(Ipv4Net, u8); 5] = [
    (Ipv4Net::new_assert(Ipv4Addr::new(172, 17, 0, 0), 16), 16),
    (Ipv4Net::new_assert(Ipv4Addr::new(172, 18, 0, 0), 15), 16),
    (Ipv4Net::new_assert(Ipv4Addr::new(172, 20, 0, 0), 14), 16),
    (Ipv4Net::new_assert(Ipv4Addr::new(172, 24, 0, 0), 13), 16),
    (Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16), 20),
];

/// The first free subnet. Only the default network gets the very first, at whose gateway programs
/// expect the host. If catch-all routes such as a VPN's 172.16.0.0/12 leave no subnet free, they
/// are ignored.
pub(super) fn free_subnet(used: &UsedSubnets, is_default: bool) -> DockerResult<Ipv4Net> {
    let first_free = |avoids_catch_all: bool| {
        let all =
            POOLS.iter().flat_map(|(pool, prefix)| pool.subnets(*prefix).into_iter().flatten());
        let avoided = used
            .iter()
            .filter(|(range, what)| avoids_catch_all || what.is_some() || !is_catch_all(**range));
        let is_free = |subnet: &Ipv4Net| !avoided.clone().any(|(other, _)| overlap(subnet, other));
        all.skip(usize::from(!is_default)).find(is_free)
    };
    first_free(true).or_else(|| first_free(false)).ok_or_else(|| {
        DockerError::bad_request(
            "all predefined address pools have been fully subnetted; remove unused networks with \
             `docker network prune`, or choose one with --subnet",
        )
    })
}

/// Checks a subnet that the user has chosen.
pub(super) fn check_subnet(subnet: Ipv4Net, used: &UsedSubnets) -> DockerResult<()> {
    let mut others = used.iter().filter(|(other, _)| overlap(&subnet, other));
    let Some((other, what)) = others.find_map(|(other, what)| Some((other, what.as_ref()?))) else {
        return Ok(());
    };
    let why = format!(
        "Pool overlaps with other one on this address space: {subnet} overlaps with {other}, {what}"
    );
    Err(DockerError::new(StatusCode::FORBIDDEN, why))
}

/// The address of a new member: the one that it wants, or the lowest free one. `taken` are those of
/// the other members.
pub(crate) fn member_address(
    network: &BridgeNetwork,
    wanted: Option<Ipv4Addr>,
    taken: &BTreeSet<Ipv4Addr>,
) -> DockerResult<Ipv4Addr> {
    let (subnet, name) = (network.subnet(), &network.name);
    let is_free = |address: &Ipv4Addr| {
        ![subnet.network(), subnet.broadcast(), network.bridge.address.addr()].contains(address)
            && !taken.contains(address)
            && !network.reserved.values().any(|reserved| reserved == address)
    };
    match wanted {
        Some(address) if !subnet.contains(&address) => Err(DockerError::bad_request(format!(
            "invalid endpoint settings: no configured subnet of the network {name} contains the IP \
             address {address}"
        ))),
        Some(address) if is_free(&address) => Ok(address),
        Some(address) => Err(DockerError::new(
            StatusCode::FORBIDDEN,
            format!("Address already in use: {address} in the network {name}"),
        )),
        None => {
            let pool = network.ip_range.unwrap_or(subnet);
            let all = (u32::from(pool.network())..=u32::from(pool.broadcast())).map(Ipv4Addr::from);
            all.into_iter().find(is_free).ok_or_else(|| {
                DockerError::bad_request(format!(
                    "no available IPv4 addresses on this network's address pools: {name} ({pool})"
                ))
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> Ipv4Net {
        text.parse().unwrap()
    }

    #[test]
    fn subnets_avoid_the_networks_of_the_host() {
        let mut used = UsedSubnets::new();
        assert_eq!(free_subnet(&used, true).unwrap(), net("172.17.0.0/16"));
        assert_eq!(free_subnet(&used, false).unwrap(), net("172.18.0.0/16"));
        used.insert(net("172.16.0.0/12"), None);
        used.insert(net("192.168.1.0/24"), Some("the network of the device eth0".to_owned()));
        assert_eq!(free_subnet(&used, true).unwrap(), net("192.168.16.0/20"));
        // The user may hide what is behind a router, but not the host's own network.
        assert!(check_subnet(net("172.20.0.0/24"), &used).is_ok());
        let refused = check_subnet(net("192.168.0.0/16"), &used).unwrap_err();
        assert!(refused.message.ends_with("device eth0"), "{}", refused.message);
        used.insert(net("192.168.0.0/16"), None);
        assert_eq!(free_subnet(&used, false).unwrap(), net("172.18.0.0/16"));
        used.values_mut().for_each(|what| *what = Some("an attached network".to_owned()));
        assert!(free_subnet(&used, false).unwrap_err().message.contains("network prune"));
    }

    #[test]
    fn members_get_the_lowest_free_address() {
        let address = |last| Ipv4Addr::new(10, 1, 0, last);
        let mut network = BridgeNetwork::new("id".to_owned(), "back", net("10.1.0.0/29"));
        network.reserved.insert("router".to_owned(), address(2));
        let mut taken = BTreeSet::from([address(4)]);
        for expected in [3, 5, 6] {
            assert_eq!(member_address(&network, None, &taken).unwrap(), address(expected));
            taken.insert(address(expected));
        }
        assert!(
            member_address(&network, None, &taken).unwrap_err().message.contains("no available")
        );
        let wanted = |last| member_address(&network, Some(address(last)), &BTreeSet::new());
        assert_eq!(wanted(5).unwrap(), address(5));
        for (last, status) in [(0, 403), (1, 403), (2, 403), (7, 403), (8, 400)] {
            assert_eq!(wanted(last).unwrap_err().status, status, "{last}");
        }
    }
}
