//! Watches netlink notifications for changes by other programs: deleted links, addresses, routes or
//! tables of ours, routes in our ranges, routing rules, and changes of the host's firewall.
#![expect(unsafe_code, reason = "the runtime wants a promise that a descriptor stays open")]

use crate::netlink::{NetlinkResponse, attributes, ne_u32, nfta, responses, text};
use crate::nft::is_marker_chain;
use crate::rtnl::route::{self, RouteEntry};
use crate::rtnl::rule::{self, OWN_PRIORITIES, RoutedPackets, RoutingAction, RoutingRule};
use crate::{NetworkError, Result};
use ipnet::IpNet;
use libc::{
    IFLA_IFNAME, RTM_DELADDR, RTM_DELLINK, RTM_DELROUTE, RTM_DELRULE, RTM_NEWLINK, RTM_NEWROUTE,
    RTM_NEWRULE,
};
use rustix::io::Errno;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, netdevice, sockopt};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The multicast groups for links, their addresses, routes, routing rules, and settings such as
/// `forwarding`.
const LINKS: u32 = (libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV4_ROUTE) as u32
    | 1 << (libc::RTNLGRP_IPV4_RULE - 1)
    | 1 << (libc::RTNLGRP_IPV6_RULE - 1)
    | 1 << (libc::RTNLGRP_IPV4_NETCONF - 1);
const NFTABLES: u32 = 1 << (libc::NFNLGRP_NFTABLES - 1);
/// Larger than any notification packet of the kernel.
const MAX_PACKET: usize = 64 << 10;
/// Holds thousands of notifications: a routing daemon replaces all its routes at once.
const RECEIVE_BUFFER: usize = 4 << 20;
/// The most packets read without a pause, so that a flood of notifications does not starve other
/// tasks.
const MAX_PACKETS: usize = 1000;
/// Sizes of `ifinfomsg`, `netconfmsg` and `nfgenmsg`.
const LINK_INFO: usize = 16;
const NETCONF_INFO: usize = 4;
const NFTABLES_INFO: usize = 4;
const UP: u32 = libc::IFF_UP as u32;
/// `NETCONFA_IFINDEX` and `NETCONFA_FORWARDING`, and the index that means all links.
const INDEX: u16 = 1;
const FORWARDING: u16 = 2;
const ALL: u32 = u32::MAX;
/// The table's name, which has the same number in messages about tables, chains and rules.
const TABLE: u16 = nfta::TABLE_NAME;

/// Watches for changes by other programs after which one of our devices, addresses, routes or
/// tables may be missing. It watches the namespace in which it was created, whatever thread waits.
#[derive(Debug)]
pub struct NetworkWatch {
    links: Notifications,
    nftables: Notifications,
    devices: Vec<String>,
    table: String,
    ranges: Vec<IpNet>,
}

impl NetworkWatch {
    /// Opens the calling thread's namespace. `devices` are ours, and so are tables whose names
    /// begin with `table`.
    pub fn new(table: &str, devices: Vec<String>) -> Result<Self> {
        Ok(Self {
            links: Notifications::subscribe(None, LINKS)?,
            nftables: Notifications::subscribe(Some(netlink::NETFILTER), NFTABLES)?,
            devices,
            table: table.to_owned(),
            ranges: Vec::new(),
        })
    }

    /// Also watches for foreign routes that compete with these IPv4 ranges.
    #[must_use]
    pub fn with_ranges(self, ranges: Vec<IpNet>) -> Self {
        Self { ranges, ..self }
    }

    /// Waits until a device of ours, one of its addresses or routes, or a table of ours may be
    /// missing, or forwarding on the host has changed. Other programs' objects are ignored, and so
    /// are most changes that we make ourselves.
    pub async fn changed(&self) -> io::Result<()> {
        tokio::select! {
            changed = self.links.wait_for(|notification| self.is_relevant_link_change(notification)) => changed,
            changed = self.nftables.wait_for(|notification| self.is_relevant_table_change(notification)) => changed,
        }
    }

    /// Reads the pending notifications; returns whether any is relevant.
    #[cfg(test)]
    pub(crate) fn take_pending(&self) -> io::Result<bool> {
        let links = self.links.read(|notification| self.is_relevant_link_change(notification))?;
        Ok(self
            .nftables
            .read(|notification| self.is_relevant_table_change(notification))?
            .is_relevant
            || links.is_relevant)
    }

