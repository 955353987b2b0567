//! Lists the TCP connections of a namespace's servers by `sock_diag`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::listeners::{INFO_SIZE, REQUEST_SIZE, SOCK_DIAG_BY_FAMILY, TCP_LISTEN};
use crate::netlink::{NetlinkFamily, NetlinkMessage, NetlinkSocket, attributes, be_u16, ne_u32};
use crate::nft::TransportProtocol;
use crate::{Netns, Result};

const TCP_ESTABLISHED: u32 = 1;
/// The server has closed the connection, but the client has yet to receive the rest.
const TCP_FIN_WAIT1: u32 = 4;
/// Offsets in `inet_diag_msg`.
const LOCAL_PORT: usize = 4;
const PEER_PORT: usize = 6;
const LOCAL_ADDRESS: usize = 8;
const PEER_ADDRESS: usize = 24;
const SEND_QUEUE: usize = 60;
/// The attribute with `tcp_info`, and offsets in that.
const INET_DIAG_INFO: u16 = 2;
const LAST_DATA_SENT: usize = 44;
const LAST_DATA_RECEIVED: usize = 52;
const DATA_SEGMENTS_IN: usize = 152;
const DATA_SEGMENTS_OUT: usize = 156;

/// A connection to a listening port, as the server sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundConnection {
    pub client: IpAddr,
    /// The server's port.
    pub port: u16,
    /// The time since the last data in each direction or, without any, since the handshake.
    pub since_received: Duration,
    pub since_sent: Duration,
    /// Whether the client has sent data last. Within a tick of the kernel's clock, the order is
    /// known only for the first request.
    pub awaits_response: bool,
    /// Whether the server has written data that the client has not acknowledged.
    pub is_sending: bool,
}

/// The connections to the listening ports of a namespace. Blocking.
///
/// # Errors
/// Also if the kernel lacks `tcp_diag`.
pub fn inbound_connections(netns: &Netns) -> Result<Vec<InboundConnection>> {
    let mut socket = netns.run(|| NetlinkSocket::open(NetlinkFamily::SockDiag))??;
    let mut list = |states: u32| dump(&mut socket, states, parse);

    let ports: BTreeSet<u16> =
        list(1 << TCP_LISTEN)?.iter().map(|listener| listener.port).collect();
    let mut connections = list((1 << TCP_ESTABLISHED) | (1 << TCP_FIN_WAIT1))?;
    connections.retain(|connection| ports.contains(&connection.port));
    Ok(connections)
}

/// The server's and the client's end of each connection to a port of the calling thread's
/// namespace.
pub(crate) fn established_at(port: u16) -> Result<Vec<(SocketAddr, SocketAddr)>> {
    let ends = |payload: &[u8]| {
        let socket = payload.get(..INFO_SIZE)?;
        let end = |address_offset: usize, port_offset: usize| {
            let address = address_at(socket, address_offset)?;
            Some(SocketAddr::new(address, be_u16(&socket[port_offset..])))
        };
        let server = end(LOCAL_ADDRESS, LOCAL_PORT).filter(|server| server.port() == port)?;
        Some((server, end(PEER_ADDRESS, PEER_PORT)?))
    };
    dump(&mut NetlinkSocket::open(NetlinkFamily::SockDiag)?, 1 << TCP_ESTABLISHED, ends)
}

/// Reads the TCP sockets of both families that are in these states.
fn dump<T>(
    socket: &mut NetlinkSocket,
    states: u32,
    read: impl Fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>> {
    let mut all = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        match socket.dump(request(family as u8, states), |response| read(response.payload)) {
            Err(error) if error.is_missing() && family == libc::AF_INET6 => {}
            sockets => all.extend(sockets?),
        }
    }
    Ok(all)
}

fn address_at(socket: &[u8], offset: usize) -> Option<IpAddr> {
    Some(match i32::from(socket[0]) {
        libc::AF_INET => IpAddr::from(*socket[offset..].first_chunk::<4>()?),
        _ => IpAddr::from(*socket[offset..].first_chunk::<16>()?).to_canonical(),
    })
}

/// `states` has a bit for each state.
fn request(family: u8, states: u32) -> NetlinkMessage {
    let mut request = [0; REQUEST_SIZE];
    let extensions = 1 << (INET_DIAG_INFO - 1);
    request[..3].copy_from_slice(&[family, TransportProtocol::Tcp.number(), extensions]);
    request[4..8].copy_from_slice(&states.to_ne_bytes());
    let dump = libc::NLM_F_DUMP as u16;
    NetlinkMessage::new(SOCK_DIAG_BY_FAMILY, dump, &request, "list the TCP connections")
}

fn parse(payload: &[u8]) -> Option<InboundConnection> {
    let (socket, rest) = payload.split_at_checked(INFO_SIZE)?;
    let client = address_at(socket, PEER_ADDRESS)?;

    let tcp_info = attributes(rest).find(|attribute| attribute.kind == INET_DIAG_INFO)?.value;
    let field = |offset: usize| tcp_info.get(offset..).map_or(0, ne_u32);
    let since_received = Duration::from_millis(field(LAST_DATA_RECEIVED).into());
    let since_sent = Duration::from_millis(field(LAST_DATA_SENT).into());
    let is_unanswered = field(DATA_SEGMENTS_OUT) == 0 || since_received < since_sent;
    Some(InboundConnection {
        client,
        port: be_u16(&socket[LOCAL_PORT..]),
        since_received,
        since_sent,
        awaits_response: field(DATA_SEGMENTS_IN) > 0 && is_unanswered,
        is_sending: ne_u32(&socket[SEND_QUEUE..]) > 0,
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::world::{is_root_with, shell};

    #[test]
    fn a_connection_awaits_a_response_until_the_server_writes() {
        if !is_root_with(&["ip"]) {
            return;
        }
        let netns = Netns::create().unwrap();
        shell(&netns, "ip link set lo up");
        let listener = netns.run(|| TcpListener::bind("127.0.0.2:80")).unwrap().unwrap();
        let mut client = netns.run(|| TcpStream::connect("127.0.0.2:80")).unwrap().unwrap();
        let (mut server, peer) = listener.accept().unwrap();
        let awaits_response = || {
            let [connection] = inbound_connections(&netns).unwrap().try_into().unwrap();
            assert_eq!((connection.client, connection.port), (peer.ip(), 80));
            connection.awaits_response
        };
        assert!(!awaits_response());

        client.write_all(b"?").unwrap();
        server.read_exact(&mut [0]).unwrap();
        assert!(awaits_response());

        server.write_all(b"!").unwrap();
        client.read_exact(&mut [0]).unwrap();
        assert!(!awaits_response());
    }
}
