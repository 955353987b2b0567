//! Routes, mostly of the main table.

use super::{DUMP, INET, REPLACE, family_number};
use crate::Result;
use crate::netlink::{
    NetlinkMessage, NetlinkResponse, NetlinkSocket, attributes, ip, ipv4, ne_u32,
};
use crate::types::Route;
use ipnet::{IpNet, Ipv4Net};
use libc::{
    RT_SCOPE_LINK, RT_SCOPE_UNIVERSE, RT_TABLE_MAIN, RTA_DST, RTA_GATEWAY, RTA_OIF, RTA_PREFSRC,
    RTA_PRIORITY, RTA_TABLE, RTM_DELROUTE, RTM_GETROUTE, RTM_NEWROUTE, RTN_UNICAST,
};
use pontoon_ip_family::IpFamily;
use std::net::{IpAddr, Ipv4Addr};

/// The table that is used unless a rule says otherwise.
pub(crate) const MAIN: u32 = RT_TABLE_MAIN as u32;
/// Bytes of `rtmsg`.
const INFO: usize = 12;
/// The gateway need not be in a subnet of the link (`onlink`).
const RTNH_F_ONLINK: u32 = 4;
/// Routing daemons leave these routes alone.
const RTPROT_STATIC: u8 = 4;

/// The IPv4 routes.
pub(crate) fn list(socket: &mut NetlinkSocket) -> Result<Vec<Route>> {
    socket.dump(list_request(IpFamily::V4), parse)
}

/// The destinations and gateways of the main table's routes through a link, but not of a default
/// route.
pub(crate) fn list_via(
    socket: &mut NetlinkSocket,
    family: IpFamily,
    link: u32,
) -> Result<Vec<(IpNet, IpAddr)>> {
    socket.dump(list_request(family), |response| {
        let (info, rest) = response.payload.split_at_checked(INFO)?;
        let value = |kind| attributes(rest).find(|a| a.kind == kind).map(|a| a.value);
        let is_wanted = ne_u32(value(RTA_OIF)?) == link && ne_u32(value(RTA_TABLE)?) == MAIN;
        let destination = IpNet::new(ip(value(RTA_DST)?)?, info[1]).ok()?;
        is_wanted.then_some((destination, ip(value(RTA_GATEWAY)?)?))
    })
}

fn list_request(family: IpFamily) -> NetlinkMessage {
    let mut header = [0; INFO];
    header[0] = family_number(family);
    NetlinkMessage::new(RTM_GETROUTE, DUMP, &header, "list the routes")
}

/// Adds or replaces a route through a link, with or without a gateway.
pub(crate) fn add(
    socket: &mut NetlinkSocket,
    destination: impl Into<IpNet>,
    link: u32,
    gateway: Option<IpAddr>,
) -> Result<()> {
    let destination = destination.into();
    let via = gateway.map_or_else(String::new, |gateway| format!(" via {gateway}"));
    let what = format!("add the route to {destination}{via}");
    socket.request(message(RTM_NEWROUTE, REPLACE, destination, link, gateway, what))
}

/// Sets the default route as `ip route replace` does, through a gateway in the link's subnet.
pub(crate) fn set_default(socket: &mut NetlinkSocket, link: u32, gateway: IpAddr) -> Result<()> {
    let mut header = [0; INFO];
    header[0] = family_number(IpFamily::of(gateway));
    header[4..8].copy_from_slice(&[
        RT_TABLE_MAIN,
        libc::RTPROT_BOOT,
        RT_SCOPE_UNIVERSE,
        RTN_UNICAST,
    ]);
    let what = format!("add the default route via {gateway}");
    let mut request = NetlinkMessage::new(RTM_NEWROUTE, REPLACE, &header, what);
    request.put_u32(RTA_OIF, link).put_ip(RTA_GATEWAY, gateway);
    socket.request(request)
}

