//! The devices of [`crate::bridges`].

use super::attach::VethSpec;
use super::{Links, check_tag, ipv6};
use crate::bridges::{BridgePort, GROUP, HostBridge};
use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::rtnl::{address, link, route};
use crate::{Bridge, Link, LinkKind, Netns, NetworkError, Result, mac};
use fnv::FnvHasher;
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::hash::Hasher;
use std::net::IpAddr;

const LINK_LOCAL_PREFIX: u8 = 16;

impl Links {
    fn is_own(&self, link: &Link) -> bool {
        link.alias.as_deref().is_some_and(|alias| self.tag(alias).is_some())
    }

    pub(crate) fn check_bridge(&self, bridge: &HostBridge) -> Result<()> {
        let HostBridge { name, address, ipv6, .. } = bridge;
        let existing = link::find(&mut self.socket(), name)?.map(|details| details.link);
        if let Some(subnet) = ipv6.filter(|_| existing.is_none()) {
            return self.check_ipv6_subnet(subnet);
        }

        // A daemon that died before it set the alias has left its MAC.
        let is_own = |link: &Link| self.is_own(link) || link.mac == Some(mac::of(address.addr()));
        if existing.is_some_and(|link| !is_own(&link)) {
            let problem = format!("the host already has a device {name:?}; choose another name");
            return Err(NetworkError::Invalid { field: "bridge", problem });
        }
        Ok(())
    }

    pub(crate) fn ensure_host_bridge(&self, bridge: &HostBridge, ports: &[String]) -> Result<()> {
        self.check_bridge(bridge)?;
        let HostBridge { name, address, mtu, .. } = bridge.clone();
        self.ensure_bridge(&Bridge { name: name.clone(), address, mtu })?;
        let mut socket = self.socket();
        let index = link::index(&mut socket, &name)?;
        link::set_group(&mut socket, index, GROUP)?;
        for tag in ports {
            let port = link::find(&mut socket, &port_name(tag))?.map(|details| details.link);
            let Some(port) = port else { continue };
            // Another program has deleted the bridge.
            if port.master.is_none() {
                link::set_master(&mut socket, port.index, index)?;
                link::set_hairpin(&mut socket, port.index)?;
            }
            if !bridge.connects_members {
                link::isolate_port(&mut socket, port.index)?;
            }
        }
        if let Some(address) = bridge.ipv6 {
            let socket = &mut *socket;
            self.run_inside(|| {
                ipv6::configure_member(socket, (&name, index), address)
                    .and_then(|()| ipv6::forward())
            })??;
        }
        drop(socket);
        self.route_loopback(&[name])
    }

    pub(crate) fn remove_other_bridges(&self, kept: &[HostBridge]) -> Result<()> {
        let is_kept = |link: &Link| kept.iter().any(|bridge| bridge.name == link.name);
        for link in self.links()? {
            if link.kind == LinkKind::Bridge && self.is_own(&link) && !is_kept(&link) {
                self.detach(&link.name)?;
            }
        }
        Ok(())
    }

    pub(crate) fn attach_to_bridge(&self, port: &BridgePort) -> Result<()> {
        check_tag(&port.tag)?;
        let name = port_name(&port.tag);
        let exists = link::find(&mut self.socket(), &name)?.is_some();
        // The container may have changed its interface, which is its own business.
        if exists && port.netns.run(|| has_interface(&port.interface))?? {
            return Ok(());
        }
        let bridge = link::find(&mut self.socket(), &port.bridge)?;
        let bridge = bridge.ok_or_else(|| NetworkError::NoSuchLink(port.bridge.clone()))?;
        let spec = VethSpec {
            netns: &port.netns,
            host_ifname: &name,
            ifname: &port.interface,
            mac: port.mac,
            mtu: bridge.link.mtu,
            bridge: &port.bridge,
            is_pod: true,
        };
        let index = self.add_veth(&spec, &port.tag, |socket, index| {
            address::add_with_broadcast(socket, index, port.address)?;
            if let Some(address) = port.ipv6 {
                ipv6::configure_member(socket, (&port.interface, index), address)?;
            }
            port.link_local.iter().try_for_each(|one| {
                address::add(socket, index, Ipv4Net::new_assert(*one, LINK_LOCAL_PREFIX))
            })
        })?;
        if port.isolated { link::isolate_port(&mut self.socket(), index) } else { Ok(()) }
    }

    pub(crate) fn detach_from_bridge(&self, tag: &str) -> Result<()> {
        self.detach(&port_name(tag)).map(drop)
    }

    pub(crate) fn foreign_subnets(&self) -> Result<BTreeMap<Ipv4Net, Option<String>>> {
        let links = self.links()?;
        let subnets = self.routes()?.into_iter().filter_map(|route| {
            let link = links.iter().find(|link| link.index == route.link)?;
            // VPNs replace the default route by two halves.
            let is_subnet = route.destination.prefix_len() > 1 && !self.is_own(link);
            let device = route.gateway.is_none().then(|| link.name.clone());
            is_subnet.then_some((route.destination, device))
        });
        Ok(subnets.collect())
    }
}

/// Whether the calling thread's namespace has this interface.
fn has_interface(name: &str) -> Result<bool> {
    Ok(link::find(&mut NetlinkSocket::open(NetlinkFamily::Route)?, name)?.is_some())
}

pub(crate) fn set_default_route(netns: &Netns, interface: &str, gateway: IpAddr) -> Result<()> {
    netns.run(|| {
        let mut socket = NetlinkSocket::open(NetlinkFamily::Route)?;
        let index = link::index(&mut socket, interface)?;
        route::set_default(&mut socket, index, gateway)
    })?
}

/// The name of the host's end of a port. Network managers leave devices with this prefix alone.
fn port_name(tag: &str) -> String {
    // Only the tags on this host must differ.
    let mut hasher = FnvHasher::default();
    hasher.write(tag.as_bytes());
    let hash = hasher.finish();
    format!("veth{:011x}", hash >> 20)
}
