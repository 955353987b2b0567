//! A netlink socket: sends a request and reads until the kernel acknowledges or rejects it, or the
//! dump is complete.
#![expect(unsafe_code, reason = "socket options that no safe crate offers")]

use super::attribute::{attributes, text};
use super::message::{HEADER, NetlinkMessage};
use crate::{Netns, NetworkError, Result};
use rustix::buffer::spare_capacity;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, sockopt};
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

/// The kernel responds synchronously. After this time there will be no response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Holds dumps, and the acknowledgements of a large batch.
const RECEIVE_BUFFER: usize = 4 << 20;
/// The largest message that the kernel sends.
const MAX_RESPONSE: usize = 128 << 10;
/// How often a dump is attempted, since concurrent changes can interrupt it.
const MAX_DUMP_ATTEMPTS: usize = 8;

/// `NLM_F_CAPPED`: the request is not echoed; `NLM_F_ACK_TLVS`: attributes follow (extended ACK).
const CAPPED: u16 = 0x100;
const ACK_TLVS: u16 = 0x200;
/// `NLMSGERR_ATTR_MSG`
const ERROR_MESSAGE: u16 = 1;

/// A netlink family.
#[derive(Debug, Clone, Copy)]
pub(crate) enum NetlinkFamily {
    /// Links, addresses, routes, neighbours.
    Route,
    /// nftables and connection tracking.
    Netfilter,
    /// Sockets of processes.
    SockDiag,
    /// Families that modules register, such as WireGuard's.
    Generic,
    /// The policies of IPsec.
    Ipsec,
}

/// A received message with data.
pub(crate) struct NetlinkResponse<'a> {
    pub(crate) kind: u16,
    pub(crate) payload: &'a [u8],
}

/// A netlink socket. It acts on the namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct NetlinkSocket {
    fd: OwnedFd,
    sequence: u32,
    /// The size of the receive buffer, which only exists during a request: a node has dozens of
    /// idle sockets, and four more for each network.
    response_max: usize,
}

impl NetlinkSocket {
    pub(crate) fn open(family: NetlinkFamily) -> Result<Self> {
        let protocol = match family {
            // NETLINK_ROUTE is protocol 0.
            NetlinkFamily::Route => None,
            NetlinkFamily::Netfilter => Some(netlink::NETFILTER),
            NetlinkFamily::SockDiag => Some(netlink::SOCK_DIAG),
            NetlinkFamily::Generic => Some(netlink::GENERIC),
            NetlinkFamily::Ipsec => Some(netlink::XFRM),
        };
        let open = || -> io::Result<OwnedFd> {
            let fd = rustix::net::socket_with(
                AddressFamily::NETLINK,
                SocketType::RAW,
                SocketFlags::CLOEXEC,
                protocol,
            )?;
            sockopt::set_socket_timeout(&fd, sockopt::Timeout::Recv, Some(RESPONSE_TIMEOUT))?;
            // Forcing needs CAP_NET_ADMIN. Without it the default is enough for all but huge
            // batches.
            if sockopt::set_socket_recv_buffer_size_force(&fd, RECEIVE_BUFFER).is_err() {
                sockopt::set_socket_recv_buffer_size(&fd, RECEIVE_BUFFER)?;
            }
            set_option(&fd, libc::NETLINK_CAP_ACK)?;
            set_option(&fd, libc::NETLINK_EXT_ACK)?;
            Ok(fd)
        };
        let fd = open().map_err(NetworkError::Socket)?;
        Ok(Self { fd, sequence: 0, response_max: MAX_RESPONSE })
    }

    /// For a socket with frequent requests, whose responses never have more bytes than this.
    pub(crate) fn for_responses_of(self, bytes: usize) -> Self {
        Self { response_max: bytes, ..self }
    }

    /// The namespace on which it acts.
    pub(crate) fn netns(&self) -> Result<Netns> {
        const SIOCGSKNS: u16 = 0x894C;
        // SAFETY: the request has no argument, and the socket is open.
        let fd = unsafe { libc::ioctl(self.fd.as_raw_fd(), SIOCGSKNS.into()) };
        let name = "(of a netlink socket)".to_owned();
        if fd < 0 {
            let source = io::Error::last_os_error();
            return Err(NetworkError::Namespace { what: "open", name, source });
        }
        // SAFETY: the kernel has just opened the descriptor, so nothing else owns it.
        Ok(Netns::from_fd(unsafe { OwnedFd::from_raw_fd(fd) }, name))
    }

    /// Sends a request and waits for its acknowledgement.
    pub(crate) fn request(&mut self, message: NetlinkMessage) -> Result<()> {
        self.query(message, |_| ())
    }

