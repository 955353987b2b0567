//! Holds addresses of the load balancers' pool on the host's links, and announces them by
//! gratuitous ARP. The kernel answers the neighbours' requests, also while no daemon runs.

#![expect(unsafe_code, reason = "rustix has no address type for packet sockets")]

use super::Links;
use crate::rtnl::address::{self, LinkAddress};
use crate::{Link, Result};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

const BROADCAST: [u8; 6] = [0xff; 6];
/// ARP's operations. Some neighbours learn only from one of them.
const REQUEST: u8 = 1;
const REPLY: u8 = 2;

impl Links {
    pub(crate) fn held_addresses(&self) -> Result<BTreeSet<Ipv4Addr>> {
        let addresses = address::list(&mut self.socket())?;
        Ok(addresses.iter().filter(|one| one.leased).map(|one| one.address.addr()).collect())
    }

    pub(crate) fn hold_addresses(
        &self,
        wanted: &BTreeSet<Ipv4Addr>,
        lifetime: Duration,
    ) -> Result<Vec<String>> {
        let links = if wanted.is_empty() { Vec::new() } else { self.links()? };
        let mut socket = self.socket();
        let (leased, own): (Vec<_>, Vec<_>) =
            address::list(&mut socket)?.into_iter().partition(|one| one.leased);
        let seconds = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        let (mut held, mut problems) = (Vec::new(), Vec::new());
        for &address in wanted {
            let result = link_for(address, &own, &links).and_then(|link| {
                let leased = address::lease(&mut socket, link.index, address, seconds);
                leased.map(|()| link).map_err(|error| error.to_string())
            });
            match result {
                Ok(link) => held.push((address, link)),
                Err(problem) => problems.push(problem),
            }
        }
        for old in leased {
            let is_same = |(address, link): &(Ipv4Addr, &Link)| {
                *address == old.address.addr() && link.index == old.link
            };
            if !held.iter().any(is_same) {
                match address::delete(&mut socket, old.link, old.address) {
                    Err(error) if !error.is_missing() => return Err(error),
                    _ => {}
                }
            }
        }
        drop(socket);
        if !held.is_empty() {
            problems.extend(self.run_inside(|| announce(&held))?);
        }
        Ok(problems)
    }
}

/// The link with the smallest subnet that contains the address.
fn link_for<'l>(
    address: Ipv4Addr,
    own: &[LinkAddress],
    links: &'l [Link],
) -> Result<&'l Link, String> {
    if own.iter().any(|one| one.address.addr() == address) {
        return Err(format!("{address} is an address of this host itself"));
    }
    let in_subnet = own.iter().filter(|one| one.address.contains(&address));
    let with_link = in_subnet.filter_map(|one| {
        let link = links.iter().find(|link| link.index == one.link && !link.loopback)?;
        Some(((link.up, one.address.prefix_len()), link))
    });
    let best = with_link.max_by_key(|(rank, _)| *rank).map(|(_, link)| link);
    best.ok_or_else(|| format!("no network interface of this host is in a subnet with {address}"))
}

/// Tells the neighbours the MACs of these addresses. Returns why that has failed for some.
fn announce(held: &[(Ipv4Addr, &Link)]) -> Vec<String> {
    // Without a protocol it receives nothing.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = match socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, None) {
        Ok(socket) => socket,
        Err(error) => return vec![format!("cannot open a socket for ARP: {error}")],
    };
    let mut problems = Vec::new();
    for (address, link) in held {
        // A tunnel has no neighbours.
        let Some(mac) = link.mac else { continue };
        let sent = [REQUEST, REPLY].into_iter().try_for_each(|operation| {
            broadcast(&socket, link.index, &announcement(operation, mac, *address))
        });
        // The next round repeats what a full queue has dropped.
        let is_dropped =
            |error: &io::Error| matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::ENOBUFS));
        if let Some(error) = sent.err().filter(|error| !is_dropped(error)) {
            problems.push(format!("cannot announce {address} on {}: {error}", link.name));
        }
    }
    problems
}

/// An ARP packet for Ethernet and IPv4 whose sender and target are the same (RFC 5227).
fn announcement(operation: u8, mac: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    let target = if operation == REQUEST { [0; 6] } else { mac };
    let header = [0, 1, 8, 0, 6, 4, 0, operation];
    [&header[..], &mac, &address.octets(), &target, &address.octets()].concat()
}

fn broadcast(socket: &OwnedFd, link: u32, packet: &[u8]) -> io::Result<()> {
    let mut to = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: link.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: BROADCAST.len() as u8,
        sll_addr: [0; 8],
    };
    to.sll_addr[..BROADCAST.len()].copy_from_slice(&BROADCAST);
    let size = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    let (bytes, to) = (packet.as_ptr().cast(), (&raw const to).cast());
    // SAFETY: the packet and the address are valid for their lengths, and the socket is open.
    let sent = unsafe { libc::sendto(socket.as_raw_fd(), bytes, packet.len(), 0, to, size) };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
