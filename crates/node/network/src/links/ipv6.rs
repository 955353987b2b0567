//! IPv6 for pods and bridge networks, beside IPv4.
//!
//! Pods need no neighbour discovery: MACs follow from addresses, so each neighbour has a permanent
//! entry, which no pod can forge. No link has a link-local address. Without one, the kernel sends no
//! redirects, which would lead pods past NAT and policies, and which no sysctl turns off.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::Ipv6Net;
use pontoon_ip_family::{Ipv6Prefix, last_bits};

use super::Links;
use super::host_routes::route_range;
use crate::netlink::NetlinkSocket;
use crate::rtnl::neighbour::{self, Neighbour, NeighbourTable};
use crate::rtnl::{address, link, route};
use crate::sysctl::{self, Setting};
use crate::{HostAddress, HostForwarding, Ipv6Links, Link, NetworkError, Result, mac};

const LINKS: &str = "ipv6/conf";
/// The value of `forwarding` when a node has enabled it. The kernel only asks whether it is 0, and
/// other programs write 1.
const FORWARDS_FOR_PODS: &str = "2";

fn setting(link: &str, name: &str, value: &'static str) -> Setting {
    Setting::new(format!("{LINKS}/{link}/{name}"), value)
}

fn no_link_local(link: &str) -> Setting {
    setting(link, "addr_gen_mode", "1")
}

/// Disables IPv6 on a link of the calling thread's namespace, unless [`enable`] has enabled it.
pub(super) fn keep_off(link: &str) {
    if !no_link_local(link).is_set() {
        setting(link, "disable_ipv6", "1").try_set();
    }
}

/// Enables IPv6 on such a link, without any address or route that the kernel would add by itself.
fn enable(link: &str) -> Result<()> {
    no_link_local(link).set()?;
    let off = ["accept_ra", "accept_redirects", "accept_dad", "disable_ipv6"];
    off.into_iter().try_for_each(|name| setting(link, name, "0").set())
}

/// Gives a pod's link its address and default route. The thread must be in the pod's namespace.
pub(super) fn configure_pod(
    socket: &mut NetlinkSocket,
    (name, index): (&str, u32),
    address: Ipv6Addr,
    gateway: Ipv4Addr,
) -> Result<()> {
    enable(name)?;
    address::add_ipv6(socket, index, address.into())?;

    let gateway = entry(Ipv6Prefix::LINK_LOCAL.address(gateway));
    neighbour::add(socket, NeighbourTable::Ndp, index, gateway)?;
    route::add(socket, Ipv6Net::default(), index, Some(gateway.address))
}

/// Configures a pod's link again if it has lost its address, as it does with too small an MTU.
pub(super) fn restore_pod(
    socket: &mut NetlinkSocket,
    link: &Link,
    address: Ipv6Addr,
    gateway: Ipv4Addr,
) -> Result<()> {
    if address::list_ipv6(socket)?.iter().any(|present| present.address.addr() == address) {
        return Ok(());
    }
    // A pod may turn IPv6 off, as VPN clients do. The kernel would also have reset our settings.
    let name = link.name.as_str();
    if !link.up || (setting(name, "disable_ipv6", "1").is_set() && no_link_local(name).is_set()) {
        return Ok(());
    }

    // This removes a link-local address that the kernel has added since.
    keep_off(name);
    configure_pod(socket, (name, link.index), address, gateway)?;
    tracing::info!(%address, "restored the IPv6 address of a pod");
    Ok(())
}

/// Gives a link in a bridge network its addresses. The thread must be in the link's namespace.
/// Members may choose their MACs, so they use neighbour discovery, which needs the link-local one.
pub(super) fn configure_member(
    socket: &mut NetlinkSocket,
    (name, index): (&str, u32),
    address: Ipv6Net,
) -> Result<()> {
    enable(name)?;
    let link_local = Ipv6Prefix::LINK_LOCAL.address(last_bits(address.addr().into()));
    address::add_ipv6(socket, index, Ipv6Net::new_assert(link_local, 64))?;
    address::add_ipv6(socket, index, address)
}

fn entry(address: Ipv6Addr) -> Neighbour {
    let address = IpAddr::V6(address);
    Neighbour { address, mac: mac::of(last_bits(address)) }
}

