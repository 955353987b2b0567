//! Permanent neighbour entries: those of ARP and NDP, and FDB entries of VXLAN devices.

use super::{BRIDGE, DUMP, INET, INET6, REPLACE};
use crate::Result;
use crate::netlink::{NetlinkMessage, NetlinkResponse, NetlinkSocket, attributes, ip, ne_u32};
use libc::{
    NDA_DST, NDA_IFINDEX, NDA_LLADDR, NTF_SELF, NUD_PERMANENT, RTM_DELNEIGH, RTM_GETNEIGH,
    RTM_NEWNEIGH,
};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Bytes of `ndmsg`.
const INFO: usize = 12;
/// The index in a request that lists the neighbours of all links.
const ALL_LINKS: u32 = 0;

/// One of a link's neighbour tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NeighbourTable {
    /// IPv4 address to MAC.
    Arp,
    /// IPv6 address to MAC.
    Ndp,
    /// The FDB: MAC to underlay address.
    Fdb,
}

impl NeighbourTable {
    fn family(self) -> u8 {
        match self {
            Self::Arp => INET,
            Self::Ndp => INET6,
            Self::Fdb => BRIDGE,
        }
    }
}

/// An entry of any table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Neighbour {
    /// The neighbour's own address, or in the FDB that of its node on the underlay.
    pub(crate) address: IpAddr,
    pub(crate) mac: [u8; 6],
}

/// A link's entries that have both an address and a MAC.
pub(crate) fn list(
    socket: &mut NetlinkSocket,
    table: NeighbourTable,
    link: u32,
) -> Result<Vec<Neighbour>> {
    let mut message =
        NetlinkMessage::new(RTM_GETNEIGH, DUMP, &header(table, ALL_LINKS), "list the neighbours");
    if table != NeighbourTable::Fdb {
        // The overlay's device has a neighbour for each node.
        message.put_u32(NDA_IFINDEX, link);
    }
    socket.dump(message, |response| parse(response, table, link))
}

pub(crate) fn add(
    socket: &mut NetlinkSocket,
    table: NeighbourTable,
    link: u32,
    entry: Neighbour,
) -> Result<()> {
    socket.request(message(RTM_NEWNEIGH, REPLACE, table, link, entry))
}

/// Makes these the only entries in a neighbour table of a link.
pub(crate) fn set(
    socket: &mut NetlinkSocket,
    table: NeighbourTable,
    link: u32,
    wanted: &BTreeSet<Neighbour>,
) -> Result<()> {
    let present = BTreeSet::from_iter(list(socket, table, link)?);
    wanted.difference(&present).try_for_each(|entry| add(socket, table, link, *entry))?;

    // A new entry has replaced that with the same key.
    let key = |entry: &Neighbour| match table {
        NeighbourTable::Fdb => (Some(entry.mac), None),
        NeighbourTable::Arp | NeighbourTable::Ndp => (None, Some(entry.address)),
    };
    let keys: BTreeSet<_> = wanted.iter().map(key).collect();
    let mut stale = present.iter().filter(|entry| !keys.contains(&key(entry)));
    stale.try_for_each(|entry| delete(socket, table, link, *entry))
}

/// Deletes the entry, if it exists.
pub(crate) fn delete(
    socket: &mut NetlinkSocket,
    table: NeighbourTable,
    link: u32,
    entry: Neighbour,
) -> Result<()> {
    match socket.request(message(RTM_DELNEIGH, 0, table, link, entry)) {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}

fn message(
    kind: u16,
    flags: u16,
    table: NeighbourTable,
    link: u32,
    entry: Neighbour,
) -> NetlinkMessage {
    let verb = if kind == RTM_NEWNEIGH { "add" } else { "remove" };
    let what =
        format!("{verb} the neighbour {} {}", entry.address, crate::mac::MacAddress(entry.mac));
    let mut message = NetlinkMessage::new(kind, flags, &header(table, link), what);
    message.put_ip(NDA_DST, entry.address).put(NDA_LLADDR, &entry.mac);
    message
}

/// `ndmsg`: family, link, state, flags, type.
fn header(table: NeighbourTable, link: u32) -> [u8; INFO] {
    let mut bytes = [0; INFO];
    bytes[0] = table.family();
    bytes[4..8].copy_from_slice(&link.to_ne_bytes());
    bytes[8..10].copy_from_slice(&NUD_PERMANENT.to_ne_bytes());
    if table == NeighbourTable::Fdb {
        bytes[10] = NTF_SELF;
    }
    bytes
}

fn parse(response: NetlinkResponse<'_>, table: NeighbourTable, link: u32) -> Option<Neighbour> {
    let (info, rest) = response.payload.split_at_checked(INFO)?;
    if response.kind != RTM_NEWNEIGH || info[0] != table.family() || ne_u32(&info[4..]) != link {
        return None;
    }
    // The kernel also lists the multicast groups of IPv6.
    let is_permanent = u16::from_ne_bytes([info[8], info[9]]) & NUD_PERMANENT != 0;
    if table == NeighbourTable::Ndp && !is_permanent {
        return None;
    }
    let value = |kind| attributes(rest).find(|a| a.kind == kind).map(|a| a.value);
    Some(Neighbour { address: ip(value(NDA_DST)?)?, mac: value(NDA_LLADDR)?.try_into().ok()? })
}