    fn is_relevant_link_change(&self, notification: &NetlinkResponse<'_>) -> bool {
        let attributes_after =
            |info: usize| attributes(notification.payload.get(info..).unwrap_or_default());
        match notification.kind {
            // `rtmsg` and `ifaddrmsg`: the index follows family, prefix length, flags and scope.
            RTM_DELADDR => self.has_index(notification.payload.get(4..).map_or(0, ne_u32)),
            RTM_NEWROUTE | RTM_DELROUTE => RouteEntry::parse(notification.payload)
                .is_some_and(|route| self.is_relevant_route(notification.kind, &route)),
            RTM_NEWRULE | RTM_DELRULE => rule::parse(notification.payload)
                .is_some_and(|rule| is_relevant_rule(notification.kind, rule)),
            // Ignored for a link that is up: a bridge sends one whenever a port is added or
            // removed.
            RTM_NEWLINK if notification.payload.get(8..).map_or(0, ne_u32) & UP != 0 => false,
            RTM_NEWLINK | RTM_DELLINK => {
                let name = attributes_after(LINK_INFO)
                    .find(|a| a.kind == IFLA_IFNAME)
                    .map(|a| text(a.value));
                name.is_some_and(|name| self.devices.contains(&name))
            }
            libc::RTM_NEWNETCONF => {
                let find = |kind| attributes_after(NETCONF_INFO).find(|a| a.kind == kind);
                let index = find(INDEX).map_or(0, |a| ne_u32(a.value));
                // A link on which forwarding was disabled, or any change for the whole host.
                find(FORWARDING).is_some_and(|a| index == ALL || ne_u32(a.value) == 0)
            }
            _ => false,
        }
    }

    fn is_relevant_route(&self, kind: u16, route: &RouteEntry) -> bool {
        let competes = |range: &IpNet| match route.table {
            route::MAIN => range.contains(&route.destination),
            // Of the routes that go with a link, only these are announced.
            route::LOCAL => kind == RTM_DELROUTE && range.contains(&route.destination),
            table => !route::is_own_table(table) && route.overlaps(*range),
        };
        let is_competing = self.ranges.iter().any(competes);
        match kind {
            RTM_DELROUTE => is_competing || self.has_index(route.link),
            _ => is_competing && !self.has_index(route.link),
        }
    }

    /// Whether the device with this index is ours. A deleted device has sent its own notification.
    fn has_index(&self, index: u32) -> bool {
        let name = netdevice::index_to_name(&self.links.0, index);
        name.is_ok_and(|name| self.devices.contains(&name))
    }

    fn is_relevant_table_change(&self, notification: &NetlinkResponse<'_>) -> bool {
        is_in_table(notification, &self.table)
            && match nftables_kind(notification) {
                libc::NFT_MSG_DELTABLE => true,
                libc::NFT_MSG_DELRULE => {
                    name(notification, nfta::RULE_CHAIN).as_deref().is_some_and(is_marker_chain)
                }
                _ => false,
            }
    }
}

/// Whether a rule of ours was deleted, or the rule may lead our ranges to a foreign table.
fn is_relevant_rule(kind: u16, rule: RoutingRule) -> bool {
    let place = if let RoutingAction::GoTo(target) = rule.action { target } else { rule.priority };
    let is_for_marks = matches!(rule.packets, RoutedPackets::Marked { .. });
    (kind == RTM_DELRULE && OWN_PRIORITIES.contains(&place))
        || (!is_for_marks && rule.action.table().is_some())
}

/// Watches for changes of other programs' tables, chains and rules. It watches the namespace in
/// which it was created, whatever thread waits.
#[derive(Debug)]
pub struct FirewallWatch {
    nftables: Notifications,
    own_prefix: String,
}

impl FirewallWatch {
    /// Opens the calling thread's namespace. Tables whose names begin with `own_prefix` are ours.
    pub fn new(own_prefix: &str) -> Result<Self> {
        let nftables = Notifications::subscribe(Some(netlink::NETFILTER), NFTABLES)?;
        Ok(Self { nftables, own_prefix: own_prefix.to_owned() })
    }

    /// Waits until the host's firewall may have changed. `iptables-legacy` sends no notifications.
    pub async fn changed(&self) -> io::Result<()> {
        self.nftables.wait_for(|notification| self.is_relevant_change(notification)).await
    }

