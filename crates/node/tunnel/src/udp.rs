//! A UDP socket with offloads as the outer side of `gotatun`. One system call carries a *run*:
//! packets of one peer and one length, of which the last may be shorter.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use gotatun::packet::{Packet, PacketBufPool};
use gotatun::udp::{UdpRecv, UdpSend, UdpTransportFactory, UdpTransportFactoryParams};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use rustix::net::{AddressFamily, SocketType};
use tokio::io::Interest;

use crate::batch::{BATCH_PACKETS, await_batch};

const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// The most segments that all kernels take in one call.
const RUN_PACKETS_MAX: usize = 64;
/// What fits into an IP packet after the headers of IPv6 and UDP.
const RUN_BYTES_MAX: usize = u16::MAX as usize - 48;

/// A packet with its peer.
type Datagram = (Packet, SocketAddr);

/// The tunnel's socket, for IPv4 and, if the kernel has it, IPv6. It outlasts a change of the key.
pub(crate) struct UdpPort(UdpSocket);

impl UdpPort {
    /// Opens a socket that is not bound yet. Without privileges, its buffers are limited by
    /// `net.core.rmem_max` and `wmem_max`, which often leave room for only a few runs.
    pub(crate) fn open() -> io::Result<Self> {
        let open = |family| rustix::net::socket(family, SocketType::DGRAM, None);
        let socket = open(AddressFamily::INET6).or_else(|_| open(AddressFamily::INET))?;
        let socket = UdpSocket::from(socket);
        socket.set_nonblocking(true)?;
        if socket.local_addr()?.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
        }

        setsockopt(&socket, sockopt::UdpGroSegment, &true)?;
        setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER_BYTES)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &SOCKET_BUFFER_BYTES))?;
        setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER_BYTES)
            .or_else(|_| setsockopt(&socket, sockopt::SndBuf, &SOCKET_BUFFER_BYTES))?;
        Ok(Self(socket))
    }
}

impl UdpTransportFactory for UdpPort {
    type Send = UdpSender;
    type Recv = UdpReceiver;

    async fn bind(
        &mut self,
        wanted: &UdpTransportFactoryParams,
    ) -> io::Result<(UdpSender, UdpReceiver)> {
        // A socket can be bound only once.
        if ![0, wanted.port].contains(&self.0.local_addr()?.port()) {
            *self = Self::open()?;
        }
        let address = self.0.local_addr()?;
        if address.port() == 0 {
            rustix::net::bind(&self.0, &SocketAddr::new(address.ip(), wanted.port))?;
        }

        let socket = Arc::new(tokio::net::UdpSocket::from_std(self.0.try_clone()?)?);
        let receiver = UdpReceiver {
            socket: Arc::clone(&socket),
            run: vec![0; u16::MAX.into()],
            control: nix::cmsg_space!(i32),
            received: VecDeque::new(),
        };
        Ok((UdpSender(socket), receiver))
    }
}

#[derive(Clone)]
pub(crate) struct UdpSender(Arc<tokio::net::UdpSocket>);

impl UdpSender {
    async fn send_run(&self, run: &[Datagram]) -> io::Result<()> {
        let Some((first, peer)) = run.first() else { return Ok(()) };
        let length = u16::try_from(first.len()).map_err(io::Error::other)?;
        let slices: Vec<_> = run.iter().map(|(packet, _)| IoSlice::new(packet)).collect();
        let peer = SockaddrStorage::from(*peer);

        let send = || {
            let control = [ControlMessage::UdpGsoSegments(&length)];
            sendmsg(self.0.as_raw_fd(), &slices, &control, MsgFlags::empty(), Some(&peer))?;
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

impl UdpSend for UdpSender {
    type SendManyBuf = ();

    async fn send_to(&self, packet: Packet, peer: SocketAddr) -> io::Result<()> {
        self.send_many_to(&mut (), &mut vec![(packet, peer)]).await
    }

    fn max_number_of_packets_to_send(&self) -> usize {
        BATCH_PACKETS
    }

    async fn send_many_to(&self, (): &mut (), packets: &mut Vec<Datagram>) -> io::Result<()> {
        let mut rest = packets.as_slice();
        while !rest.is_empty() {
            let run;
            (run, rest) = rest.split_at(run_length(rest));

            // The kernel refuses a run on a link without checksum offload (EIO), and if its packets
            // need fragments (EMSGSIZE or EINVAL). Both depend on the route, and may end any time.
            if run.len() == 1 || self.send_run(run).await.is_err() {
                for (packet, peer) in run {
                    // With an error, the library would drop the other peers' packets, too.
                    drop(self.0.send_to(packet, peer).await);
                }
            }
        }
        packets.clear();

        await_batch().await;
        Ok(())
    }

    fn local_addr(&self) -> io::Result<Option<SocketAddr>> {
        self.0.local_addr().map(Some)
    }
}

/// How many of the first packets form a run.
fn run_length(packets: &[Datagram]) -> usize {
    let Some((first, peer)) = packets.first() else { return 0 };
    let limit = (RUN_BYTES_MAX / first.len().max(1)).clamp(1, RUN_PACKETS_MAX);

    let followers = packets.array_windows().take_while(|[(previous, _), (next, next_peer)]| {
        next_peer == peer && previous.len() == first.len() && next.len() <= first.len()
    });
    1 + followers.take(limit - 1).count()
}

pub(crate) struct UdpReceiver {
    socket: Arc<tokio::net::UdpSocket>,
    run: Vec<u8>,
    control: Vec<u8>,
    /// The packets of the last run that the library has not taken yet.
    received: VecDeque<Datagram>,
}

impl UdpReceiver {
    async fn receive_run(&mut self) -> io::Result<()> {
        let Self { socket, run, control, received } = self;
        let receive = || {
            let mut slices = [IoSliceMut::new(run)];
            let message =
                recvmsg(socket.as_raw_fd(), &mut slices, Some(control), MsgFlags::empty())?;
            let length = message.cmsgs()?.find_map(|option| match option {
                ControlMessageOwned::UdpGroSegments(length) => usize::try_from(length).ok(),
                _ => None,
            });
            Ok((message.bytes, length, message.address.as_ref().and_then(canonical_address)))
        };
        let (bytes, length, peer) = socket.async_io(Interest::READABLE, receive).await?;

        if let Some(peer) = peer {
            let packets = run[..bytes].chunks(length.unwrap_or(bytes).max(1));
            received.extend(packets.map(|packet| (Packet::copy_from(packet), peer)));
        }
        Ok(())
    }
}

impl UdpRecv for UdpReceiver {
    type RecvManyBuf = ();

    async fn recv_from(&mut self, _: &mut PacketBufPool) -> io::Result<Datagram> {
        loop {
            if let Some(datagram) = self.received.pop_front() {
                return Ok(datagram);
            }
            self.receive_run().await?;
        }
    }
}

/// A socket of IPv6 reports a peer of IPv4 by a mapped address.
fn canonical_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let mut address = match address.as_sockaddr_in() {
        Some(ipv4) => SocketAddr::from(*ipv4),
        None => SocketAddr::from(*address.as_sockaddr_in6()?),
    };
    address.set_ip(address.ip().to_canonical());
    Some(address)
}
