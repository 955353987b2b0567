//! Lists links, addresses and routes, and deletes our links.

use super::Links;
use crate::rtnl::address::{self, LinkAddress};
use crate::rtnl::{link, route};
use crate::{Attached, HostAddress, Link, LinkKind, Result, Route};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

impl Links {
    pub(crate) fn links(&self) -> Result<Vec<Link>> {
        Ok(link::list(&mut self.socket())?.into_iter().map(|details| details.link).collect())
    }

    /// The links with these indexes, unless they were deleted. A host has a link for each pod, but
    /// few with an address, so this is cheaper than listing them all.
    pub(super) fn links_with(&self, indexes: BTreeSet<u32>) -> Result<Vec<Link>> {
        let mut socket = self.socket();
        let mut links = Vec::new();
        for index in indexes {
            links.extend(link::find_by_index(&mut socket, index)?.map(|details| details.link));
        }
        Ok(links)
    }

    pub(crate) fn routes(&self) -> Result<Vec<Route>> {
        route::list(&mut self.socket())
    }

    pub(crate) fn attachments(&self) -> Result<Vec<Attached>> {
        let veths = self.links()?.into_iter().filter(|link| link.kind == LinkKind::Veth);
        let ours = veths.filter_map(|link| {
            let tag = self.tag(link.alias.as_deref()?)?.to_owned();
            Some(Attached { index: link.index, host_ifname: link.name, tag })
        });
        Ok(ours.collect())
    }

    pub(crate) fn addresses(&self) -> Result<Vec<HostAddress>> {
        let addresses = address::list(&mut self.socket())?;
        let links = self.links_with(addresses.iter().map(|address| address.link).collect())?;
        let own = addresses.iter().filter(|address| !address.leased);
        Ok(own.filter_map(|address| host_address(&links, address)).collect())
    }

    pub(crate) fn default_address(&self) -> Result<Option<HostAddress>> {
        let links = self.links()?;
        let (routes, addresses) = {
            let mut socket = self.socket();
            (route::list(&mut socket)?, address::list(&mut socket)?)
        };
        let default = routes
            .iter()
            .filter(|route| route.destination.prefix_len() == 0)
            .min_by_key(|route| route.metric);
        let by_route = default.and_then(|route| {
            let on_link = |address: &&LinkAddress| address.link == route.link && address.global;
            let preferred = |address: &&LinkAddress| Some(address.address.addr()) == route.source;
            let mut candidates = addresses.iter().filter(on_link);
            candidates.clone().find(preferred).or_else(|| candidates.next())
        });
        let by_device = || {
            let usable = |link: &&Link| {
                link.up && !link.loopback && matches!(link.kind, LinkKind::Device | LinkKind::Veth)
            };
            let mut devices: Vec<&Link> = links.iter().filter(usable).collect();
            devices.sort_by_key(|link| link.index);
            devices.iter().find_map(|link| {
                addresses.iter().find(|address| address.link == link.index && address.global)
            })
        };
        Ok(by_route.or_else(by_device).and_then(|address| host_address(&links, address)))
    }

    pub(crate) fn uplink(&self, address: Ipv4Addr, tunnel: &str) -> Result<Option<HostAddress>> {
        let own = self.addresses()?.into_iter().find(|one| one.address.addr() == address);
        match own.filter(|own| own.link != tunnel) {
            Some(own) => Ok(Some(own)),
            None => self.default_address(),
        }
    }

    /// Deletes this owner's links, and veths on its bridges that have no alias yet.
    pub(crate) fn cleanup(&self) -> Result<usize> {
        let links = self.links()?;
        let ours = |link: &&Link| link.alias.as_deref().and_then(|alias| self.tag(alias)).is_some();
        let bridges: BTreeSet<u32> = links
            .iter()
            .filter(ours)
            .filter(|link| link.kind == LinkKind::Bridge)
            .map(|link| link.index)
            .collect();
        let attached = |link: &&Link| {
            link.kind == LinkKind::Veth
                && link.master.is_some_and(|bridge| bridges.contains(&bridge))
        };
        let mut removed = 0;
        for link in links.iter().filter(|link| ours(link) || attached(link)) {
            removed += usize::from(self.detach(&link.name)?);
        }
        Ok(removed)
    }
}

fn host_address(links: &[Link], address: &LinkAddress) -> Option<HostAddress> {
    let link = links.iter().find(|link| link.index == address.link)?;
    Some(HostAddress { address: address.address, link: link.name.clone(), mtu: link.mtu })
}