impl Links {
    pub(crate) fn ensure_ipv6(&self, links: &Ipv6Links) -> Result<()> {
        self.run_inside(|| {
            enable(&links.bridge)?;
            enable(&links.vxlan)?;
            forward()
        })??;

        let mut socket = self.socket();
        let (prefix, gateway) = (links.prefix, links.gateway);
        // For masqueraded packets. Policies take the gateway's address for that of the proxy.
        let vxlan = link::index(&mut socket, &links.vxlan)?;
        address::add_ipv6(&mut socket, vxlan, prefix.address(gateway.network()).into())?;
        let bridge = link::index(&mut socket, &links.bridge)?;
        address::add_ipv6(&mut socket, bridge, prefix.address(gateway.addr()).into())?;

        // The rest of the prefix is left alone, because the host's neighbours may be in it.
        let mut ranges = links.ranges.into_iter();
        ranges.try_for_each(|range| route_range(&mut socket, prefix.range(range).into(), bridge))
    }

    pub(crate) fn set_ipv6_pods(&self, bridge: &str, pods: BTreeSet<Ipv6Addr>) -> Result<()> {
        let mut socket = self.socket();
        let bridge = link::index(&mut socket, bridge)?;
        let wanted = pods.into_iter().map(entry).collect();
        neighbour::set(&mut socket, NeighbourTable::Ndp, bridge, &wanted)
    }

    pub(crate) fn host_ipv6_forwarding(&self) -> Result<HostForwarding> {
        self.run_inside(|| match setting("all", "forwarding", "1").is_set() {
            true => HostForwarding::All,
            false => HostForwarding::Links(BTreeSet::new()),
        })
    }

    pub(crate) fn has_enabled_ipv6_forwarding(&self) -> Result<bool> {
        self.run_inside(|| setting("all", "forwarding", FORWARDS_FOR_PODS).is_set())
    }

    /// Fails if the host has an address in the subnet of a new bridge.
    pub(super) fn check_ipv6_subnet(&self, subnet: Ipv6Net) -> Result<()> {
        let mut addresses = address::list_ipv6(&mut self.socket())?.into_iter();
        let Some(taken) = addresses.find(|one| subnet.contains(&one.address.addr())) else {
            return Ok(());
        };
        let problem = format!("{} has the host's address {}", subnet.trunc(), taken.address.addr());
        Err(NetworkError::Invalid { field: "subnet", problem })
    }

    pub(crate) fn stop_ipv6_forwarding(&self) -> Result<()> {
        self.run_inside(|| match setting("all", "forwarding", FORWARDS_FOR_PODS).is_set() {
            true => setting("all", "forwarding", "0").set(),
            false => Ok(()),
        })?
    }

    /// Those of global scope that are meant to last, without the addresses of our own links.
    pub(crate) fn ipv6_addresses(&self) -> Result<Vec<HostAddress<Ipv6Net>>> {
        let mut stable = address::list_ipv6(&mut self.socket())?;
        stable.retain(|address| address.global);
        let mut links = self.links_with(stable.iter().map(|address| address.link).collect())?;
        links.retain(|link| link.alias.as_deref().and_then(|alias| self.tag(alias)).is_none());

        let with_link = stable.into_iter().filter_map(|address| {
            let link = links.iter().find(|link| link.index == address.link)?;
            Some(HostAddress { address: address.address, link: link.name.clone(), mtu: link.mtu })
        });
        Ok(with_link.collect())
    }
}

/// Enables forwarding, which IPv6 has only for the whole host. The kernel would then drop the routes
/// that it has learned from routers, except on links whose `accept_ra` is 2.
/// Later calls restore that value, which the host's network configuration may have set back.
pub(super) fn forward() -> Result<()> {
    let for_pods = setting("all", "forwarding", FORWARDS_FOR_PODS);
    if for_pods.is_set() {
        return keep_listening(FORWARDS_FOR_PODS);
    }
    if !setting("all", "forwarding", "0").is_set() {
        return Ok(());
    }

    keep_listening("0")?;
    // Links on which the host is a router keep their value, so that they never begin to listen.
    let links = sysctl::list(LINKS)?;
    let routers = links.iter().map(|link| setting(link, "forwarding", "1"));
    let routers: Vec<_> = routers.filter(Setting::is_set).collect();
    for_pods.set()?;
    for router in routers {
        router.try_set();
    }
    Ok(())
}

/// Raises `accept_ra` from 1 to 2 on the links with this value of `forwarding`.
fn keep_listening(forwarding: &'static str) -> Result<()> {
    for link in sysctl::list(LINKS)? {
        let listens = setting(&link, "accept_ra", "1").is_set();
        if listens && setting(&link, "forwarding", forwarding).is_set() {
            setting(&link, "accept_ra", "2").try_set();
        }
    }
    Ok(())
}