    /// Reads the pending notifications; returns whether any is relevant.
    #[cfg(test)]
    pub(crate) fn take_pending(&self) -> io::Result<bool> {
        Ok(self.nftables.read(|notification| self.is_relevant_change(notification))?.is_relevant)
    }

    fn is_relevant_change(&self, notification: &NetlinkResponse<'_>) -> bool {
        let is_filter = matches!(
            nftables_kind(notification),
            libc::NFT_MSG_NEWTABLE
                | libc::NFT_MSG_DELTABLE
                | libc::NFT_MSG_NEWCHAIN
                | libc::NFT_MSG_DELCHAIN
                | libc::NFT_MSG_NEWRULE
                | libc::NFT_MSG_DELRULE
        );
        is_filter && !is_in_table(notification, &self.own_prefix)
    }
}

/// The type of an nftables message without the subsystem's number.
fn nftables_kind(notification: &NetlinkResponse<'_>) -> i32 {
    i32::from(notification.kind & 0xff)
}

/// Whether the notification is about a table whose name has this prefix.
fn is_in_table(notification: &NetlinkResponse<'_>, table: &str) -> bool {
    name(notification, TABLE).is_some_and(|name| name.starts_with(table))
}

/// The name of a table or chain, in this attribute.
fn name(notification: &NetlinkResponse<'_>, kind: u16) -> Option<String> {
    let rest = notification.payload.get(NFTABLES_INFO..).unwrap_or_default();
    attributes(rest).find(|a| a.kind == kind).map(|a| text(a.value))
}

/// A netlink socket that is subscribed to multicast groups.
#[derive(Debug)]
struct Notifications(OwnedFd);

/// The result of reading notifications.
struct NotificationSummary {
    /// Whether a notification is relevant, or some were lost.
    is_relevant: bool,
    /// Whether there may be more notifications to read.
    may_have_more: bool,
}

impl Notifications {
    fn subscribe(protocol: Option<rustix::net::Protocol>, groups: u32) -> Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let open = || -> io::Result<OwnedFd> {
            let fd =
                rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
            // Lost notifications count as relevant. Forcing the buffer's size needs CAP_NET_ADMIN.
            if sockopt::set_socket_recv_buffer_size_force(&fd, RECEIVE_BUFFER).is_err() {
                sockopt::set_socket_recv_buffer_size(&fd, RECEIVE_BUFFER)?;
            }
            rustix::net::bind(&fd, &SocketAddrNetlink::new(0, groups))?;
            Ok(fd)
        };
        open().map(Self).map_err(NetworkError::Socket)
    }

    /// Waits for a relevant notification.
    async fn wait_for(&self, is_relevant: impl Fn(&NetlinkResponse<'_>) -> bool) -> io::Result<()> {
        let fd = self.register()?;
        loop {
            let mut ready = fd.readable().await?;
            let pending = self.read(&is_relevant)?;
            if pending.is_relevant {
                return Ok(());
            }
            if pending.may_have_more {
                tokio::task::yield_now().await;
            } else {
                ready.clear_ready();
            }
        }
    }

    fn register(&self) -> io::Result<AsyncFd<BorrowedFd<'_>>> {
        // SAFETY: a borrowed descriptor is open for as long as it is borrowed, and it is not
        // replaced.
        let registered =
            unsafe { AsyncFd::register_with_interest(self.0.as_fd(), Interest::READABLE) };
        Ok(registered?)
    }

    /// Reads the pending notifications without blocking.
    fn read(
        &self,
        is_relevant: impl Fn(&NetlinkResponse<'_>) -> bool,
    ) -> io::Result<NotificationSummary> {
        let mut buffer = vec![0; MAX_PACKET];
        let mut any_relevant = false;
        for _ in 0..MAX_PACKETS {
            match rustix::net::recv(&self.0, &mut buffer[..], RecvFlags::TRUNC) {
                Ok((read, whole)) if whole <= read => {
                    any_relevant =
                        any_relevant || responses(&buffer[..read]).any(|one| is_relevant(&one));
                }
                Ok(_) | Err(Errno::NOBUFS) => any_relevant = true,
                Err(Errno::AGAIN) => {
                    return Ok(NotificationSummary {
                        is_relevant: any_relevant,
                        may_have_more: false,
                    });
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(NotificationSummary { is_relevant: any_relevant, may_have_more: true })
    }
}
