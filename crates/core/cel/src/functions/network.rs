//! IP addresses and CIDR ranges.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{Function, cost, global, method, text};
use crate::error::{Error, excerpt, fail, no_overload};
use crate::value::{Opaque, Outcome, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    global("ip", "string > ip", cost::pass, |it, meter| {
        Opaque::Ip(parse_address(text(it, 0)?)?).into_value(meter)
    }),
    global("isIP", "string > bool", cost::pass, |it, _| {
        Ok(Value::Bool(parse_address(text(it, 0)?).is_ok()))
    }),
    global("ip.isCanonical", "string > bool", cost::two_passes, |it, _| {
        let text = text(it, 0)?;
        Ok(Value::Bool(parse_address(text)?.to_string() == text))
    }),
    method("family", "ip > int", cost::one, |it, _| {
        Ok(Value::Int(if address(&it[0])?.is_ipv4() { 4 } else { 6 }))
    }),
    method("isUnspecified", "ip > bool", cost::one, |it, _| test(it, IpAddr::is_unspecified)),
    method("isLoopback", "ip > bool", cost::one, |it, _| test(it, IpAddr::is_loopback)),
    method("isLinkLocalMulticast", "ip > bool", cost::one, |it, _| test(it, is_local_multicast)),
    method("isLinkLocalUnicast", "ip > bool", cost::one, |it, _| test(it, is_local_unicast)),
    method("isGlobalUnicast", "ip > bool", cost::one, |it, _| test(it, is_global_unicast)),
    global("cidr", "string > cidr", cost::pass, |it, meter| {
        Opaque::Cidr(parse_range(text(it, 0)?)?).into_value(meter)
    }),
    global("isCIDR", "string > bool", cost::pass, |it, _| {
        Ok(Value::Bool(parse_range(text(it, 0)?).is_ok()))
    }),
    method("containsIP", "cidr ip > bool; cidr string > bool", cost::one, |it, _| {
        let other = it[1].as_str().map_or_else(|| address(&it[1]), parse_address)?;
        Ok(Value::Bool(range(&it[0])?.contains(&other)))
    }),
    method("containsCIDR", "cidr cidr > bool; cidr string > bool", cost::one, |it, _| {
        let other = it[1].as_str().map_or_else(|| range(&it[1]), parse_range)?;
        Ok(Value::Bool(range(&it[0])?.contains(&other)))
    }),
    method("ip", "cidr > ip", cost::one, |it, meter| {
        Opaque::Ip(range(&it[0])?.addr()).into_value(meter)
    }),
    method("masked", "cidr > cidr", cost::one, |it, meter| {
        Opaque::Cidr(range(&it[0])?.trunc()).into_value(meter)
    }),
    method("prefixLength", "cidr > int", cost::one, |it, _| {
        Ok(Value::Int(range(&it[0])?.prefix_len().into()))
    }),
];

fn parse_address(text: &str) -> Result<IpAddr, Error> {
    let shown = excerpt(text);
    match text.parse::<IpAddr>() {
        Ok(address) if address.to_canonical() == address => Ok(address),
        Ok(_) => fail(format!("IPv4-mapped IPv6 address {shown:?} is not allowed")),
        Err(_) if text.contains('%') => {
            fail(format!("IP address {shown:?} with zone value is not allowed"))
        }
        Err(_) => fail(format!("IP Address {shown:?} parse error during conversion from string")),
    }
}

fn parse_range(text: &str) -> Result<IpNet, Error> {
    let parsed = text.split_once('/').and_then(|(address, bits)| {
        let length = bits.parse().ok().filter(|length: &u8| length.to_string() == bits)?;
        IpNet::new(parse_address(address).ok()?, length).ok()
    });
    parsed.ok_or_else(|| {
        let shown = excerpt(text);
        Error::new(format!("network address parse error during conversion from string: {shown:?}"))
    })
}

fn address(value: &Value<'_>) -> Result<IpAddr, Error> {
    if let Some(Opaque::Ip(address)) = value.as_opaque() { Ok(*address) } else { no_overload() }
}

fn range(value: &Value<'_>) -> Result<IpNet, Error> {
    if let Some(Opaque::Cidr(range)) = value.as_opaque() { Ok(*range) } else { no_overload() }
}

fn test<'a>(arguments: &[Value<'a>], holds: fn(&IpAddr) -> bool) -> Outcome<'a> {
    Ok(Value::Bool(holds(&address(&arguments[0])?)))
}

fn is_local_multicast(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.octets().starts_with(&[224, 0, 0]),
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_local_unicast(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// As in Go, private addresses are global, too.
fn is_global_unicast(address: &IpAddr) -> bool {
    let is_broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    !(is_broadcast || is_special || is_local_unicast(address))
}