    /// Sends a request; `on_response` gets the messages of the response.
    pub(crate) fn query(
        &mut self,
        mut message: NetlinkMessage,
        on_response: impl FnMut(NetlinkResponse<'_>),
    ) -> Result<()> {
        message.request_ack();
        let sequence = self.next_sequence();
        message.finish(sequence);
        self.send(message.bytes(), message.what())?;
        self.read(message.what(), sequence, on_response).map(|_| ())
    }

    /// Sends a dump request; `collect` converts messages to items.
    pub(crate) fn dump<T>(
        &mut self,
        mut message: NetlinkMessage,
        mut collect: impl FnMut(NetlinkResponse<'_>) -> Option<T>,
    ) -> Result<Vec<T>> {
        for _ in 0..MAX_DUMP_ATTEMPTS {
            let sequence = self.next_sequence();
            message.finish(sequence);
            self.send(message.bytes(), message.what())?;
            let mut items = Vec::new();
            if self.read(message.what(), sequence, |response| items.extend(collect(response)))? {
                return Ok(items);
            }
        }
        Err(response_error(message.what(), "concurrent changes interrupted every attempt"))
    }

    /// Sends a transaction, which is applied completely or not at all. The error is that of the
    /// first rejected message. If the batch cannot be sent at all, the error names its first
    /// change, the message after `begin`.
    pub(crate) fn batch(
        &mut self,
        begin: NetlinkMessage,
        mut body: Vec<NetlinkMessage>,
        end: NetlinkMessage,
    ) -> Result<()> {
        let Some(last) = body.last_mut() else { return Ok(()) };
        last.request_ack();
        let mut messages = vec![begin];
        messages.append(&mut body);
        messages.push(end);
        let first_sequence = self.sequence.wrapping_add(1);
        let mut bytes = Vec::new();
        for message in &mut messages {
            let sequence = self.next_sequence();
            message.finish(sequence);
            bytes.extend_from_slice(message.bytes());
        }
        self.reserve_send_buffer(bytes.len());
        self.send(&bytes, messages[1].what())?;
        self.read_batch(&messages, first_sequence)
    }

    /// Enlarges the send buffer, since a batch must be sent in one piece.
    fn reserve_send_buffer(&self, bytes: usize) {
        let enough = bytes.saturating_add(bytes / 2).max(1 << 20);
        // In a user namespace, the buffer can only grow to the host's `net.core.wmem_max`.
        let enlarged = sockopt::set_socket_send_buffer_size_force(&self.fd, enough)
            .or_else(|_| sockopt::set_socket_send_buffer_size(&self.fd, enough));
        if let Err(error) = enlarged {
            tracing::debug!(%error, enough, "cannot enlarge the netlink send buffer");
        }
    }

    fn next_sequence(&mut self) -> u32 {
        self.sequence = self.sequence.wrapping_add(1);
        self.sequence
    }

    fn send(&self, bytes: &[u8], what: &str) -> Result<()> {
        loop {
            match rustix::net::send(&self.fd, bytes, SendFlags::empty()) {
                Ok(sent) if sent == bytes.len() => return Ok(()),
                Ok(_) => return Err(response_error(what, "the request was sent only partially")),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(refused(what, error.into(), None)),
            }
        }
    }

    /// Replaces the content of `buffer` with the next packet.
    fn receive(&self, buffer: &mut Vec<u8>, what: &str) -> Result<()> {
        loop {
            buffer.clear();
            match rustix::net::recv(&self.fd, spare_capacity(buffer), RecvFlags::TRUNC) {
                Ok((read, length)) if length <= read => return Ok(()),
                Ok(_) => return Err(response_error(what, "the message is larger than the buffer")),
                Err(rustix::io::Errno::INTR) => {}
                Err(source) => {
                    return Err(NetworkError::Response {
                        what: what.to_owned(),
                        source: source.into(),
                    });
                }
            }
        }
    }

    /// Reads the response to a request; false if a concurrent change interrupted the dump, which is
    /// then incomplete.
    fn read(
        &mut self,
        what: &str,
        sequence: u32,
        mut on_response: impl FnMut(NetlinkResponse<'_>),
    ) -> Result<bool> {
        let mut is_complete = true;
        let mut buffer = Vec::with_capacity(self.response_max);
        loop {
            self.receive(&mut buffer, what)?;
            for received in received_messages(&buffer) {
                if received.sequence != sequence {
                    continue;
                }
                is_complete &= received.flags & libc::NLM_F_DUMP_INTR as u16 == 0;
                match i32::from(received.kind) {
                    libc::NLMSG_ERROR | libc::NLMSG_DONE => {
                        return received.ack_result(what).map(|()| is_complete);
                    }
                    _ => on_response(NetlinkResponse {
                        kind: received.kind,
                        payload: received.payload,
                    }),
                }
            }
        }
    }

    /// Reads until the last message of the batch is acknowledged or rejected.
    fn read_batch(&mut self, messages: &[NetlinkMessage], first_sequence: u32) -> Result<()> {
        let mut failure = None;
        let mut buffer = Vec::with_capacity(self.response_max);
        loop {
            self.receive(&mut buffer, messages[1].what())?;
            for received in received_messages(&buffer) {
                let position = received.sequence.wrapping_sub(first_sequence) as usize;
                let Some(message) = messages.get(position) else { continue };
                if i32::from(received.kind) != libc::NLMSG_ERROR {
                    continue;
                }
                let result = received.ack_result(message.what());
                // An error of the begin message is about the whole batch. The last message before
                // the end has requested an acknowledgement.
                let is_final_response = position == 0 || position == messages.len() - 2;
                failure = failure.or(result.err());
                if is_final_response {
                    return failure.map_or(Ok(()), Err);
                }
            }
        }
    }
}

/// A received message with its header.
struct ReceivedMessage<'a> {
    kind: u16,
    flags: u16,
    sequence: u32,
    payload: &'a [u8],
}

impl ReceivedMessage<'_> {
    /// The result in an acknowledgement; the error has the errno and the kernel's message.
    fn ack_result(&self, what: &str) -> Result<()> {
        let Some(code) = self.payload.first_chunk::<4>() else {
            return Ok(()); // NLMSG_DONE without a body
        };
        let code = i32::from_ne_bytes(*code);
        if code >= 0 {
            return Ok(());
        }
        Err(refused(
            what,
            io::Error::from_raw_os_error(code.saturating_neg()),
            self.kernel_message(),
        ))
    }

    fn kernel_message(&self) -> Option<String> {
        if self.flags & ACK_TLVS == 0 || i32::from(self.kind) != libc::NLMSG_ERROR {
            return None;
        }
        let request = self.payload.get(4..)?;
        let echoed = if self.flags & CAPPED == 0 {
            u32::from_ne_bytes(*request.first_chunk()?) as usize
        } else {
            HEADER
        };
        attributes(request.get(echoed.next_multiple_of(4)..)?)
            .find(|a| a.kind == ERROR_MESSAGE)
            .map(|a| text(a.value))
    }
}

/// Iterates over the messages of a notification.
pub(crate) fn responses(bytes: &[u8]) -> impl Iterator<Item = NetlinkResponse<'_>> {
    received_messages(bytes)
        .map(|received| NetlinkResponse { kind: received.kind, payload: received.payload })
}

