//! A segment: the bridge, the VXLAN device and the members of an overlay network, in a namespace of
//! their own. The bridge's address is the gateway of the members on this node. Members on other
//! nodes each have a static route and an ARP entry, and their nodes have an FDB entry.

use super::attach::VethSpec;
use super::bridge::STRICT_REVERSE_PATH;
use super::{Links, check_name, check_tag};
use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::rtnl::address;
use crate::rtnl::link::{self, VxlanParameters};
use crate::rtnl::neighbour::{self, Neighbour, NeighbourTable};
use crate::rtnl::route::{self, RouteEntry};
use crate::rtnl::rule::{self, RoutedPackets, RoutingAction, RoutingRule};
use crate::segments::{SegmentPort, SegmentSpec};
use crate::sysctl::Setting;
use crate::{Bridge, Link, LinkKind, NetworkError, PeerPaths, Result, Route, mac};
use ipnet::Ipv4Net;
use pontoon_ip_family::{IpFamily, last_bits};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;

const BRIDGE: &str = "br0";
/// Kernels before 6.14 refuse this name if the host has a device with it, too.
pub(crate) const VXLAN: &str = "pontoon-segment";
/// The routing table for packets that a pod sends from its address in the pod network, and the
/// priority of the rule that selects it.
const REPLIES: u32 = 2377;

/// A member on this node, as found in the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberPort {
    /// Name and interface index of the bridge's port.
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) address: Ipv4Addr,
    pub(crate) tag: String,
}

impl Links {
    /// Creates or corrects the devices. `host` is a socket in the host's namespace, which sends and
    /// receives the VXLAN packets.
    pub(crate) fn ensure_segment(
        &self,
        spec: &SegmentSpec,
        host: &mut NetlinkSocket,
    ) -> Result<()> {
        self.ensure_router()?;
        // Of this setting and that of a device, the greater one counts. A new namespace has the
        // host's, and the loose filter would replace the strict one of our devices.
        self.run_inside(|| Setting::new("ipv4/conf/all/rp_filter", "0").try_set())?;
        let address = Ipv4Net::new_assert(spec.gateway, spec.subnet.prefix_len());
        self.ensure_bridge(&Bridge { name: BRIDGE.to_owned(), address, mtu: spec.mtu })?;
        self.reattach_ports(BRIDGE)?;
        if spec.vni == 0 {
            return self.detach(VXLAN).map(drop);
        }
        let parameters = VxlanParameters { vni: spec.vni, local: spec.local, port: spec.port };
        let mac = mac::of(spec.local);
        let mut socket = self.socket();
        match link::find(&mut socket, VXLAN)? {
            Some(existing) if existing.vxlan == Some(parameters) => {
                link::correct(&mut socket, &existing.link, mac, spec.mtu)?;
            }
            existing => {
                if let Some(existing) = existing {
                    link::delete(&mut socket, existing.link.index, VXLAN)?;
                }
                let netns = self.netns.as_fd();
                match link::add_vxlan_to(netns, host, VXLAN, mac, spec.mtu, parameters) {
                    Err(error) if error.is_exists() => return Err(vni_in_use(parameters)),
                    result => result?,
                }
            }
        }
        self.claim(&mut socket, VXLAN)?;
        drop(socket);
        // Packets from other nodes must come from members there.
        self.set_sysctls(VXLAN, STRICT_REVERSE_PATH)
    }

    /// The parameters of the VXLAN device; `None` if there is none.
    pub(crate) fn segment_vxlan(&self) -> Result<Option<VxlanParameters>> {
        Ok(link::find(&mut self.socket(), VXLAN)?.and_then(|details| details.vxlan))
    }

    /// The members on other nodes, each with its node's underlay address.
    pub(crate) fn remote_members(&self) -> Result<BTreeMap<Ipv4Addr, Ipv4Addr>> {
        let mut socket = self.socket();
        let Some(vxlan) = link::find(&mut socket, VXLAN)? else { return Ok(BTreeMap::new()) };
        let entries = neighbour::list(&mut socket, NeighbourTable::Arp, vxlan.link.index)?;
        let node = |entry: &Neighbour| mac::address(entry.mac);
        Ok(entries
            .iter()
            .filter_map(|entry| Some((last_bits(entry.address), node(entry)?)))
            .collect())
    }

    /// Sets the members on other nodes. Correct entries are not touched.
    pub(crate) fn set_remote_members(
        &self,
        members: &BTreeMap<Ipv4Addr, Ipv4Addr>,
        paths: &PeerPaths,
    ) -> Result<()> {
        let mut socket = self.socket();
        let index = match link::find(&mut socket, VXLAN)? {
            Some(vxlan) => vxlan.link.index,
            None if members.is_empty() => return Ok(()),
            None => return Err(NetworkError::NoSuchLink(VXLAN.to_owned())),
        };

        let (mut fdb, mut arp, mut routes) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for (&member, &node) in members {
            let (path, mac) = (paths.get(&node).copied().unwrap_or_default(), mac::of(node));
            fdb.insert(Neighbour { address: path.address.unwrap_or(node).into(), mac });
            arp.insert(Neighbour { address: member.into(), mac });
            let route = RouteEntry::new(Ipv4Net::from(member), index, None);
            routes.insert(RouteEntry { mtu: path.mtu, ..route });
        }

        // Packets use a route as soon as it exists. So it is removed before the other entries, and
        // added after them.
        let present = route::list_table(&mut socket, IpFamily::V4, route::MAIN)?;
        for route in present.iter().filter(|route| route.link == index) {
            if !members.contains_key(&last_bits(route.destination.addr())) {
                route::remove(&mut socket, route)?;
            }
            routes.remove(route);
        }
        neighbour::set(&mut socket, NeighbourTable::Fdb, index, &fdb)?;
        neighbour::set(&mut socket, NeighbourTable::Arp, index, &arp)?;
        for route in &routes {
            route::replace(&mut socket, route)?;
        }
        Ok(())
    }

