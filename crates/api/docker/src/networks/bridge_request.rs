//! What a request to create a network says about a bridge network. Pure.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use pontoon_agent_network::Bridge;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::networks::{NewNetworkBody, OPTION_MTU, parse_subnet, unsupported};
use pontoon_engine::networks::{BridgeNetwork, DOCKER_OPTIONS};
use pontoon_ip_family::Ipv6Prefix;

/// The prefix lengths of subnets: the smallest has room for one container.
const PREFIXES: std::ops::RangeInclusive<u8> = 8..=30;
/// What IPv4 allows.
const MTU: std::ops::RangeInclusive<u32> = 68..=65_535;

/// The subnet that the client has chosen, if any.
pub(super) fn chosen_subnet(body: &NewNetworkBody) -> DockerResult<Option<Ipv4Net>> {
    let text = body.range().and_then(|range| given(range.subnet.as_ref()));
    let Some(subnet) = text.map(parse_subnet).transpose()? else { return Ok(None) };
    let first = subnet.network();
    if !PREFIXES.contains(&subnet.prefix_len()) || first.is_loopback() || first.is_multicast() {
        let why = format!("Invalid subnet {subnet}: use unicast addresses, from /8 to /30");
        return Err(DockerError::bad_request(why));
    }
    Ok(Some(subnet))
}

/// The network with this ID and subnet.
pub(super) fn describe(
    body: &NewNetworkBody,
    id: String,
    subnet: Ipv4Net,
) -> DockerResult<BridgeNetwork> {
    let mut network = BridgeNetwork::new(id, &body.name, subnet);
    network.bridge.internal = body.internal;
    network.bridge.ipv6 = ipv6_subnet(body, &network.id)?;
    network.attachable = body.attachable;
    network.labels = body.labels.clone().unwrap_or_default();
    network.ipam_options = body.ipam_options();
    network.options = body.options.clone().unwrap_or_default();
    for (option, value) in &network.options {
        set_option(&mut network.bridge, option, value)?;
    }
    let Some(range) = body.range() else { return Ok(network) };
    let member = |what: &str, text: &str| {
        let address = text.split('/').next().and_then(|text| text.parse::<Ipv4Addr>().ok());
        let is_end = |address: &Ipv4Addr| [subnet.network(), subnet.broadcast()].contains(address);
        address.filter(|address| subnet.contains(address) && !is_end(address)).ok_or_else(|| {
            DockerError::bad_request(format!("invalid {what} {text}: not an address in {subnet}"))
        })
    };
    if let Some(text) = given(range.gateway.as_ref()) {
        network.bridge.address = Ipv4Net::new_assert(member("gateway", text)?, subnet.prefix_len());
    }
    for (name, text) in range.auxiliary_addresses.iter().flatten() {
        network.reserved.insert(name.clone(), member("auxiliary address", text)?);
    }
    network.ip_range = given(range.ip_range.as_ref()).map(parse_subnet).transpose()?;
    if let Some(pool) = network.ip_range.filter(|pool| !subnet.contains(pool)) {
        return Err(DockerError::bad_request(format!(
            "invalid ip-range {pool}: not within {subnet}"
        )));
    }
    Ok(network)
}

/// The IPv6 subnet that the client has chosen, or else a unique local one that follows from the ID.
fn ipv6_subnet(body: &NewNetworkBody, id: &str) -> DockerResult<Option<Ipv6Net>> {
    let Some(ranges) = body.ipv6_ranges() else { return Ok(None) };
    let range = match ranges[..] {
        [] => {
            let random = id.get(..14).and_then(|digits| u128::from_str_radix(digits, 16).ok());
            let address = Ipv6Addr::from_bits(0xfd << 120 | random.unwrap_or_default() << 64);
            return Ok(Some(Ipv6Net::new_assert(address, 64)));
        }
        [range] => range,
        _ => return Err(unsupported("IPAM.Config", "a network has one subnet of each family")),
    };

    let has_reserved = range.auxiliary_addresses.iter().any(|all| !all.is_empty());
    if has_reserved || given(range.gateway.as_ref()).or(given(range.ip_range.as_ref())).is_some() {
        let advice = "IPv6 addresses follow from the IPv4 ones; give only the IPv6 subnet";
        return Err(unsupported("IPAM.Config", advice));
    }
    let text = range.subnet.as_deref().unwrap_or_default();
    let invalid = |why| DockerError::bad_request(format!("Invalid subnet {text}: it {why}"));
    text.parse::<Ipv6Prefix>().map_err(invalid)?;
    Ok(text.parse::<Ipv6Net>().ok().map(|subnet| subnet.trunc()))
}

fn given(text: Option<&String>) -> Option<&str> {
    text.map(String::as_str).filter(|text| !text.is_empty())
}

fn set_option(bridge: &mut Bridge, option: &str, value: &str) -> DockerResult<()> {
    let invalid =
        || DockerError::bad_request(format!("invalid value {value:?} of the option {option}"));
    // As Go's `strconv.ParseBool`.
    let flag = || match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(invalid()),
    };
    if option == OPTION_MTU {
        bridge.mtu = Some(value.parse().ok().filter(|mtu| MTU.contains(mtu)).ok_or_else(invalid)?);
        return Ok(());
    }
    let Some(name) = option.strip_prefix(DOCKER_OPTIONS) else { return Ok(()) };
    match (name, value) {
        ("bridge.name", _) => value.clone_into(&mut bridge.device),
        ("bridge.enable_icc", _) => bridge.connects_members = flag()?,
        ("bridge.enable_ip_masquerade", _) => bridge.masquerade = flag()?,
        // These ask for what every network has.
        ("bridge.host_binding_ipv4", "0.0.0.0")
        | ("bridge.gateway_mode_ipv4" | "bridge.gateway_mode_ipv6", "nat")
        | ("container_iface_prefix", "eth") => {}
        ("enable_ipv4", _) if flag()? => {}
        ("enable_ipv6", _) if flag()? == bridge.ipv6.is_some() => {}
        ("bridge.default_bridge", _) if !flag()? => {}
        ("bridge.host_binding_ipv4", _) => {
            return Err(unsupported(option, "name the address in each --publish"));
        }
        _ => return Err(unsupported(option, "leave it out")),
    }
    Ok(())
}