fn received_messages(bytes: &[u8]) -> impl Iterator<Item = ReceivedMessage<'_>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let header = rest.first_chunk::<HEADER>()?;
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let received = ReceivedMessage {
            kind: u16::from_ne_bytes([header[4], header[5]]),
            flags: u16::from_ne_bytes([header[6], header[7]]),
            sequence: u32::from_ne_bytes([header[8], header[9], header[10], header[11]]),
            payload: rest.get(HEADER..length)?,
        };
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(received)
    })
}

fn refused(what: &str, source: io::Error, kernel_message: Option<String>) -> NetworkError {
    let reason = match kernel_message {
        Some(kernel_message) => format!("{source}: {kernel_message}"),
        None => source.to_string(),
    };
    NetworkError::Refused { what: what.to_owned(), reason, source }
}

fn response_error(what: &str, problem: &'static str) -> NetworkError {
    NetworkError::Response { what: what.to_owned(), source: io::Error::other(problem) }
}

/// Enables a boolean netlink option.
fn set_option(fd: &impl AsFd, option: i32) -> io::Result<()> {
    let on: libc::c_int = 1;
    // SAFETY: the descriptor is open, and the pointer and length are those of a live c_int.
    let result = unsafe {
        libc::setsockopt(
            fd.as_fd().as_raw_fd(),
            libc::SOL_NETLINK,
            option,
            (&raw const on).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::{ACK_TLVS, CAPPED, HEADER, ReceivedMessage, received_messages};
    use crate::NetworkError;
    use proptest::prelude::proptest;

    #[test]
    fn an_error_contains_the_kernels_message() {
        let mut payload = (-libc::EINVAL).to_ne_bytes().to_vec();
        payload.extend_from_slice(&[0; HEADER]);
        payload.extend_from_slice(&[11, 0, 1, 0, b'b', b'a', b'd', b' ', b'i', b'd', 0, 0]);
        let received = ReceivedMessage {
            kind: libc::NLMSG_ERROR as u16,
            flags: CAPPED | ACK_TLVS,
            sequence: 1,
            payload: &payload,
        };
        let Err(NetworkError::Refused { what, reason, .. }) = received.ack_result("add a thing")
        else {
            panic!("the request was not rejected");
        };
        assert_eq!(what, "add a thing");
        assert_eq!(reason, "Invalid argument (os error 22): bad id");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            for received in received_messages(&bytes) {
                assert!(received.payload.len() <= bytes.len());
                drop(received.kernel_message());
            }
        }
    }
}