/// Adds or replaces a route in this table and with this metric: of several routes to a destination,
/// the kernel uses the one with the lowest.
pub(crate) fn add_in(
    socket: &mut NetlinkSocket,
    (table, metric): (u32, u32),
    destination: Ipv4Net,
    link: u32,
    gateway: Option<Ipv4Addr>,
) -> Result<()> {
    let what = format!("add the route to {destination} to the routing table {table}");
    let gateway = gateway.map(IpAddr::V4);
    let mut request = message(RTM_NEWROUTE, REPLACE, destination.into(), link, gateway, what);
    request.put_u32(RTA_TABLE, table).put_u32(RTA_PRIORITY, metric);
    socket.request(request)
}

/// Deletes a route of this table, if it exists.
pub(crate) fn delete_in(
    socket: &mut NetlinkSocket,
    table: u32,
    destination: Ipv4Net,
    link: u32,
) -> Result<()> {
    let what = format!("remove the route to {destination} from the routing table {table}");
    let any_gateway = None;
    let mut request = message(RTM_DELROUTE, 0, destination.into(), link, any_gateway, what);
    request.put_u32(RTA_TABLE, table);
    match socket.request(request) {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}

/// Deletes the route, if it exists.
pub(crate) fn delete(
    socket: &mut NetlinkSocket,
    destination: impl Into<IpNet>,
    link: u32,
) -> Result<()> {
    let destination = destination.into();
    let what = format!("remove the route to {destination}");
    let any_gateway = None;
    match socket.request(message(RTM_DELROUTE, 0, destination, link, any_gateway, what)) {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}

/// A request with the header `rtmsg`: family, prefix lengths of destination and source, TOS, table,
/// protocol, scope, type and flags.
fn message(
    kind: u16,
    flags: u16,
    destination: IpNet,
    link: u32,
    gateway: Option<IpAddr>,
    what: String,
) -> NetlinkMessage {
    let mut header = [0; INFO];
    header[0] = family_number(IpFamily::of(destination.addr()));
    header[1] = destination.prefix_len();
    header[4] = RT_TABLE_MAIN;
    if kind == RTM_NEWROUTE {
        header[5] = RTPROT_STATIC;
        header[6] = if gateway.is_some() { RT_SCOPE_UNIVERSE } else { RT_SCOPE_LINK };
        header[7] = RTN_UNICAST;
    } else {
        header[6] = libc::RT_SCOPE_NOWHERE;
    }
    // Our IPv6 gateways are link-local.
    if gateway.is_some_and(|gateway| gateway.is_ipv4()) {
        header[8..12].copy_from_slice(&RTNH_F_ONLINK.to_ne_bytes());
    }
    let mut message = NetlinkMessage::new(kind, flags, &header, what);
    message.put_ip(RTA_DST, destination.network()).put_u32(RTA_OIF, link);
    if let Some(gateway) = gateway {
        message.put_ip(RTA_GATEWAY, gateway);
    }
    message
}

fn parse(response: NetlinkResponse<'_>) -> Option<Route> {
    let (info, rest) = response.payload.split_at_checked(INFO)?;
    if response.kind != RTM_NEWROUTE || info[0] != INET || info[7] != RTN_UNICAST {
        return None;
    }
    let (mut to, mut table) = (Ipv4Addr::UNSPECIFIED, u32::from(info[4]));
    let (mut gateway, mut link, mut metric, mut source) = (None, 0, 0, None);
    for attribute in attributes(rest) {
        match attribute.kind {
            RTA_DST => to = ipv4(attribute.value)?,
            RTA_TABLE => table = ne_u32(attribute.value),
            RTA_GATEWAY => gateway = ipv4(attribute.value),
            RTA_OIF => link = ne_u32(attribute.value),
            RTA_PRIORITY => metric = ne_u32(attribute.value),
            RTA_PREFSRC => source = ipv4(attribute.value),
            _ => {}
        }
    }
    if table != MAIN {
        return None;
    }
    Some(Route { destination: Ipv4Net::new(to, info[1]).ok()?, gateway, link, metric, source })
}
