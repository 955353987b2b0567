//! Lives with the routes of the host's owner: finds those that are in the cluster's ranges, and
//! leads these ranges past foreign tables that cover them, as a VPN's does.

mod precedence;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::Ordering;

use ipnet::{IpNet, Ipv4Net};
use pontoon_ip_family::IpFamily;

use super::{ALIAS_PREFIX, Links};
use crate::netlink::NetlinkSocket;
use crate::rtnl::address;
use crate::rtnl::lookup::{self, Flow};
use crate::rtnl::route::{self, MainRoutes, RouteEntry, RouteKind};
use crate::rtnl::rule::{self, RoutingRule};
use crate::{ClusterRange, ForeignNetworks, HostRoute, Link, Result};

/// Routes a range of the cluster through a link of ours, unless the host is attached to a network
/// with that very range. Any route lets a connection to a Service begin.
pub(super) fn route_range(socket: &mut NetlinkSocket, range: IpNet, link: u32) -> Result<()> {
    let main = MainRoutes::read(socket, IpFamily::of(range.addr()))?;
    let own = RouteEntry::new(range, link, None);
    let is_network = |route: &RouteEntry| route.link != link && route.is_on_link();
    match main.to(own.destination).iter().any(is_network) {
        true => route::remove(socket, &own),
        false => main.set(socket, &own).map(drop),
    }
}

impl Links {
    pub(crate) fn defend_ranges(&self, ranges: &[ClusterRange]) -> Result<Vec<HostRoute>> {
        self.has_clear_ranges.store(false, Ordering::Relaxed);
        let links = self.links()?;
        let is_ours = |link: &&Link| link.alias.as_deref().and_then(|a| self.tag(a)).is_some();
        let own_links: BTreeSet<u32> =
            links.iter().filter(is_ours).map(|link| link.index).collect();
        let is_foreign = |route: &&RouteEntry| {
            route.table != route::LOCAL
                && !own_links.contains(&route.link)
                && !route::is_own_table(route.table)
        };

        let mut socket = self.socket();
        let (mut found, mut are_clear) = (Vec::new(), true);
        for family in [IpFamily::V4, IpFamily::V6] {
            let rules = match rule::list_of(&mut socket, family) {
                Err(error) if error.is_unsupported() => Vec::new(),
                rules => rules?,
            };
            let mut ranges = ranges.to_vec();
            ranges.retain(|range| IpFamily::of(range.whole.addr()) == family);
            let overlaps = |route: &RouteEntry| ranges.iter().any(|r| route.overlaps(r.whole));
            let routes = match ranges.is_empty() {
                true => Vec::new(),
                false => route::list_where(&mut socket, family, overlaps)?,
            };

            let mut wanted = BTreeSet::new();
            for range in &ranges {
                wanted.extend(precedence::rules_for(range, &rules, &routes));
                found.extend(precedence::conflicts(range, &rules, &routes, &own_links));
                let mut foreign = routes.iter().filter(is_foreign);
                are_clear &= !foreign.any(|route| range.whole.contains(&route.destination));
            }
            set_rules(&mut socket, rules, &wanted)?;
        }

        self.has_clear_ranges.store(are_clear, Ordering::Relaxed);
        Ok(found.iter().map(|route| describe(route, &links)).collect())
    }

    pub(crate) fn foreign_networks(
        &self,
        is_wanted: fn(Ipv4Net) -> bool,
    ) -> Result<ForeignNetworks> {
        let links = self.links()?;
        let is_foreign =
            |link: &&Link| !link.alias.as_deref().is_some_and(|a| a.starts_with(ALIAS_PREFIX));
        // A link that is created after this moment may be ours, so only known links count. A route
        // with several next hops has the index 0.
        let foreign_links: BTreeSet<u32> =
            links.iter().filter(is_foreign).map(|link| link.index).chain([0]).collect();
        let destination = |route: &RouteEntry| match route.destination {
            IpNet::V4(destination) => Some(destination),
            IpNet::V6(_) => None,
        };

        let mut socket = self.socket();
        let mut addresses = address::list(&mut socket)?;
        addresses.retain(|own| !own.leased && foreign_links.contains(&own.link));
        let routes = route::list_where(&mut socket, IpFamily::V4, |route| {
            route.kind == RouteKind::Unicast
                && !route::is_own_table(route.table)
                && foreign_links.contains(&route.link)
                && destination(route).is_some_and(is_wanted)
        })?;
        Ok(ForeignNetworks {
            addresses: addresses.iter().map(|own| own.address).collect(),
            routes: routes.iter().filter_map(destination).collect(),
        })
    }

    pub(crate) fn route_to(&self, from: Ipv4Addr, to: Ipv4Addr) -> Result<Option<HostRoute>> {
        let links = self.links()?;
        let route = lookup::route(&mut self.socket(), Flow { from, to, mark: 0, tos: 0 })?;
        Ok(route.map(|route| describe(&route, &links)))
    }

    pub(crate) fn has_address(&self, wanted: IpAddr) -> Result<bool> {
        if wanted.is_ipv4() {
            return Ok(self.addresses()?.iter().any(|own| own.address.addr() == wanted));
        }
        Ok(address::list_ipv6(&mut self.socket())?.iter().any(|own| own.address.addr() == wanted))
    }
}

fn set_rules(
    socket: &mut NetlinkSocket,
    listed: Vec<RoutingRule>,
    wanted: &BTreeSet<RoutingRule>,
) -> Result<()> {
    let existing: BTreeSet<_> = listed.into_iter().filter(precedence::is_ours).collect();
    wanted.difference(&existing).try_for_each(|missing| rule::add(socket, *missing))?;
    existing.difference(wanted).try_for_each(|stale| rule::delete(socket, *stale))
}

fn describe(route: &RouteEntry, links: &[Link]) -> HostRoute {
    let link = links.iter().find(|link| link.index == route.link).map(|link| link.name.clone());
    let text = match (&link, route.kind) {
        (Some(link), _) => format!("{route} dev {link}"),
        (_, RouteKind::Other(libc::RTN_BLACKHOLE)) => format!("blackhole {route}"),
        _ => route.to_string(),
    };
    HostRoute { destination: route.destination, link, text }
}
