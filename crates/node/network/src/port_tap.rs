//! Sends and receives marked datagrams at a UDP port that VXLAN or WireGuard may have. A raw socket
//! gets a copy of each packet that the host's firewall has admitted, and can send from any port.
#![expect(unsafe_code, reason = "rustix does not offer these socket options")]

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto};

/// The beginning of each datagram, for which both VXLAN and WireGuard discard it.
const MAGIC: [u8; 8] = *b"pontoon?";
const UDP_HEADER_BYTES: usize = 8;
const CHECKSUM_OFFSET: libc::c_int = 6;
/// With the UDP header and the mark.
const DATAGRAM_BYTES: u16 = 24;
/// Anybody can send to the port.
const RECEIVED_MAX: usize = 1024;

/// A view of one UDP port in the calling thread's namespace. No call blocks.
#[derive(Debug)]
pub struct PortTap {
    receiver: OwnedFd,
    sender: OwnedFd,
    port: u16,
}

impl PortTap {
    /// Receives at this port of all addresses of the family. Sends from this address if the host has
    /// it, and else from the one that the route prefers.
    ///
    /// # Errors
    /// Without `CAP_NET_RAW`.
    pub fn open(local: SocketAddr) -> io::Result<Self> {
        let (receiver, sender) = (raw_socket(local.ip())?, raw_socket(local.ip())?);
        if local.is_ipv6() {
            set_option(&sender, libc::IPPROTO_IPV6, libc::IPV6_CHECKSUM, &CHECKSUM_OFFSET)?;
        }

        match rustix::net::bind(&sender, &SocketAddr::new(local.ip(), 0)) {
            Ok(()) | Err(rustix::io::Errno::ADDRNOTAVAIL) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(Self { receiver, sender, port: local.port() })
    }

    /// Sends a mark. A datagram that this host cannot send is lost like any other.
    pub fn send(&self, source_port: u16, target: SocketAddr, mark: u64) {
        let header = [source_port, target.port(), DATAGRAM_BYTES, 0].map(u16::to_be_bytes);
        let datagram = [header.as_flattened(), &MAGIC, &mark.to_be_bytes()].concat();
        let host = SocketAddr::new(target.ip(), 0);
        if let Err(error) = rustix::net::sendto(&self.sender, &datagram, SendFlags::empty(), &host)
        {
            tracing::debug!(%error, %target, "cannot send a datagram");
        }
    }

    /// The marks that have arrived since the last call, with their sources.
    #[must_use]
    pub fn receive(&self) -> Vec<(u64, SocketAddr)> {
        let (mut marks, mut buffer) = (Vec::new(), [0_u8; 128]);
        for _ in 0..RECEIVED_MAX {
            let received = rustix::net::recvfrom(&self.receiver, &mut buffer, RecvFlags::empty());
            let Ok((size, _, Some(source))) = received else { break };
            let Ok(source) = SocketAddr::try_from(source) else { continue };
            marks.extend(self.parse(&buffer[..size], source.ip()));
        }
        marks
    }

    fn parse(&self, packet: &[u8], source: IpAddr) -> Option<(u64, SocketAddr)> {
        let start = if source.is_ipv4() { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
        let (header, content) = packet.get(start..)?.split_first_chunk::<UDP_HEADER_BYTES>()?;
        let mark = u64::from_be_bytes(*content.strip_prefix(&MAGIC)?.first_chunk()?);

        let port = |offset: usize| u16::from_be_bytes([header[offset], header[offset + 1]]);
        (port(2) == self.port).then(|| (mark, SocketAddr::new(source, port(0))))
    }
}

/// A socket whose filter keeps the pods' traffic from filling its buffer.
fn raw_socket(address: IpAddr) -> io::Result<OwnedFd> {
    use libc::{BPF_B, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
    // Only packets of IPv4 come with their IP header.
    let (family, ip_header_bytes) = match address {
        IpAddr::V4(_) => (AddressFamily::INET, BPF_B | BPF_MSH),
        IpAddr::V6(_) => (AddressFamily::INET6, BPF_IMM),
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::RAW, flags, Some(ipproto::UDP))?;

    let instruction = |code: u32, k| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let first_word = u32::from_be_bytes([MAGIC[0], MAGIC[1], MAGIC[2], MAGIC[3]]);
    let mut filter = [
        instruction(BPF_LDX | ip_header_bytes, 0),
        instruction(BPF_LD | BPF_IND, UDP_HEADER_BYTES as u32),
        libc::sock_filter { jf: 1, ..instruction(BPF_JMP | BPF_JEQ, first_word) },
        instruction(BPF_RET, u32::MAX),
        instruction(BPF_RET, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    set_option(&socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)?;
    Ok(socket)
}

pub(crate) fn set_option<T>(socket: &OwnedFd, level: i32, name: i32, value: &T) -> io::Result<()> {
    let (value, size) = (std::ptr::from_ref(value).cast(), size_of::<T>() as libc::socklen_t);
    // SAFETY: the socket is open, and the kernel only copies the value, which outlives the call.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value, size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
