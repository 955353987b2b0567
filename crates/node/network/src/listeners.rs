//! Lists listening sockets by `sock_diag`.

use crate::netlink::{NetlinkFamily, NetlinkMessage, NetlinkSocket, attributes, ne_u32};
use crate::nft::TransportProtocol;
use crate::{Netns, Result};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};

pub(crate) const SOCK_DIAG_BY_FAMILY: u16 = 20;
pub(crate) const TCP_LISTEN: u32 = 10;
/// The state of unconnected UDP sockets, both servers and clients: the kernel does not distinguish
/// them.
const TCP_CLOSE: u32 = 7;
/// Sizes of `inet_diag_req_v2` and `inet_diag_msg`, and offsets in the latter.
pub(crate) const REQUEST_SIZE: usize = 56;
pub(crate) const INFO_SIZE: usize = 72;
const INFO_QUEUE: usize = 56;
const INFO_UID: usize = 64;
const INFO_INODE: usize = 68;
/// Holds the description of one socket, with its attributes.
const LOOKUP_RESPONSE_MAX: usize = 1024;
/// Set if the socket accepts only IPv6.
const INET_DIAG_SKV6ONLY: u16 = 11;

/// The user that owns the sockets of the Ingress proxy, which yields its ports to all others.
pub const PROXY_UID: u32 = 65_523;

/// A socket that accepts IPv4 clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// The address it is bound to; `None` is any.
    pub address: Option<Ipv4Addr>,
    pub protocol: TransportProtocol,
    pub port: u16,
    /// The inode, as in the symlinks of `/proc/<pid>/fd`: `socket:[<inode>]`.
    pub inode: u32,
    /// The socket's owner, which `fchown` changes.
    pub uid: u32,
}

/// The listeners of the calling thread's namespace, on this port or on all. The list is empty if
/// the kernel lacks the module `udp_diag` or `tcp_diag`, since services must work without them,
/// too.
pub(crate) fn list(protocol: TransportProtocol, port: Option<u16>) -> Result<Vec<Listener>> {
    let mut socket = NetlinkSocket::open(NetlinkFamily::SockDiag)?;
    let state = if protocol == TransportProtocol::Tcp { TCP_LISTEN } else { TCP_CLOSE };
    let mut listening = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let request = request(family as u8, protocol.number(), state, port);
        match socket.dump(request, |response| parse(response.payload, protocol)) {
            Ok(listeners) => listening.extend(listeners),
            Err(error) if error.is_missing() => {
                tracing::debug!(%error, %protocol, "cannot list the listening sockets");
            }
            Err(error) => return Err(error),
        }
    }
    // Not every kernel filters by port.
    listening.retain(|one| port.is_none_or(|port| port == one.port));
    Ok(listening)
}

/// The TCP listeners of a namespace. Blocking.
///
/// # Errors
/// Also if the kernel lacks `tcp_diag`, so an empty list means that nothing listens.
pub fn tcp_listeners(netns: &Netns) -> Result<Vec<Listener>> {
    let protocol = TransportProtocol::Tcp;
    let mut socket = netns.run(|| NetlinkSocket::open(NetlinkFamily::SockDiag))??;
    let mut listening = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        let request = request(family as u8, protocol.number(), TCP_LISTEN, None);
        match socket.dump(request, |response| parse(response.payload, protocol)) {
            Err(error) if error.is_missing() && family == libc::AF_INET6 => {}
            listeners => listening.extend(listeners?),
        }
    }
    Ok(listening)
}

/// Finds the TCP listener that a connection to one address would reach. That is a single lookup in
/// the kernel's hash table, which takes microseconds. It keeps the namespace alive.
#[derive(Debug)]
pub struct ListenerLookup {
    socket: NetlinkSocket,
    address: SocketAddrV4,
}

impl ListenerLookup {
    /// Blocking, because the kernel may have to load a module.
    ///
    /// # Errors
    /// Also if nothing listens at the address, or the kernel lacks `tcp_diag`.
    pub fn open(netns: &Netns, address: SocketAddrV4) -> Result<Self> {
        Self::on(netns.run(|| NetlinkSocket::open(NetlinkFamily::SockDiag))??, address)
    }

    fn on(socket: NetlinkSocket, address: SocketAddrV4) -> Result<Self> {
        let mut lookup = Self { socket: socket.for_responses_of(LOOKUP_RESPONSE_MAX), address };
        lookup.waiting_connections()?;
        Ok(lookup)
    }