    /// The members on this node.
    pub(crate) fn member_ports(&self) -> Result<Vec<MemberPort>> {
        let ports = self.attachments()?.into_iter().filter_map(|port| {
            let (address, tag) = port.tag.split_once('/')?;
            let (address, tag) = (address.parse().ok()?, tag.to_owned());
            Some(MemberPort { name: port.host_ifname, index: port.index, address, tag })
        });
        Ok(ports.collect())
    }

    /// Connects a pod. If it is connected already, its address, routes and MTU are restored.
    pub(crate) fn attach_member(&self, port: &SegmentPort) -> Result<()> {
        check_name(&port.interface)?;
        let addresses = self.addresses()?;
        let Some(bridge) = addresses.iter().find(|address| address.link == BRIDGE) else {
            return Err(NetworkError::NoSuchLink(BRIDGE.to_owned()));
        };
        let (gateway, subnet) = (bridge.address.addr(), bridge.address.trunc());
        if port.address == gateway || !subnet.contains(&port.address) {
            let problem = format!("{} is not an address for a pod in {subnet}", port.address);
            return Err(NetworkError::Invalid { field: "address", problem });
        }
        let tag = format!("{}/{}", port.address, port.tag);
        check_tag(&tag)?;
        let address = Ipv4Net::new_assert(port.address, subnet.prefix_len());
        let ports = self.member_ports()?;
        if let Some(existing) = ports.iter().find(|existing| existing.tag == port.tag) {
            if existing.address == port.address
                && port.netns.run(|| restore_interface(&port.interface, address, gateway))??
            {
                let host_end = link::find(&mut self.socket(), &existing.name)?;
                return match host_end.filter(|end| end.link.mtu != bridge.mtu) {
                    Some(end) => self.set_mtu(&end.link, &port.netns, port.address, bridge.mtu),
                    None => Ok(()),
                };
            }
            self.detach(&existing.name)?;
        }
        let spec = VethSpec {
            netns: &port.netns,
            host_ifname: &port_name(port.address),
            ifname: &port.interface,
            mac: mac::of(port.address),
            mtu: bridge.mtu,
            bridge: BRIDGE,
            is_pod: true,
        };
        self.add_veth(&spec, &tag, |socket, index| configure(socket, index, address, gateway))
            .map(drop)
    }

    /// Disconnects the pod with this tag; false if it is not connected.
    pub(crate) fn detach_member(&self, tag: &str) -> Result<bool> {
        match self.member_ports()?.iter().find(|port| port.tag == tag) {
            Some(port) => self.detach(&port.name),
            None => Ok(false),
        }
    }
}

fn vni_in_use(VxlanParameters { vni, port, .. }: VxlanParameters) -> NetworkError {
    let problem = format!(
        "another program on this server, such as Docker Swarm, has a VXLAN device with the identifier {vni} \
         and the UDP port {port}; remove its network, or let one of the two programs use another port"
    );
    NetworkError::Invalid { field: "vni", problem }
}

/// The name of a member's port on the bridge.
fn port_name(address: Ipv4Addr) -> String {
    format!("pod-{:08x}", u32::from(address))
}

/// Restores the address and routes of a member's interface; false if this namespace does not have
/// the interface.
fn restore_interface(name: &str, address: Ipv4Net, gateway: Ipv4Addr) -> Result<bool> {
    let mut socket = NetlinkSocket::open(NetlinkFamily::Route)?;
    let mac = Some(mac::of(address.addr()));
    let is_ours = |link: &Link| link.kind == LinkKind::Veth && link.mac == mac;
    let Some(link) = link::find(&mut socket, name)?.map(|details| details.link).filter(is_ours)
    else {
        return Ok(false);
    };
    if !link.up {
        link::set_up(&mut socket, link.index)?;
    }
    configure(&mut socket, link.index, address, gateway).map(|()| true)
}

/// Configures a member's interface. All traffic goes through the gateway, even to members on the
/// same node, so that NAT there sees both directions.
fn configure(
    socket: &mut NetlinkSocket,
    link: u32,
    address: Ipv4Net,
    gateway: Ipv4Addr,
) -> Result<()> {
    address::add_without_route(socket, link, address)?;
    // If two networks of the pod have the same subnet, it reaches the one that it joined first.
    let metric = link;
    route::add_in(socket, (route::MAIN, metric), address.trunc(), link, Some(gateway))?;
    match route_replies(socket, link) {
        Err(error) if error.is_unsupported() => {
            tracing::debug!(%error, "the kernel has no routing rules");
            Ok(())
        }
        result => result,
    }
}

/// Routes packets from a pod's address in the pod network through that network. Otherwise a client
/// outside of the cluster would get no replies if the segment has the same subnet as the client.
fn route_replies(socket: &mut NetlinkSocket, member_link: u32) -> Result<()> {
    let routes = route::list(socket)?;
    let is_default = |route: &&Route| route.destination.prefix_len() == 0;
    let Some(default) = routes.iter().filter(is_default).find(|route| route.link != member_link)
    else {
        return Ok(());
    };
    let anywhere = Ipv4Net::default();
    route::add_in(socket, (REPLIES, 0), anywhere, default.link, default.gateway)?;
    let addresses = address::list(socket)?;
    for one in addresses.iter().filter(|one| one.link == default.link && one.global) {
        let packets = RoutedPackets::From(one.address.addr());
        let action = RoutingAction::Table(REPLIES);
        rule::add(socket, RoutingRule { priority: REPLIES, packets, action })?;
    }
    Ok(())
}
