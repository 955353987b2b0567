//! Ports on one address of the host, and fixed addresses in a network.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use pontoon_docker_types::error::ServicePart;
use pontoon_docker_types::spec::PublishedPort;
use pontoon_model::docker::{BoundPort, ComposeSettings};

use crate::error::{ComposeError, ComposeResult};
use crate::fields::FieldReader;
use crate::networks::AppNetwork;
use crate::objects::DeclaredObject;
use crate::service::{ServiceContext, StackService};

/// Publishes ports on one address. Returns false if they are for all addresses, or lack a number.
pub(crate) fn bind_ports(
    compose: &mut ComposeSettings,
    address: &str,
    ports: &[PublishedPort],
) -> bool {
    let address = address.parse::<IpAddr>().ok().filter(|address| !address.is_unspecified());
    let is_plain = |port: &PublishedPort| {
        port.published_port != 0 && ["tcp", "udp"].contains(&port.protocol.as_str())
    };
    let Some(address) = address.filter(|_| ports.iter().all(is_plain)) else { return false };
    for port in ports {
        let port = BoundPort {
            address,
            port: port.published_port,
            target: port.target_port,
            protocol: port.protocol.to_uppercase(),
        };
        if !compose.bound_ports.contains(&port) {
            compose.bound_ports.push(port);
        }
    }
    true
}

/// Reads `ipv4_address`. A preview has other subnets than its parent, so it gets any address.
pub(crate) fn read_address(
    fields: &mut FieldReader<'_>,
    network: &str,
    context: &ServiceContext<'_>,
    compose: &mut ComposeSettings,
) -> ComposeResult<()> {
    let network = context.objects.networks.get(network).filter(|_| !context.scope.is_preview());
    if let Some(network) = network
        && let Some(field) = fields.take_filled("ipv4_address")
    {
        let address = field.text()?.parse().map_err(|_| field.error("must be an IPv4 address"))?;
        compose.addresses.insert(network.name.clone(), address);
    }
    Ok(())
}

/// Checks the fixed addresses, and keeps them out of the range from which others get theirs.
pub(crate) fn reserve_addresses(
    services: &mut [StackService],
    networks: &mut BTreeMap<String, DeclaredObject<AppNetwork>>,
) -> ComposeResult<()> {
    for network in networks.values_mut() {
        let subnet: Option<Ipv4Net> =
            network.request.as_ref().and_then(|it| it.range()?.subnet.as_ref()?.parse().ok());
        let mut fixed = Vec::new();
        for service in services.iter_mut() {
            let compose = service.spec.container.compose.as_ref();
            let Some(address) = compose.and_then(|it| it.addresses.get(&network.name)) else {
                continue;
            };
            let why = if service.spec.mode.tasks_at_once().is_none_or(|tasks| tasks > 1) {
                "can't be shared by several replicas; run one replica, or remove the fixed address"
            } else if fixed.contains(address) {
                "belongs to another service"
            } else if network.request.is_some() && !subnet.is_some_and(|it| it.contains(address)) {
                "must be inside a subnet listed in the network's `ipam` settings"
            } else {
                fixed.push(*address);
                // Its name resolves to this address, unless published ports need a virtual one.
                let endpoint = &mut service.spec.endpoint;
                if endpoint.mode.is_empty() && endpoint.ports.is_empty() {
                    "dnsrr".clone_into(&mut endpoint.mode);
                }
                continue;
            };
            let place = service.place.of_part(&ServicePart::Networks);
            return Err(ComposeError::new(format!("{place}: the address {address} {why}")));
        }

        let range =
            network.request.as_mut().and_then(|it| it.ipam.as_mut()?.config.as_mut()?.first_mut());
        if let Some((range, subnet)) = range.zip(subnet).filter(|_| !fixed.is_empty()) {
            range.ip_range =
                range.ip_range.take().or_else(|| Some(range_without(subnet, &fixed)?.to_string()));
        }
    }
    Ok(())
}

/// The largest part of a subnet that has none of these addresses. People choose low addresses, so
/// it is the last such part.
#[must_use]
pub fn range_without(subnet: Ipv4Net, fixed: &[Ipv4Addr]) -> Option<Ipv4Net> {
    (1..=6).find_map(|bits| {
        let parts = subnet.trunc().subnets(subnet.prefix_len() + bits).ok()?;
        parts.filter(|part| !fixed.iter().any(|address| part.contains(address))).last()
    })
}
