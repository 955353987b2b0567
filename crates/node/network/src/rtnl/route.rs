//! Routes. The host's main table also has those of other programs, so it is written only through
//! [`MainRoutes`].

mod entry;

use super::{DUMP, INET, NEW, REPLACE, family_number};
use crate::Result;
use crate::netlink::{NetlinkMessage, NetlinkResponse, NetlinkSocket, attributes, ipv4, ne_u32};
use crate::types::Route;
use entry::INFO;
use ipnet::{IpNet, Ipv4Net};
use libc::{
    RT_SCOPE_UNIVERSE, RT_TABLE_MAIN, RTA_DST, RTA_GATEWAY, RTA_OIF, RTA_PREFSRC, RTA_PRIORITY,
    RTA_TABLE, RTM_DELROUTE, RTM_GETROUTE, RTM_NEWROUTE, RTN_UNICAST,
};
use pontoon_ip_family::IpFamily;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

pub(crate) use entry::{MAIN, RouteEntry, RouteKind};

/// The table with the host's own addresses.
pub(crate) const LOCAL: u32 = libc::RT_TABLE_LOCAL as u32;

/// Whether it is a table of ours with routes to pods. Each has the number of its rule's priority.
pub(crate) fn is_own_table(table: u32) -> bool {
    super::rule::OWN_PRIORITIES.contains(&table)
}

/// The main table as it was read, by destination, in the kernel's order.
pub(crate) struct MainRoutes(BTreeMap<IpNet, Vec<RouteEntry>>);

impl MainRoutes {
    pub(crate) fn read(socket: &mut NetlinkSocket, family: IpFamily) -> Result<Self> {
        let mut routes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for route in list_table(socket, family, MAIN)? {
            routes.entry(route.destination).or_default().push(route);
        }
        Ok(Self(routes))
    }

    /// The routes through a link.
    pub(crate) fn through(&self, link: u32) -> impl Iterator<Item = &RouteEntry> {
        self.0.values().flatten().filter(move |route| route.link == link)
    }

    /// The routes to exactly this destination.
    pub(crate) fn to(&self, destination: IpNet) -> &[RouteEntry] {
        self.0.get(&destination).map_or(&[], Vec::as_slice)
    }

    /// Adds or updates a route through a link of ours, unless a route through another link has its
    /// place. Returns whether the table has changed.
    pub(crate) fn set(&self, socket: &mut NetlinkSocket, route: &RouteEntry) -> Result<bool> {
        let has_place =
            |other: &&RouteEntry| (other.tos, other.metric) == (route.tos, route.metric);
        match self.to(route.destination).iter().find(has_place) {
            Some(first) if first == route || first.link != route.link => Ok(false),
            Some(_) => replace(socket, route).map(|()| true),
            None => Self::add(socket, route),
        }
    }

    /// Adds a route without reading the table. Returns false if any route has its place.
    pub(crate) fn add(socket: &mut NetlinkSocket, route: &RouteEntry) -> Result<bool> {
        match socket.request(route.message(RTM_NEWROUTE, NEW)) {
            Err(error) if error.is_exists() => Ok(false),
            result => result.map(|()| true),
        }
    }
}

pub(crate) fn list_table(
    socket: &mut NetlinkSocket,
    family: IpFamily,
    table: u32,
) -> Result<Vec<RouteEntry>> {
    list_where(socket, family, |route| route.table == table)
}

/// The wanted routes of all tables.
pub(crate) fn list_where(
    socket: &mut NetlinkSocket,
    family: IpFamily,
    is_wanted: impl Fn(&RouteEntry) -> bool,
) -> Result<Vec<RouteEntry>> {
    socket.dump(list_request(family), |response| {
        // A kernel without the family lists all others.
        let route = RouteEntry::parse(response.payload)?;
        (IpFamily::of(route.destination.addr()) == family && is_wanted(&route)).then_some(route)
    })
}

/// Adds a route to a table or namespace of ours, in place of that with the same destination, TOS
/// and metric.
pub(crate) fn replace(socket: &mut NetlinkSocket, route: &RouteEntry) -> Result<()> {
    socket.request(route.message(RTM_NEWROUTE, REPLACE))
}

/// Deletes the route, if it exists.
pub(crate) fn remove(socket: &mut NetlinkSocket, route: &RouteEntry) -> Result<()> {
    match socket.request(route.message(RTM_DELROUTE, 0)) {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}

/// The IPv4 routes.
pub(crate) fn list(socket: &mut NetlinkSocket) -> Result<Vec<Route>> {
    socket.dump(list_request(IpFamily::V4), parse)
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
    replace(socket, &RouteEntry::new(destination, link, gateway))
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
    let route = RouteEntry::new(destination, link, gateway.map(IpAddr::V4));
    replace(socket, &RouteEntry { table, metric, ..route })
}

/// Deletes a route of this table, if it exists.
pub(crate) fn delete_in(
    socket: &mut NetlinkSocket,
    table: u32,
    destination: Ipv4Net,
    link: u32,
) -> Result<()> {
    remove(socket, &RouteEntry { table, ..RouteEntry::new(destination, link, None) })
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
