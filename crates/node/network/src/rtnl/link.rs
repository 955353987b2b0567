//! Links: bridges, veth pairs, VXLAN devices, and attributes of all interfaces.

use super::{BRIDGE, DUMP, NEW};
use crate::netlink::{
    NetlinkMessage, NetlinkResponse, NetlinkSocket, attributes, be_u16, ipv4, ne_u32, text,
};
use crate::types::{Link, LinkKind};
use crate::{NetworkError, Result};
use libc::{
    IFLA_ADDRESS, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINKINFO,
    IFLA_MASTER, IFLA_MTU, IFLA_NET_NS_FD, IFLA_NUM_RX_QUEUES, IFLA_NUM_TX_QUEUES, IFLA_PROTINFO,
    RTM_DELLINK, RTM_GETLINK, RTM_NEWLINK, RTM_SETLINK,
};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The kernel's name for that kind of link.
pub(crate) const WIREGUARD: &str = "wireguard";
const VETH_INFO_PEER: u16 = 1;
const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PORT: u16 = 15;
/// `br_boolopt_multi`: the options of a bridge as two `u32`, their values and a mask of those to
/// change.
const IFLA_BR_MULTI_BOOLOPT: u16 = 46;
/// Do not learn MACs from link-local frames such as LLDP.
const NO_LINK_LOCAL_LEARN: u32 = 1;
/// Hairpin mode of a bridge port.
const IFLA_BRPORT_MODE: u16 = 4;
/// A bridge port that exchanges no frames with other such ports.
const IFLA_BRPORT_ISOLATED: u16 = 33;
/// The options of a bridge port in a request that changes a link.
const IFLA_INFO_SLAVE_DATA: u16 = 5;
/// The kernel gives this index to the loopback device of every namespace.
pub(crate) const LOOPBACK_INDEX: u32 = 1;
/// The index in requests that give the link's name, or are for all links.
const NO_INDEX: u32 = 0;
const UP: u32 = libc::IFF_UP as u32;
const LOOPBACK: u32 = libc::IFF_LOOPBACK as u32;
/// Bytes of `ifinfomsg`.
const INFO: usize = 16;

/// The parameters that cannot be changed on an existing VXLAN device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VxlanParameters {
    pub(crate) vni: u32,
    pub(crate) local: Ipv4Addr,
    pub(crate) port: u16,
}

/// A link with the parameters of its kind.
#[derive(Debug)]
pub(crate) struct LinkDetails {
    pub(crate) link: Link,
    pub(crate) vxlan: Option<VxlanParameters>,
    /// The boolean options of a bridge, as bits.
    pub(crate) bridge_options: u32,
}

impl LinkDetails {
    /// Whether a bridge learns MACs from link-local frames, too.
    pub(crate) fn learns_link_local(&self) -> bool {
        self.bridge_options & NO_LINK_LOCAL_LEARN == 0
    }
}

/// One end of a veth pair to create.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VethEnd<'a> {
    pub(crate) name: &'a str,
    pub(crate) mac: [u8; 6],
}

/// A veth pair to create. The host's end is up and attached to a bridge; the other end is in
/// another namespace.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Veth<'a> {
    pub(crate) host_ifname: &'a str,
    /// The bridge's index.
    pub(crate) bridge: u32,
    pub(crate) mtu: u32,
    /// The end in the other namespace.
    pub(crate) peer: VethEnd<'a>,
    pub(crate) netns: BorrowedFd<'a>,
}

pub(crate) fn list(socket: &mut NetlinkSocket) -> Result<Vec<LinkDetails>> {
    let message =
        NetlinkMessage::new(RTM_GETLINK, DUMP, &header(NO_INDEX), "list the network interfaces");
    socket.dump(message, parse)
}

/// The link of that name, if there is one.
pub(crate) fn find(socket: &mut NetlinkSocket, name: &str) -> Result<Option<LinkDetails>> {
    let what = format!("look for the network interface {name}");
    let mut message = NetlinkMessage::new(RTM_GETLINK, 0, &header(NO_INDEX), what);
    message.put_text(IFLA_IFNAME, name);
    get(socket, message)
}

/// The link with that index, if there is one.
pub(crate) fn find_by_index(socket: &mut NetlinkSocket, index: u32) -> Result<Option<LinkDetails>> {
    let what = format!("look for the network interface with index {index}");
    get(socket, NetlinkMessage::new(RTM_GETLINK, 0, &header(index), what))
}

fn get(socket: &mut NetlinkSocket, message: NetlinkMessage) -> Result<Option<LinkDetails>> {
    let mut details = None;
    match socket.query(message, |response| details = parse(response)) {
        Ok(()) => Ok(details),
        Err(error) if error.is_missing() => Ok(None),
        Err(error) => Err(error),
    }
}

