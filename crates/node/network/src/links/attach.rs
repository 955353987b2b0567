//! Attaches a network namespace to a bridge by a veth pair. A thread in that namespace configures
//! the other end.

use super::{Links, check_mtu, check_name, check_tag, ipv6};
use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::rtnl::link::{self, Veth, VethEnd};
use crate::rtnl::{address, route};
use crate::sysctl::Setting;
use crate::{
    Attachment, Link, LinkKind, MachineLink, Netns, NetworkError, PodNamespace, PodNamespaces,
    Result, mac,
};
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;

/// The veth pair to create for a pod or a machine.
pub(super) struct VethSpec<'a> {
    pub(super) netns: &'a Netns,
    pub(super) host_ifname: &'a str,
    /// Name of the end in the namespace.
    pub(super) ifname: &'a str,
    /// Its MAC.
    pub(super) mac: [u8; 6],
    pub(super) mtu: u32,
    pub(super) bridge: &'a str,
    /// For a pod, the bridge port has hairpin mode, and IPv6 is disabled.
    pub(super) is_pod: bool,
}

impl Links {
    /// Returns the interface index of the host's end.
    pub(crate) fn attach(&self, attachment: &Attachment) -> Result<u32> {
        check_tag(&attachment.tag)?;
        let netns = Netns::open(&attachment.netns)?;
        let pod_ip = attachment.address.addr();
        let spec = VethSpec {
            netns: &netns,
            host_ifname: &attachment.host_ifname,
            ifname: &attachment.ifname,
            mac: mac::of(pod_ip),
            mtu: attachment.mtu,
            bridge: &attachment.bridge,
            is_pod: true,
        };
        self.add_veth(&spec, &attachment.tag, |socket, index| {
            address::add(socket, index, Ipv4Net::from(pod_ip))?;
            route::add(socket, Ipv4Net::from(attachment.gateway), index, None)?;
            route::add(socket, Ipv4Net::default(), index, Some(attachment.gateway.into()))?;
            attachment.ipv6.map_or(Ok(()), |address| {
                ipv6::configure_pod(socket, (spec.ifname, index), address, attachment.gateway)
            })
        })
    }

    pub(crate) fn restore_pods(
        &self,
        pods: &PodNamespaces,
        gateway: Ipv4Addr,
        mtu: u32,
    ) -> Result<()> {
        check_mtu(mtu)?;
        for port in self.links()? {
            let tag = port.alias.as_deref().and_then(|alias| self.tag(alias));
            let Some(pod) = tag.and_then(|tag| pods.get(tag)) else { continue };
            if let Err(error) = self.restore_pod(&port, pod, gateway, mtu) {
                // The pod has probably ended.
                tracing::debug!(%error, link = port.name, "cannot restore the link of a pod");
            }
        }
        Ok(())
    }

    fn restore_pod(
        &self,
        port: &Link,
        pod: &PodNamespace,
        gateway: Ipv4Addr,
        mtu: u32,
    ) -> Result<()> {
        if port.mtu != mtu {
            self.set_mtu(port, &Netns::open(&pod.path)?, pod.address, mtu)?;
        }

        let Some(address) = pod.ipv6 else { return Ok(()) };
        with_pod_end(&Netns::open(&pod.path)?, pod.address, |socket, end| {
            ipv6::restore_pod(socket, end, address, gateway)
        })
    }

    /// Changes the MTU of a veth pair. The host's end is last, and shows that all is done.
    pub(super) fn set_mtu(
        &self,
        port: &Link,
        pod: &Netns,
        address: Ipv4Addr,
        mtu: u32,
    ) -> Result<()> {
        with_pod_end(pod, address, |socket, end| link::correct_mtu(socket, end, mtu))?;
        link::correct_mtu(&mut self.socket(), port, mtu)
    }

    pub(crate) fn attach_machine(&self, machine: &MachineLink) -> Result<()> {
        let netns = Netns::open(&machine.netns)?;
        let spec = VethSpec {
            netns: &netns,
            host_ifname: &machine.host_ifname,
            ifname: &machine.ifname,
            mac: mac::of(machine.address.addr()),
            mtu: machine.mtu,
            bridge: &machine.bridge,
            is_pod: false,
        };
        // Only the attachments of pods are found again by a tag.
        let tag = "";
        self.add_veth(&spec, tag, |socket, index| {
            // A new namespace inherits the host's setting, and a machine is not a router.
            Setting::new("ipv4/ip_forward", "0").try_set();
            address::add(socket, index, machine.address)?;
            match machine.gateway {
                Some(gateway) => {
                    route::add(socket, Ipv4Net::default(), index, Some(gateway.into()))
                }
                None => Ok(()),
            }
        })
        .map(drop)
    }

