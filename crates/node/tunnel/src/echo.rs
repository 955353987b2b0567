//! Probes paths with ICMP echo requests. The other node's kernel answers them, so a path stays up
//! while a daemon is down. On a host that ignores such requests, this socket answers in its place.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use pontoon_model::tunnel::RANGE;
use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with,
};
use tokio::net::UdpSocket;

const REQUEST: u8 = 8;
const REPLY: u8 = 0;
/// Type, code and checksum; the identifier and the sequence number; the time of the request.
const MESSAGE_BYTES: usize = 16;
/// With the longest header of IPv4.
const PACKET_BYTES_MAX: usize = 60 + MESSAGE_BYTES;

pub(crate) struct EchoSocket {
    /// A raw socket, which has the same calls as one for UDP.
    socket: UdpSocket,
    /// Tells the replies from those to the host's other programs.
    id: [u8; 4],
    opened: Instant,
    must_answer: bool,
}

impl EchoSocket {
    pub(crate) fn open() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(ipproto::ICMP))?;
        let socket = UdpSocket::from_std(socket.into())?;
        Ok(Self { socket, id: rand::random(), opened: Instant::now(), must_answer: false })
    }

    /// Finds out whether the kernel answers requests.
    pub(crate) fn check_kernel(&mut self) {
        let ignores = std::fs::read_to_string("/proc/sys/net/ipv4/icmp_echo_ignore_all");
        self.must_answer = ignores.is_ok_and(|value| value.trim() != "0");
    }

    /// Sends a request.
    pub(crate) fn send(&self, to: Ipv4Addr) {
        let micros = u64::try_from(self.opened.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.transmit(to, Echo { kind: REQUEST, id: self.id, micros });
    }

    /// The sender of the next message and, if that is a reply, its round trip. Cancel safe.
    pub(crate) async fn receive(&self) -> io::Result<(Ipv4Addr, Option<Duration>)> {
        let mut packet = [0; PACKET_BYTES_MAX];
        loop {
            let length = self.socket.recv(&mut packet).await?;
            let Some((from, echo)) = Echo::parse(&packet[..length]) else { continue };
            if echo.kind == REPLY && echo.id == self.id {
                let sent = Duration::from_micros(echo.micros);
                return Ok((from, Some(self.opened.elapsed().saturating_sub(sent))));
            }
            if echo.kind == REQUEST {
                if self.must_answer {
                    self.transmit(from, Echo { kind: REPLY, ..echo });
                }
                return Ok((from, None));
            }
        }
    }

    /// A message that cannot be sent at once counts as lost.
    fn transmit(&self, to: Ipv4Addr, echo: Echo) {
        let address = SocketAddrV4::new(to, 0);
        if let Err(error) = sendto(&self.socket, &echo.bytes(), SendFlags::empty(), &address) {
            tracing::trace!(%to, %error, "cannot probe a path");
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Echo {
    kind: u8,
    id: [u8; 4],
    /// The time of the request.
    micros: u64,
}

impl Echo {
    fn bytes(self) -> Vec<u8> {
        let mut message =
            [&[self.kind, 0, 0, 0][..], &self.id, &self.micros.to_be_bytes()].concat();

        // RFC 1071: the sum in one's complement.
        let words = message.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
        let sum = words.fold(0, |sum: u16, word| {
            let (sum, carry) = sum.overflowing_add(word);
            sum + u16::from(carry)
        });
        message[2..4].copy_from_slice(&(!sum).to_be_bytes());
        message
    }

    /// A message from the tunnel, and its source. The packet begins with the header of IPv4.
    fn parse(packet: &[u8]) -> Option<(Ipv4Addr, Self)> {
        let header_bytes = usize::from(packet.first()? & 0xf) * 4;
        let source = Ipv4Addr::from(*packet.get(12..)?.first_chunk::<4>()?);
        let message: [u8; MESSAGE_BYTES] = packet.get(header_bytes..)?.try_into().ok()?;
        let (id, time) = (*message[4..].first_chunk()?, *message.last_chunk()?);
        let echo = Self { kind: message[0], id, micros: u64::from_be_bytes(time) };
        RANGE.contains(&source).then_some((source, echo))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_messages_from_the_tunnel_count() {
        let echo = Echo { kind: REQUEST, id: [1, 2, 3, 4], micros: 5 };
        let header = [0x45, 0, 0, 36, 0, 0, 0, 0, 64, 1, 0, 0, 241, 77, 0, 9, 241, 77, 0, 1];
        let mut packet = [&header[..], &echo.bytes()].concat();
        assert_eq!(packet[22..24], [0xf3, 0xf4]);
        assert_eq!(Echo::parse(&packet), Some((Ipv4Addr::new(241, 77, 0, 9), echo)));
        assert!((0..packet.len()).all(|length| Echo::parse(&packet[..length]).is_none()));

        packet[12] = 192;
        assert_eq!(Echo::parse(&packet), None);
    }
}