/// The index of a link that must exist.
pub(crate) fn index(socket: &mut NetlinkSocket, name: &str) -> Result<u32> {
    match find(socket, name)? {
        Some(details) => Ok(details.link.index),
        None => Err(NetworkError::NoSuchLink(name.to_owned())),
    }
}

pub(crate) fn add_bridge(
    socket: &mut NetlinkSocket,
    name: &str,
    mac: [u8; 6],
    mtu: u32,
) -> Result<()> {
    let mut message = add(name, format!("add the bridge {name}"));
    message.put(IFLA_ADDRESS, &mac).put_u32(IFLA_MTU, mtu);
    message.nest(IFLA_LINKINFO, |info| {
        info.put_text(IFLA_INFO_KIND, "bridge");
    });
    socket.request(message)
}

pub(crate) fn add_wireguard(socket: &mut NetlinkSocket, name: &str) -> Result<()> {
    let mut message = add(name, format!("add the WireGuard device {name}"));
    message.nest(IFLA_LINKINFO, |info| {
        info.put_text(IFLA_INFO_KIND, WIREGUARD);
    });
    socket.request(message)
}

pub(crate) fn add_vxlan(
    socket: &mut NetlinkSocket,
    name: &str,
    mac: [u8; 6],
    mtu: u32,
    vxlan: VxlanParameters,
) -> Result<()> {
    socket.request(new_vxlan(name, mac, mtu, vxlan))
}

/// Adds a VXLAN device to the namespace `netns`. It sends and receives its packets in the namespace
/// of the socket.
pub(crate) fn add_vxlan_to(
    netns: BorrowedFd<'_>,
    socket: &mut NetlinkSocket,
    name: &str,
    mac: [u8; 6],
    mtu: u32,
    vxlan: VxlanParameters,
) -> Result<()> {
    let mut message = new_vxlan(name, mac, mtu, vxlan);
    message.put(IFLA_NET_NS_FD, &netns.as_raw_fd().to_ne_bytes());
    socket.request(message)
}

fn new_vxlan(name: &str, mac: [u8; 6], mtu: u32, vxlan: VxlanParameters) -> NetlinkMessage {
    let what = format!("add the VXLAN device {name} ({}, port {})", vxlan.local, vxlan.port);
    let mut message = add(name, what);
    message.put(IFLA_ADDRESS, &mac).put_u32(IFLA_MTU, mtu);
    message.nest(IFLA_LINKINFO, |info| {
        info.put_text(IFLA_INFO_KIND, "vxlan").nest(IFLA_INFO_DATA, |data| {
            data.put_u32(IFLA_VXLAN_ID, vxlan.vni).put_ip(IFLA_VXLAN_LOCAL, vxlan.local);
            data.put_u8(IFLA_VXLAN_LEARNING, 0).put(IFLA_VXLAN_PORT, &vxlan.port.to_be_bytes());
        });
    });
    message
}

pub(crate) fn add_veth(socket: &mut NetlinkSocket, veth: Veth<'_>) -> Result<()> {
    let what = format!("add the veth pair {} and {}", veth.host_ifname, veth.peer.name);
    let mut message = add(veth.host_ifname, what);
    message.put_u32(IFLA_MTU, veth.mtu).put_u32(IFLA_MASTER, veth.bridge);
    put_one_queue(&mut message);
    message.nest(IFLA_LINKINFO, |info| {
        info.put_text(IFLA_INFO_KIND, "veth").nest(IFLA_INFO_DATA, |data| {
            data.nest(VETH_INFO_PEER, |peer| {
                peer.put_raw(&header(NO_INDEX)).put_text(IFLA_IFNAME, veth.peer.name);
                peer.put_u32(IFLA_MTU, veth.mtu).put(IFLA_ADDRESS, &veth.peer.mac);
                peer.put(IFLA_NET_NS_FD, &veth.netns.as_raw_fd().to_ne_bytes());
                put_one_queue(peer);
            });
        });
    });
    socket.request(message)
}

/// Gives one end of a veth pair a single queue in each direction. By default, the kernel creates
/// one for each CPU and then disables all but the first. For that it waits for an RCU grace period,
/// while it holds RTNL.
fn put_one_queue(end: &mut NetlinkMessage) {
    end.put_u32(IFLA_NUM_TX_QUEUES, 1).put_u32(IFLA_NUM_RX_QUEUES, 1);
}

pub(crate) fn set_up(socket: &mut NetlinkSocket, index: u32) -> Result<()> {
    let what = format!("set the network interface with index {index} up");
    socket.request(NetlinkMessage::new(RTM_NEWLINK, 0, &header_with_up(index, UP), what))
}