    /// Creates the pair. `add_addresses` configures addresses and routes in the namespace. After a
    /// failure the pair is deleted. Returns the interface index of the host's end.
    pub(super) fn add_veth(
        &self,
        spec: &VethSpec<'_>,
        tag: &str,
        add_addresses: impl FnOnce(&mut NetlinkSocket, u32) -> Result<()> + Send,
    ) -> Result<u32> {
        check_name(spec.host_ifname)?;
        check_name(spec.ifname)?;
        check_mtu(spec.mtu)?;
        self.add_pair(spec)?;
        let result = self.set_up_port(spec, tag).and_then(|port| {
            spec.netns.run(|| {
                let mut socket = NetlinkSocket::open(NetlinkFamily::Route)?;
                link::set_up(&mut socket, link::LOOPBACK_INDEX)?;
                let index = link::index(&mut socket, spec.ifname)?;
                if spec.is_pod {
                    // A pod gets no link-local address: duplicate address detection fails behind a
                    // hairpin port, where the pod receives its own probes.
                    Setting::new(format!("ipv6/conf/{}/disable_ipv6", spec.ifname), "1").try_set();
                }
                link::set_up(&mut socket, index)?;
                add_addresses(&mut socket, index)
            })??;
            Ok(port)
        });
        if result.is_err()
            && let Err(error) = self.detach(spec.host_ifname)
        {
            tracing::warn!(%error, link = spec.host_ifname, "cannot delete an incomplete veth pair");
        }
        result
    }

    /// Creates the pair, and replaces an old one.
    fn add_pair(&self, spec: &VethSpec<'_>) -> Result<()> {
        let mut socket = self.socket();
        let bridge = link::index(&mut socket, spec.bridge)?;
        let peer = VethEnd { name: spec.ifname, mac: spec.mac };
        let netns = spec.netns.as_fd();
        let pair = Veth { host_ifname: spec.host_ifname, bridge, mtu: spec.mtu, peer, netns };
        let Err(error) = link::add_veth(&mut socket, pair) else { return Ok(()) };
        let existing = match error.is_exists() {
            true => link::find(&mut socket, spec.host_ifname)?,
            false => None,
        };
        // Otherwise the name is taken in the other namespace.
        let Some(existing) = existing else { return Err(error) };
        if existing.link.kind != LinkKind::Veth {
            let problem = format!("{:?} exists and is not a veth device", spec.host_ifname);
            return Err(NetworkError::Invalid { field: "host_ifname", problem });
        }
        link::delete(&mut socket, existing.link.index, spec.host_ifname)?;
        link::add_veth(&mut socket, pair)
    }

    fn set_up_port(&self, spec: &VethSpec<'_>, tag: &str) -> Result<u32> {
        let mut socket = self.socket();
        let port = link::index(&mut socket, spec.host_ifname)?;
        let alias = self.alias(tag);
        match spec.is_pod {
            true => link::set_up_pod_port(&mut socket, port, &alias)?,
            false => link::set_alias(&mut socket, port, &alias)?,
        }
        Ok(port)
    }
}

/// Runs `f` in a pod's namespace with its end of the veth pair. That is found by its MAC, so a path
/// that leads to another namespace by now does no harm.
fn with_pod_end(
    pod: &Netns,
    address: Ipv4Addr,
    f: impl FnOnce(&mut NetlinkSocket, &Link) -> Result<()> + Send,
) -> Result<()> {
    pod.run(|| {
        let mut socket = NetlinkSocket::open(NetlinkFamily::Route)?;
        let mut links = link::list(&mut socket)?.into_iter().map(|details| details.link);
        let end = links.find(|end| end.kind == LinkKind::Veth && end.mac == Some(mac::of(address)));
        end.map_or(Ok(()), |end| f(&mut socket, &end))
    })?
}
