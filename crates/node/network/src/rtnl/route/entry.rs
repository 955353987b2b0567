//! A route of either family, in any table, and its form in netlink.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use libc::{
    RT_SCOPE_LINK, RT_SCOPE_NOWHERE, RT_SCOPE_UNIVERSE, RTA_DST, RTA_GATEWAY, RTA_METRICS, RTA_OIF,
    RTA_PRIORITY, RTA_TABLE, RTM_NEWROUTE, RTN_THROW, RTN_UNICAST,
};
use pontoon_ip_family::IpFamily;

use crate::netlink::{NetlinkMessage, attributes, ip, ne_u32};
use crate::rtnl::{INET, INET6, family_number};

/// The table that is used unless a rule says otherwise.
pub(crate) const MAIN: u32 = libc::RT_TABLE_MAIN as u32;
/// Bytes of `rtmsg`.
pub(super) const INFO: usize = 12;
/// The gateway need not be in a subnet of the link (`onlink`).
const RTNH_F_ONLINK: u32 = 4;
/// Routing daemons leave these routes alone.
const RTPROT_STATIC: u8 = 4;
const RTAX_LOCK: u16 = 1;
const RTAX_MTU: u16 = 2;
/// The kernel gives it to an IPv6 route that has no metric.
const IPV6_METRIC: u32 = 1024;

/// A route. The kernel lists it as it was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RouteEntry {
    pub(crate) table: u32,
    pub(crate) destination: IpNet,
    /// Unless it is 0, the route is only for IPv4 packets with this type of service.
    pub(crate) tos: u8,
    /// Of several routes to a destination, the kernel uses that with the lowest.
    pub(crate) metric: u32,
    pub(crate) kind: RouteKind,
    /// The index of the link, or 0.
    pub(crate) link: u32,
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) mtu: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RouteKind {
    Unicast,
    /// The lookup continues with the next rule.
    Throw,
    /// Another `RTN_…`, such as a black hole.
    Other(u8),
}

impl RouteEntry {
    /// A unicast route of the main table, with the default metric.
    pub(crate) fn new(destination: impl Into<IpNet>, link: u32, gateway: Option<IpAddr>) -> Self {
        let destination = destination.into().trunc();
        let metric = if destination.addr().is_ipv6() { IPV6_METRIC } else { 0 };
        let kind = RouteKind::Unicast;
        Self { table: MAIN, destination, tos: 0, metric, kind, link, gateway, mtu: None }
    }

    /// Whether it leads to a network to which the host is attached.
    pub(crate) fn is_on_link(&self) -> bool {
        self.link != 0 && self.gateway.is_none()
    }

    pub(crate) fn overlaps(&self, range: IpNet) -> bool {
        range.contains(&self.destination) || self.destination.contains(&range)
    }

    /// A request with the header `rtmsg`: family, prefix lengths of destination and source, TOS,
    /// table, protocol, scope, type and flags.
    pub(super) fn message(&self, kind: u16, flags: u16) -> NetlinkMessage {
        let is_new = kind == RTM_NEWROUTE;
        let mut header = [0; INFO];
        header[0] = family_number(IpFamily::of(self.destination.addr()));
        header[1] = self.destination.prefix_len();
        header[3] = self.tos;
        header[6] = RT_SCOPE_NOWHERE;
        header[7] = match self.kind {
            RouteKind::Unicast => RTN_UNICAST,
            RouteKind::Throw => RTN_THROW,
            RouteKind::Other(number) => number,
        };
        if is_new {
            header[5] = RTPROT_STATIC;
            header[6] = if self.is_on_link() { RT_SCOPE_LINK } else { RT_SCOPE_UNIVERSE };
        }
        // Our IPv6 gateways are link-local.
        if self.gateway.is_some_and(|gateway| gateway.is_ipv4()) {
            header[8..12].copy_from_slice(&RTNH_F_ONLINK.to_ne_bytes());
        }

        let what = format!("{} the route to {self}", if is_new { "add" } else { "remove" });
        let mut message = NetlinkMessage::new(kind, flags, &header, what);
        message.put_ip(RTA_DST, self.destination.network());
        message.put_u32(RTA_TABLE, self.table).put_u32(RTA_PRIORITY, self.metric);
        if self.link != 0 {
            message.put_u32(RTA_OIF, self.link);
        }
        if let Some(gateway) = self.gateway {
            message.put_ip(RTA_GATEWAY, gateway);
        }
        if let Some(mtu) = self.mtu.filter(|_| is_new) {
            message.nest(RTA_METRICS, |metrics| {
                metrics.put_u32(RTAX_MTU, mtu);
                // Otherwise IPv6 ignores it for forwarded packets.
                if self.destination.addr().is_ipv6() {
                    metrics.put_u32(RTAX_LOCK, 1 << RTAX_MTU);
                }
            });
        }
        message
    }

    /// Parses a message about a route. Entries of the kernel's cache of path MTUs are not routes.
    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let (info, rest) = payload.split_at_checked(INFO)?;
        let anywhere: IpAddr = match info[0] {
            _ if ne_u32(&info[8..]) & libc::RTM_F_CLONED != 0 => return None,
            INET => Ipv4Addr::UNSPECIFIED.into(),
            INET6 => Ipv6Addr::UNSPECIFIED.into(),
            _ => return None,
        };
        let kind = match info[7] {
            RTN_UNICAST => RouteKind::Unicast,
            RTN_THROW => RouteKind::Throw,
            number => RouteKind::Other(number),
        };

        let value = |kind| attributes(rest).find(|a| a.kind == kind).map(|a| a.value);
        let mut metrics = attributes(value(RTA_METRICS).unwrap_or_default());
        let network = value(RTA_DST).and_then(ip).unwrap_or(anywhere);
        Some(Self {
            table: value(RTA_TABLE).map_or(info[4].into(), ne_u32),
            destination: IpNet::new(network, info[1]).ok()?,
            tos: info[3],
            metric: value(RTA_PRIORITY).map_or(0, ne_u32),
            kind,
            // IPv6 lists the other kinds with the loopback device.
            link: value(RTA_OIF).filter(|_| kind == RouteKind::Unicast).map_or(0, ne_u32),
            gateway: value(RTA_GATEWAY).and_then(ip),
            mtu: metrics.find(|a| a.kind == RTAX_MTU).map(|a| ne_u32(a.value)),
        })
    }
}

impl std::fmt::Display for RouteEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.destination)?;
        if let Some(gateway) = self.gateway {
            write!(f, " via {gateway}")?;
        }
        if self.table != MAIN {
            write!(f, " table {}", self.table)?;
        }
        Ok(())
    }
}
