//! Asks the kernel which way a packet of the host would take (`ip route get`).

use std::net::Ipv4Addr;

use libc::{RTA_DST, RTA_GATEWAY, RTA_MARK, RTA_OIF, RTA_SRC, RTM_GETROUTE};

use super::INET;
use super::route::RouteEntry;
use crate::netlink::{NetlinkMessage, NetlinkSocket, attributes, ipv4, ne_u32};
use crate::{NetworkError, Result};

/// Bytes of `rtmsg`.
const INFO: usize = 12;
const ADDRESS_BITS: u8 = 32;
/// `RTM_F_FIB_MATCH` and `RTM_F_LOOKUP_TABLE`.
const FIB_MATCH: u32 = 0x3000;

/// What the kernel routes a packet by.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Flow {
    /// An address of the host, or the unspecified one.
    pub(crate) from: Ipv4Addr,
    pub(crate) to: Ipv4Addr,
    pub(crate) mark: u32,
    pub(crate) tos: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextHop {
    pub(crate) link: u32,
    pub(crate) gateway: Option<Ipv4Addr>,
}

/// `None` if the packet has no route.
pub(crate) fn next_hop(socket: &mut NetlinkSocket, flow: Flow) -> Result<Option<NextHop>> {
    ask(socket, flow, 0, |payload| {
        let rest = payload.get(INFO..)?;
        let value = |kind| attributes(rest).find(|a| a.kind == kind).map(|a| a.value);
        let gateway = value(RTA_GATEWAY).and_then(ipv4);
        value(RTA_OIF).map(|link| NextHop { link: ne_u32(link), gateway })
    })
}

/// Likewise the route itself, as its table has it.
pub(crate) fn route(socket: &mut NetlinkSocket, flow: Flow) -> Result<Option<RouteEntry>> {
    ask(socket, flow, FIB_MATCH, RouteEntry::parse)
}

fn ask<T>(
    socket: &mut NetlinkSocket,
    flow: Flow,
    flags: u32,
    parse: fn(&[u8]) -> Option<T>,
) -> Result<Option<T>> {
    let mut header = [0; INFO];
    header[..4].copy_from_slice(&[INET, ADDRESS_BITS, ADDRESS_BITS, flow.tos]);
    header[8..].copy_from_slice(&flags.to_ne_bytes());
    let what = format!("find the route to {}", flow.to);
    let mut request = NetlinkMessage::new(RTM_GETROUTE, 0, &header, what);
    request.put_ip(RTA_SRC, flow.from).put_ip(RTA_DST, flow.to).put_u32(RTA_MARK, flow.mark);

    let mut found = None;
    match socket.query(request, |response| found = parse(response.payload)) {
        // Each kind of route that leads nowhere has an errno of its own.
        Ok(()) | Err(NetworkError::Refused { .. }) => Ok(found),
        Err(error) => Err(error),
    }
}