    /// Whether the address has a listener that has accepted all its connections. False if unknown.
    pub fn is_idle(&mut self) -> bool {
        matches!(self.waiting_connections(), Ok(Some(0)))
    }

    fn waiting_connections(&mut self) -> Result<Option<u32>> {
        let mut request = [0; REQUEST_SIZE];
        (request[0], request[1]) = (libc::AF_INET as u8, TransportProtocol::Tcp.number());
        request[8..10].copy_from_slice(&self.address.port().to_be_bytes());
        request[12..16].copy_from_slice(&self.address.ip().octets());
        // `INET_DIAG_NOCOOKIE`, for any socket with this address.
        request[48..].fill(u8::MAX);
        let message = NetlinkMessage::new(SOCK_DIAG_BY_FAMILY, 0, &request, "find a listener");

        let mut waiting = None;
        self.socket.query(message, |response| {
            let info = response.payload.get(..INFO_SIZE);
            let listener = info.filter(|info| u32::from(info[1]) == TCP_LISTEN);
            waiting = listener.map(|info| ne_u32(&info[INFO_QUEUE..]));
        })?;
        Ok(waiting)
    }
}

fn request(family: u8, protocol: u8, state: u32, port: Option<u16>) -> NetlinkMessage {
    let mut request = [0; REQUEST_SIZE];
    (request[0], request[1]) = (family, protocol);
    // A bit for each state, and the local port.
    request[4..8].copy_from_slice(&(1_u32 << state).to_ne_bytes());
    request[8..10].copy_from_slice(&port.unwrap_or(0).to_be_bytes());
    let dump = libc::NLM_F_DUMP as u16;
    NetlinkMessage::new(SOCK_DIAG_BY_FAMILY, dump, &request, "list the listening sockets")
}

fn parse(payload: &[u8], protocol: TransportProtocol) -> Option<Listener> {
    let (info, rest) = payload.split_at_checked(INFO_SIZE)?;
    // Family, state, timer and retransmissions are a byte each; then come the local port, the
    // remote port and the local address.
    let port = u16::from_be_bytes([info[4], info[5]]);
    let octets: [u8; 16] = *info[8..].first_chunk()?;
    let address = if i32::from(info[0]) == libc::AF_INET {
        Ipv4Addr::new(octets[0], octets[1], octets[2], octets[3])
    } else {
        let is_ipv6_only = attributes(rest).any(|a| {
            a.kind == INET_DIAG_SKV6ONLY && a.value.first().is_some_and(|only| *only != 0)
        });
        let address = Ipv6Addr::from(octets);
        match address.to_ipv4_mapped() {
            Some(address) => address,
            None if address.is_unspecified() && !is_ipv6_only => Ipv4Addr::UNSPECIFIED,
            None => return None,
        }
    };
    let address = Some(address).filter(|address| !address.is_unspecified());
    let (inode, uid) = (ne_u32(&info[INFO_INODE..]), ne_u32(&info[INFO_UID..]));
    (port != 0).then_some(Listener { address, protocol, port, inode, uid })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};

    use rustix::event::{PollFd, PollFlags, poll};

    use super::{ListenerLookup, TCP_CLOSE, request};
    use crate::netlink::{NetlinkFamily, NetlinkSocket};

    #[test]
    fn a_listener_is_idle_unless_it_is_closed_or_a_connection_waits() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let open = |address| {
            let socket = NetlinkSocket::open(NetlinkFamily::SockDiag).unwrap();
            ListenerLookup::on(socket, SocketAddrV4::new(address, port))
        };
        assert!(open(Ipv4Addr::new(127, 0, 0, 2)).unwrap_err().is_missing());
        let mut lookup = open(Ipv4Addr::LOCALHOST).unwrap();
        assert!(lookup.is_idle());

        let _client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        poll(&mut [PollFd::new(&listener, PollFlags::IN)], None).unwrap();
        assert!(!lookup.is_idle());
        let _server = listener.accept().unwrap();
        assert!(lookup.is_idle());

        // Unlike a drop, this also works if another test's child has a copy of the descriptor.
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Read).unwrap();
        assert!(!lookup.is_idle());
    }

    /// `list` recognises by this error that the kernel lacks a protocol's module.
    #[test]
    fn an_unsupported_protocol_fails_with_a_missing_error() {
        const CHAOSNET: u8 = 16;
        let mut socket = NetlinkSocket::open(NetlinkFamily::SockDiag).unwrap();
        let result =
            socket.dump(request(libc::AF_INET as u8, CHAOSNET, TCP_CLOSE, None), |_| Some(()));
        assert!(result.unwrap_err().is_missing());
    }
}