pub(crate) fn set_down(socket: &mut NetlinkSocket, index: u32) -> Result<()> {
    let what = format!("set the network interface with index {index} down");
    socket.request(NetlinkMessage::new(RTM_NEWLINK, 0, &header_with_up(index, 0), what))
}

/// Makes a link a port of a bridge.
pub(crate) fn set_master(socket: &mut NetlinkSocket, index: u32, bridge: u32) -> Result<()> {
    let what = format!("attach the network interface with index {index} to a bridge");
    let mut message = NetlinkMessage::new(RTM_SETLINK, 0, &header(index), what);
    message.put_u32(IFLA_MASTER, bridge);
    socket.request(message)
}

/// Sets a link's alias, which is free text.
pub(crate) fn set_alias(socket: &mut NetlinkSocket, index: u32, alias: &str) -> Result<()> {
    let what = format!("set the alias of the network interface with index {index}");
    let mut message = NetlinkMessage::new(RTM_SETLINK, 0, &header(index), what);
    message.put(IFLA_IFALIAS, alias.as_bytes());
    socket.request(message)
}

/// Sets the alias of a pod's bridge port, and enables hairpin mode: see [`set_hairpin`].
pub(crate) fn set_up_pod_port(socket: &mut NetlinkSocket, index: u32, alias: &str) -> Result<()> {
    let what = format!("set up the bridge port with index {index}");
    let mut message = NetlinkMessage::new(RTM_NEWLINK, 0, &header(index), what);
    message.put(IFLA_IFALIAS, alias.as_bytes());
    message.nest(IFLA_LINKINFO, |info| {
        info.nest(IFLA_INFO_SLAVE_DATA, |port| {
            port.put_u8(IFLA_BRPORT_MODE, 1);
        });
    });
    socket.request(message)
}

/// Keeps a bridge port from exchanging frames with other such ports.
pub(crate) fn isolate_port(socket: &mut NetlinkSocket, index: u32) -> Result<()> {
    let what = format!("isolate the bridge port with index {index}");
    let mut message = NetlinkMessage::new(RTM_NEWLINK, 0, &header(index), what);
    message.nest(IFLA_LINKINFO, |info| {
        info.nest(IFLA_INFO_SLAVE_DATA, |port| {
            port.put_u8(IFLA_BRPORT_ISOLATED, 1);
        });
    });
    socket.request(message)
}

/// Puts a link into a device group.
pub(crate) fn set_group(socket: &mut NetlinkSocket, index: u32, group: u32) -> Result<()> {
    let what = format!("set the group of the network interface with index {index}");
    let mut message = NetlinkMessage::new(RTM_SETLINK, 0, &header(index), what);
    message.put_u32(libc::IFLA_GROUP, group);
    socket.request(message)
}

/// Corrects the MAC and the MTU of a link, if they differ. Setting the MAC, even to the same one,
/// flushes the neighbour table.
pub(crate) fn correct(
    socket: &mut NetlinkSocket,
    link: &Link,
    mac: [u8; 6],
    mtu: u32,
) -> Result<()> {
    change(socket, link, Some(mac).filter(|mac| link.mac != Some(*mac)), mtu)
}

/// Corrects the MTU of a link, if it differs.
pub(crate) fn correct_mtu(socket: &mut NetlinkSocket, link: &Link, mtu: u32) -> Result<()> {
    change(socket, link, None, mtu)
}

fn change(socket: &mut NetlinkSocket, link: &Link, mac: Option<[u8; 6]>, mtu: u32) -> Result<()> {
    if mac.is_none() && link.mtu == mtu {
        return Ok(());
    }
    let what = format!("set the MTU of the network interface {} to {mtu}", link.name);
    let mut message = NetlinkMessage::new(RTM_SETLINK, 0, &header(link.index), what);
    message.put_u32(IFLA_MTU, mtu);
    if let Some(mac) = mac {
        message.put(IFLA_ADDRESS, &mac);
    }
    socket.request(message)
}

/// Keeps a bridge from learning MACs from link-local frames, which nftables cannot filter.
pub(crate) fn disable_link_local_learning(socket: &mut NetlinkSocket, index: u32) -> Result<()> {
    let what = format!("disable link-local learning on the bridge with index {index}");
    let mut message = NetlinkMessage::new(RTM_NEWLINK, 0, &header(index), what);
    let option = NO_LINK_LOCAL_LEARN.to_ne_bytes();
    message.nest(IFLA_LINKINFO, |info| {
        info.put_text(IFLA_INFO_KIND, "bridge").nest(IFLA_INFO_DATA, |data| {
            // The value and the mask of what to change.
            data.put(IFLA_BR_MULTI_BOOLOPT, &[option, option].concat());
        });
    });
    socket.request(message)
}

