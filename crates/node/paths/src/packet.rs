//! Probes as packets of IPv4. Each is one that a kernel answers by itself. Each has an identifier or
//! a port of its own, so firewalls judge it as a new connection.

#[cfg(test)]
mod fuzz;

use std::net::Ipv4Addr;

/// The lowest identifier of a probe, which is also its source port.
pub(crate) const FIRST_ID: u16 = 32_768;
/// The port of the service "discard". Nothing listens at a probe endpoint.
const CLOSED_PORT: [u8; 2] = 9_u16.to_be_bytes();
const IP_HEADER_BYTES: usize = 20;
const DONT_FRAGMENT: u8 = 0x40;
const TTL: u8 = 64;
const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// Types of ICMP, and a code.
const ECHO_REPLY: u8 = 0;
const UNREACHABLE: u8 = 3;
const ECHO_REQUEST: u8 = 8;
const PORT_UNREACHABLE: u8 = 3;
/// Flags of TCP.
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// The kind of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An echo request with this many bytes, headers included.
    Echo(u32),
    /// The beginning of a TCP connection.
    Syn,
    /// A segment from the middle of one.
    Ack,
    Datagram,
}

impl Kind {
    pub(crate) const SMALL_ECHO: Self = Self::Echo(64);
}

/// A packet to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    pub to: Ipv4Addr,
    pub id: u16,
    pub kind: Kind,
    /// Whether it takes the direct route, and not VXLAN.
    pub is_direct: bool,
}

impl Probe {
    /// The packet. The kernel adds the length and the checksum of its IP header. `direct_tos` is
    /// the type of service that selects the direct route.
    #[must_use]
    pub fn encode(self, from: Ipv4Addr, direct_tos: u8) -> Vec<u8> {
        let addresses = [from.octets(), self.to.octets()].concat();
        let id = self.id.to_be_bytes();
        let (protocol, message) = match self.kind {
            Kind::Echo(bytes) => (ICMP, echo(id, bytes as usize)),
            Kind::Syn => (TCP, segment(id, SYN, &addresses)),
            Kind::Ack => (TCP, segment(id, ACK, &addresses)),
            // The length of the header, and no checksum.
            Kind::Datagram => (UDP, [id, CLOSED_PORT, [0, 8], [0, 0]].concat()),
        };

        let tos = if self.is_direct { direct_tos } else { 0 };
        let header = [0x45, tos, 0, 0, 0, 0, DONT_FRAGMENT, 0, TTL, protocol, 0, 0];
        [&header[..], &addresses, &message].concat()
    }
}

fn echo(id: [u8; 2], packet_bytes: usize) -> Vec<u8> {
    let header = [[ECHO_REQUEST, 0], checksum(&[[ECHO_REQUEST, 0], id].concat()), id, [0, 0]];
    let header = header.as_flattened();

    // Zeros do not change the checksum.
    let padding = vec![0; packet_bytes.saturating_sub(IP_HEADER_BYTES + header.len())];
    [header, &padding].concat()
}

fn segment(port: [u8; 2], flags: u8, addresses: &[u8]) -> Vec<u8> {
    let (sequence, acknowledged) = ([0, 0, 0, 1], [0, 0, 0, u8::from(flags == ACK)]);
    // Five words of header, the largest window, the checksum, and no urgent data.
    let rest = [5 << 4, flags, 0xff, 0xff, 0, 0, 0, 0];
    let mut segment = [&port[..], &CLOSED_PORT, &sequence, &acknowledged, &rest].concat();

    let sum = checksum(&[addresses, &[0, TCP, 0, 20], &segment].concat());
    segment[16..18].copy_from_slice(&sum);
    segment
}

/// The checksum of RFC 1071, of an even number of bytes.
#[must_use]
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
    let sum = words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}

/// A packet that has arrived at the probe endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// A probe of the peer, which has come by VXLAN.
    Probe,
    /// The answer to the probe with this identifier.
    Answer(u16),
}

impl Arrival {
    /// What the beginning of a packet means, and its source.
    #[must_use]
    pub fn decode(packet: &[u8]) -> Option<(Ipv4Addr, Self)> {
        let source = Ipv4Addr::from(*packet.get(12..)?.first_chunk::<4>()?);
        let (tos, ttl, protocol, message) = (packet[1], packet[8], packet[9], payload(packet)?);
        let word = |bytes: &[u8], at| Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?));

        // A firewall that rejects a connection answers with the peer's address. The peer's own
        // answer has passed two hosts.
        let is_from_endpoint = ttl == TTL - 2;
        let arrival = match (protocol, message) {
            (ICMP, [ECHO_REPLY, ..]) => Self::Answer(word(message, 4)?),
            (ICMP, [UNREACHABLE, PORT_UNREACHABLE, ..]) if is_from_endpoint => {
                Self::Answer(word(payload(message.get(8..)?)?, 0)?)
            }
            (TCP, _) if message.get(13)? & RST != 0 => {
                is_from_endpoint.then_some(Self::Answer(word(message, 2)?))?
            }
            (ICMP, [ECHO_REQUEST, ..]) | (TCP, _) if tos == 0 => Self::Probe,
            _ => return None,
        };
        Some((source, arrival))
    }
}

fn payload(packet: &[u8]) -> Option<&[u8]> {
    packet.get(usize::from(packet.first()? & 0xf) * 4..)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 254);
    const OWN: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 254);

    fn from_peer(kind: Kind, is_direct: bool) -> Vec<u8> {
        Probe { to: OWN, id: 40_000, kind, is_direct }.encode(PEER, 0x10)
    }

    #[test]
    fn an_echo_has_its_size_and_a_valid_checksum() {
        let packet = from_peer(Kind::Echo(1_450), false);
        assert_eq!((packet.len(), checksum(&packet[20..])), (1_450, [0, 0]));
    }

    #[test]
    fn a_direct_probe_says_nothing_about_vxlan() {
        for kind in [Kind::SMALL_ECHO, Kind::Syn] {
            assert_eq!(Arrival::decode(&from_peer(kind, false)), Some((PEER, Arrival::Probe)));
            assert_eq!(Arrival::decode(&from_peer(kind, true)), None);
        }
    }

    #[test]
    fn only_a_whole_reset_from_the_endpoint_is_an_answer() {
        let mut reset = from_peer(Kind::Syn, false);
        reset[20..24].rotate_left(2);
        (reset[8], reset[33]) = (TTL - 2, RST | ACK);
        assert_eq!(Arrival::decode(&reset), Some((PEER, Arrival::Answer(40_000))));
        assert!((0..34).all(|length| Arrival::decode(&reset[..length]).is_none()));

        for ttl_of_firewall in [TTL, TTL - 1] {
            reset[8] = ttl_of_firewall;
            assert_eq!(Arrival::decode(&reset), None);
        }
    }
}
