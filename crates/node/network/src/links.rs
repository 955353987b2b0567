//! The links of a network namespace: the blocking implementation of [`crate::Network`].

mod attach;
mod bridge;
mod forwarding;
mod host_bridge;
mod host_routes;
mod inventory;
mod ipv6;
mod overlay;
mod pool;
mod return_paths;
mod segment;
mod tunnel;

use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::nft::ReturnMarks;
use crate::rtnl::link;
use crate::wireguard::KernelWireGuard;
use crate::{Netns, NetworkError, Result};
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};

pub(crate) use host_bridge::set_default_route;
pub(crate) use segment::VXLAN as SEGMENT_VXLAN;

/// Prefix of our links' aliases; the owner's name follows.
const ALIAS_PREFIX: &str = "pontoon:";
/// The kernel's limit is IFNAMSIZ (16) with the NUL.
const MAX_LINK_NAME: usize = 15;
/// The kernel's limit for an alias is 255.
const MAX_TAG: usize = 200;
/// The smallest MTU that IPv4 allows, and the largest packet.
const MTU: std::ops::RangeInclusive<u32> = 68..=65_535;

/// The links of one namespace.
#[derive(Debug)]
pub(crate) struct Links {
    netns: Netns,
    owner: String,
    socket: Mutex<NetlinkSocket>,
    /// The links from which the host itself forwards, with their last index. They may be deleted,
    /// and created again.
    host_forwards_from: Mutex<BTreeMap<String, u32>>,
    /// See [`crate::Network::has_clear_ranges`].
    pub(crate) has_clear_ranges: AtomicBool,
    /// These are opened when they are needed.
    return_marks: Mutex<Option<ReturnMarks>>,
    wireguard: Mutex<Option<KernelWireGuard>>,
}

impl Links {
    pub(crate) fn new(owner: &str) -> Result<Self> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
        if owner.is_empty() || owner.len() > 40 || !owner.bytes().all(is_allowed) {
            return Err(NetworkError::BadName(owner.to_owned(), "an owner of network interfaces"));
        }
        Ok(Self {
            netns: Netns::current()?,
            owner: owner.to_owned(),
            socket: Mutex::new(NetlinkSocket::open(NetlinkFamily::Route)?),
            host_forwards_from: Mutex::default(),
            has_clear_ranges: AtomicBool::new(false),
            return_marks: Mutex::default(),
            wireguard: Mutex::default(),
        })
    }

    /// Locks the socket.
    fn socket(&self) -> MutexGuard<'_, NetlinkSocket> {
        self.socket.lock()
    }

    pub(crate) fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Runs `f` on a thread in this namespace. `/proc/sys/net` has the sysctls of the thread that
    /// opens it.
    pub(crate) fn run_inside<T: Send>(&self, f: impl FnOnce() -> T + Send) -> Result<T> {
        self.netns.run_inside(f)
    }

    /// The alias of a link with this tag.
    fn alias(&self, tag: &str) -> String {
        format!("{ALIAS_PREFIX}{}:{tag}", self.owner)
    }

    /// The tag in an alias, if the link belongs to this owner.
    fn tag<'a>(&self, alias: &'a str) -> Option<&'a str> {
        alias.strip_prefix(ALIAS_PREFIX)?.strip_prefix(&self.owner)?.strip_prefix(':')
    }

    pub(crate) fn ensure_route(&self, destination: Ipv4Net, name: &str) -> Result<()> {
        let mut socket = self.socket();
        let index = link::index(&mut socket, name)?;
        host_routes::route_range(&mut socket, destination.into(), index)
    }

    pub(crate) fn detach(&self, name: &str) -> Result<bool> {
        let Some(details) = link::find(&mut self.socket(), name)? else { return Ok(false) };
        // The kernel responds after RCU grace periods, for which other requests must not wait.
        let mut socket = self.run_inside(|| NetlinkSocket::open(NetlinkFamily::Route))??;
        match link::delete(&mut socket, details.link.index, name) {
            Ok(()) => Ok(true),
            // It was deleted with its namespace in the meantime.
            Err(error) if error.is_missing() => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn has_link(&self, name: &str) -> Result<bool> {
        Ok(link::find(&mut self.socket(), name)?.is_some())
    }

    pub(crate) fn set_up(&self, name: &str, up: bool) -> Result<()> {
        let mut socket = self.socket();
        let index = link::index(&mut socket, name)?;
        if up { link::set_up(&mut socket, index) } else { link::set_down(&mut socket, index) }
    }
}

/// Whether the calling thread's namespace has a link of this name that is set down. `/sys/class/net`
/// cannot tell: it shows the namespace of the process that mounted it.
///
/// # Errors
/// If the kernel cannot be asked.
pub fn is_link_down(name: &str) -> Result<bool> {
    let links = Links::new("query")?;
    let details = link::find(&mut links.socket(), name)?;
    Ok(details.is_some_and(|details| !details.link.up))
}

fn check_name(name: &str) -> Result<()> {
    // The kernel replaces `%d` by a number.
    let is_allowed = |b: u8| b.is_ascii_graphic() && !b"/:%".contains(&b);
    if name.is_empty()
        || name.len() > MAX_LINK_NAME
        || name.starts_with('.')
        || !name.bytes().all(is_allowed)
    {
        return Err(NetworkError::BadName(name.to_owned(), "a network interface"));
    }
    Ok(())
}

fn check_tag(tag: &str) -> Result<()> {
    if tag.len() <= MAX_TAG {
        return Ok(());
    }
    let problem = format!("{} bytes are more than {MAX_TAG}", tag.len());
    Err(NetworkError::Invalid { field: "tag", problem })
}

fn check_mtu(mtu: u32) -> Result<()> {
    if MTU.contains(&mtu) {
        return Ok(());
    }
    Err(NetworkError::Invalid { field: "mtu", problem: format!("{mtu} is not in 68 to 65535") })
}
