//! Makes one end of a TCP connection send a packet, which a rule or another server then answers
//! with a reset. Otherwise a client that waits for a response would never notice that its server
//! is gone, and one that retransmits would notice seconds late.
//!
//! A reset is only valid with the connection's sequence number, which conntrack doesn't reveal. But
//! a socket answers any SYN with a *challenge ACK* (RFC 5961). A SYN-ACK does the same, and doesn't
//! create a conntrack entry. A healthy connection isn't affected.

use std::io;
use std::net::{IpAddr, SocketAddr};

use pontoon_ip_family::{IpFamily, octets};
use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with,
};

const TCP: u8 = 6;
const SYN_ACK: u8 = 0x12;
const HOP_LIMIT: u8 = 64;
const SEGMENT_BYTES: u8 = 20;

/// A packet for the socket at `to`, whose peer is `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Challenge {
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

/// Sends the packets of this family from the calling thread's namespace. A failure only delays the
/// resets, so it is just logged.
pub(crate) fn send(family: IpFamily, challenges: &[Challenge]) {
    let mut of_family =
        challenges.iter().filter(|it| IpFamily::of(it.to.ip()) == family).peekable();
    if of_family.peek().is_none() {
        return;
    }
    let domain = if family == IpFamily::V4 { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = match socket_with(domain, SocketType::RAW, flags, Some(ipproto::RAW)) {
        Ok(socket) => socket,
        Err(error) => {
            let error = io::Error::from(error);
            tracing::warn!(%error, "idle connections are only reset at their next packet");
            return;
        }
    };
    for challenge in of_family {
        let host = SocketAddr::new(challenge.to.ip(), 0);
        if let Err(error) = sendto(&socket, &challenge.packet(), SendFlags::empty(), &host) {
            tracing::debug!(%error, to = %challenge.to, "cannot reset an idle connection");
        }
    }
}

impl Challenge {
    /// The kernel fills in the length and the checksum of an IPv4 header.
    fn packet(self) -> Vec<u8> {
        let header: &[u8] = match self.to.ip() {
            IpAddr::V4(_) => &[0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, TCP, 0, 0],
            IpAddr::V6(_) => &[0x60, 0, 0, 0, 0, SEGMENT_BYTES, TCP, HOP_LIMIT],
        };
        let addresses = [octets(self.from.ip()), octets(self.to.ip())].concat();

        let mut segment = [0; SEGMENT_BYTES as usize];
        segment[..2].copy_from_slice(&self.from.port().to_be_bytes());
        segment[2..4].copy_from_slice(&self.to.port().to_be_bytes());
        // Five words of header, the flags, and the largest window.
        segment[12..16].copy_from_slice(&[5 << 4, SYN_ACK, 0xff, 0xff]);
        let sum = checksum(&[&addresses[..], &[0, TCP, 0, SEGMENT_BYTES], &segment].concat());
        segment[16..18].copy_from_slice(&sum.to_be_bytes());

        [header, &addresses, &segment].concat()
    }
}

/// The checksum of RFC 1071, of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
    !words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}
