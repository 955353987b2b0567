//! Addresses of links.

use super::{DUMP, REPLACE, family_number};
use crate::Result;
use crate::netlink::{NetlinkMessage, NetlinkResponse, NetlinkSocket, attributes, ip, ne_u32};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use libc::{
    IFA_ADDRESS, IFA_F_NOPREFIXROUTE, IFA_FLAGS, IFA_LOCAL, RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR,
};
use pontoon_ip_family::IpFamily;
use std::net::Ipv4Addr;

/// Bytes of `ifaddrmsg`.
const INFO: usize = 8;
const SCOPE_UNIVERSE: u8 = 0;
const SCOPE_LINK: u8 = 253;
/// `IFA_RT_PRIORITY`, and its value that marks an address of the load balancers' pool.
const METRIC: u16 = 9;
const POOL_METRIC: u32 = 2377;
/// The flags of IPv6 addresses that will not last, or cannot be used yet.
const UNSTABLE: u32 = libc::IFA_F_TEMPORARY | libc::IFA_F_DEPRECATED | libc::IFA_F_TENTATIVE;

/// An address with the index of its link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkAddress<N = Ipv4Net> {
    pub(crate) link: u32,
    pub(crate) address: N,
    /// Whether it has global scope and, for IPv6, is stable.
    pub(crate) global: bool,
    /// Whether [`lease`] has added it.
    pub(crate) leased: bool,
}

/// The IPv4 addresses.
pub(crate) fn list(socket: &mut NetlinkSocket) -> Result<Vec<LinkAddress>> {
    socket.dump(list_request(IpFamily::V4), |response| {
        parse(
            response,
            |address| if let IpNet::V4(address) = address { Some(address) } else { None },
        )
    })
}

pub(crate) fn list_ipv6(socket: &mut NetlinkSocket) -> Result<Vec<LinkAddress<Ipv6Net>>> {
    socket.dump(list_request(IpFamily::V6), |response| {
        parse(
            response,
            |address| if let IpNet::V6(address) = address { Some(address) } else { None },
        )
    })
}

fn list_request(family: IpFamily) -> NetlinkMessage {
    let mut any_link = [0; INFO];
    any_link[0] = family_number(family);
    NetlinkMessage::new(RTM_GETADDR, DUMP, &any_link, "list the addresses")
}

/// Adds an IPv6 address. It is usable at once, since nobody else can have it.
pub(crate) fn add_ipv6(socket: &mut NetlinkSocket, link: u32, address: Ipv6Net) -> Result<()> {
    let what = format!("add the address {address} to the network interface with index {link}");
    let mut request = message(RTM_NEWADDR, REPLACE, link, address, what);
    request.put_u32(IFA_FLAGS, libc::IFA_F_NODAD);
    socket.request(request)
}

/// Adds an address to a link, if the link does not have it yet.
pub(crate) fn add(socket: &mut NetlinkSocket, link: u32, address: Ipv4Net) -> Result<()> {
    let what = format!("add the address {address} to the network interface with index {link}");
    socket.request(message(RTM_NEWADDR, REPLACE, link, address, what))
}

/// Adds an address with the broadcast address of its subnet.
pub(crate) fn add_with_broadcast(
    socket: &mut NetlinkSocket,
    link: u32,
    address: Ipv4Net,
) -> Result<()> {
    let what = format!("add the address {address} to the network interface with index {link}");
    let mut request = message(RTM_NEWADDR, REPLACE, link, address, what);
    request.put_ip(libc::IFA_BROADCAST, address.broadcast());
    socket.request(request)
}

/// Adds an address, but not the route to its subnet that the kernel usually adds.
pub(crate) fn add_without_route(
    socket: &mut NetlinkSocket,
    link: u32,
    address: Ipv4Net,
) -> Result<()> {
    let what = format!("add the address {address} to the network interface with index {link}");
    let mut request = message(RTM_NEWADDR, REPLACE, link, address, what);
    request.put_u32(IFA_FLAGS, IFA_F_NOPREFIXROUTE);
    socket.request(request)
}

/// Adds an address for this many seconds, or renews it. With its scope the kernel does not choose
/// it as the source of the host's own connections.
pub(crate) fn lease(
    socket: &mut NetlinkSocket,
    link: u32,
    address: Ipv4Addr,
    seconds: u32,
) -> Result<()> {
    let what = format!("add the address {address} to the network interface with index {link}");
    let mut header = header(Ipv4Net::from(address).into(), link);
    header[3] = SCOPE_LINK;
    let mut request = NetlinkMessage::new(RTM_NEWADDR, REPLACE, &header, what);
    // `ifa_cacheinfo`: the preferred and the valid lifetime, and two times that the kernel sets.
    let lifetimes = [seconds, seconds, 0, 0].map(u32::to_ne_bytes).concat();
    request.put_ip(IFA_LOCAL, address).put_ip(IFA_ADDRESS, address);
    request.put(libc::IFA_CACHEINFO, &lifetimes).put_u32(METRIC, POOL_METRIC);
    socket.request(request)
}

pub(crate) fn delete(socket: &mut NetlinkSocket, link: u32, address: Ipv4Net) -> Result<()> {
    let what = format!("remove the address {address} from the network interface with index {link}");
    socket.request(message(RTM_DELADDR, 0, link, address, what))
}

/// Makes these the only addresses of a link.
pub(crate) fn set(socket: &mut NetlinkSocket, link: u32, addresses: &[Ipv4Net]) -> Result<()> {
    let existing = list(socket)?.into_iter().filter(|existing| existing.link == link);
    let existing: Vec<Ipv4Net> = existing.map(|existing| existing.address).collect();
    for address in existing.iter().filter(|address| !addresses.contains(address)) {
        delete(socket, link, *address)?;
    }

    // Adding one again would send a notification.
    let mut missing = addresses.iter().filter(|address| !existing.contains(address));
    missing.try_for_each(|address| add(socket, link, *address))
}

fn message(
    kind: u16,
    flags: u16,
    link: u32,
    address: impl Into<IpNet>,
    what: String,
) -> NetlinkMessage {
    let address = address.into();
    let mut message = NetlinkMessage::new(kind, flags, &header(address, link), what);
    message.put_ip(IFA_LOCAL, address.addr()).put_ip(IFA_ADDRESS, address.addr());
    message
}

/// `ifaddrmsg`: family, prefix, flags, scope, link.
fn header(address: IpNet, link: u32) -> [u8; INFO] {
    let mut bytes = [0; INFO];
    bytes[0] = family_number(IpFamily::of(address.addr()));
    bytes[1] = address.prefix_len();
    bytes[4..8].copy_from_slice(&link.to_ne_bytes());
    bytes
}

fn parse<N>(
    response: NetlinkResponse<'_>,
    of_family: fn(IpNet) -> Option<N>,
) -> Option<LinkAddress<N>> {
    let (info, rest) = response.payload.split_at_checked(INFO)?;
    if response.kind != RTM_NEWADDR {
        return None;
    }
    let value = |kind| attributes(rest).find(|a| a.kind == kind).and_then(|a| ip(a.value));
    let address = value(IFA_LOCAL).or_else(|| value(IFA_ADDRESS))?;
    Some(LinkAddress {
        link: ne_u32(&info[4..]),
        address: of_family(IpNet::new(address, info[1]).ok()?)?,
        global: info[3] == SCOPE_UNIVERSE
            && (address.is_ipv4() || u32::from(info[2]) & UNSTABLE == 0),
        leased: info[3] == SCOPE_LINK
            && attributes(rest).any(|a| a.kind == METRIC && ne_u32(a.value) == POOL_METRIC),
    })
}