/// Enables hairpin mode, for pods that connect to themselves through a service: with
/// `br_netfilter`, DNAT happens inside the bridge.
pub(crate) fn set_hairpin(socket: &mut NetlinkSocket, index: u32) -> Result<()> {
    let mut port_header = header(index);
    port_header[0] = BRIDGE;
    let what = format!("set the bridge port with index {index} to hairpin mode");
    let mut message = NetlinkMessage::new(RTM_SETLINK, 0, &port_header, what);
    message.nest(IFLA_PROTINFO, |port| {
        port.put_u8(IFLA_BRPORT_MODE, 1);
    });
    socket.request(message)
}

/// Deletes a link, and with a veth its peer.
pub(crate) fn delete(socket: &mut NetlinkSocket, index: u32, name: &str) -> Result<()> {
    let what = format!("remove the network interface {name}");
    socket.request(NetlinkMessage::new(RTM_DELLINK, 0, &header(index), what))
}

/// A request that adds a link with this name and sets it up.
fn add(name: &str, what: String) -> NetlinkMessage {
    let mut message = NetlinkMessage::new(RTM_NEWLINK, NEW, &header_with_up(NO_INDEX, UP), what);
    message.put_text(IFLA_IFNAME, name);
    message
}

/// `ifinfomsg` (family, type, index, flags, change mask) that leaves the flags as they are.
fn header(index: u32) -> [u8; INFO] {
    let mut bytes = [0; INFO];
    bytes[4..8].copy_from_slice(&index.to_ne_bytes());
    bytes
}

/// `ifinfomsg` that changes the flag `UP` to this value, which is `UP` or 0.
fn header_with_up(index: u32, value: u32) -> [u8; INFO] {
    let mut bytes = header(index);
    bytes[8..12].copy_from_slice(&value.to_ne_bytes());
    bytes[12..16].copy_from_slice(&UP.to_ne_bytes());
    bytes
}

fn parse(response: NetlinkResponse<'_>) -> Option<LinkDetails> {
    if response.kind != RTM_NEWLINK {
        return None;
    }
    let (info, rest) = response.payload.split_at_checked(INFO)?;
    let flags = ne_u32(&info[8..]);
    let mut link = Link {
        index: ne_u32(&info[4..]),
        name: String::new(),
        kind: LinkKind::Device,
        mtu: 0,
        up: flags & UP != 0,
        loopback: flags & LOOPBACK != 0,
        master: None,
        mac: None,
        alias: None,
    };
    let (mut vxlan, mut bridge_options) = (None, 0);
    for attribute in attributes(rest) {
        match attribute.kind {
            IFLA_IFNAME => link.name = text(attribute.value),
            IFLA_MTU => link.mtu = ne_u32(attribute.value),
            IFLA_MASTER => link.master = Some(ne_u32(attribute.value)),
            IFLA_ADDRESS => link.mac = attribute.value.try_into().ok(),
            IFLA_IFALIAS => link.alias = Some(text(attribute.value)),
            IFLA_LINKINFO => (link.kind, vxlan, bridge_options) = parse_kind(attribute.value),
            _ => {}
        }
    }
    Some(LinkDetails { link, vxlan, bridge_options })
}

/// The kind of a link, the parameters of a VXLAN device, and the options of a bridge.
fn parse_kind(info: &[u8]) -> (LinkKind, Option<VxlanParameters>, u32) {
    let name = attributes(info).find(|a| a.kind == IFLA_INFO_KIND).map(|a| text(a.value));
    let data = attributes(info).find(|a| a.kind == IFLA_INFO_DATA).map(|a| a.value);
    match name.as_deref() {
        None => (LinkKind::Device, None, 0),
        Some("bridge") => (LinkKind::Bridge, None, data.map_or(0, parse_bridge_options)),
        Some("veth") => (LinkKind::Veth, None, 0),
        Some("vxlan") => (LinkKind::Vxlan, data.map(parse_vxlan), 0),
        Some(other) => (LinkKind::Other(other.to_owned()), None, 0),
    }
}

fn parse_bridge_options(data: &[u8]) -> u32 {
    attributes(data).find(|a| a.kind == IFLA_BR_MULTI_BOOLOPT).map_or(0, |a| ne_u32(a.value))
}

fn parse_vxlan(data: &[u8]) -> VxlanParameters {
    let mut parameters = VxlanParameters { vni: 0, local: Ipv4Addr::UNSPECIFIED, port: 0 };
    for attribute in attributes(data) {
        match attribute.kind {
            IFLA_VXLAN_ID => parameters.vni = ne_u32(attribute.value),
            IFLA_VXLAN_LOCAL => {
                parameters.local = ipv4(attribute.value).unwrap_or(parameters.local)
            }
            IFLA_VXLAN_PORT => parameters.port = be_u16(attribute.value),
            _ => {}
        }
    }
    parameters
}
