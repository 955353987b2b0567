//! The configuration of a WireGuard device, and the kernel's generic netlink family for it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::netlink::{NetlinkFamily, NetlinkMessage, NetlinkSocket, attributes, be_u16, ipv4};
use crate::{Result, Vxlan};

/// The seconds between keepalives. With them, a new peer also begins its handshake at once.
pub const KEEPALIVE_SECONDS: u16 = 25;
/// Bytes that WireGuard adds to a packet over IPv6. Over IPv4, that leaves 20 for links such as
/// PPPoE.
const OVERHEAD: u32 = 80;
/// A cloud's link may have jumbo frames, but the internet behind it has not.
const INTERNET_MTU: u32 = 1500;

/// Bytes of `genlmsghdr`.
const HEADER: usize = 4;
const VERSION: u8 = 1;
/// From the kernel's `wireguard.h`: commands, and the attributes of devices, peers and allowed IPs.
const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;
const DEVICE_NAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_HANDSHAKE: u16 = 6;
const PEER_RECEIVED_BYTES: u16 = 7;
const PEER_ADDRESSES: u16 = 9;
const ADDRESS_FAMILY: u16 = 1;
const ADDRESS: u16 = 2;
const ADDRESS_PREFIX: u16 = 3;
/// Values of [`PEER_FLAGS`].
const REMOVE: u32 = 1;
const REPLACE_ADDRESSES: u32 = 2;
/// An attribute has at most 64 KiB.
const ADDRESSES_PER_MESSAGE: usize = 512;

/// A private or a public key.
pub type Key = [u8; 32];

/// The MTU of a WireGuard device above a link with this MTU.
#[must_use]
pub fn mtu(link_mtu: u32) -> u32 {
    link_mtu.min(INTERNET_MTU).saturating_sub(OVERHEAD)
}

/// The MTU of an overlay inside WireGuard, from the MTU that it has without.
#[must_use]
pub fn overlay_mtu(plain_mtu: u32) -> u32 {
    mtu(plain_mtu + Vxlan::OVERHEAD).saturating_sub(Vxlan::OVERHEAD)
}

/// A peer of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub public_key: Key,
    /// In an [`Update`], `None` keeps the present one.
    pub endpoint: Option<SocketAddr>,
    /// Its allowed IPs: packets to these go to the peer, and only the peer may send from them.
    pub addresses: BTreeSet<Ipv4Addr>,
    /// The time since the last handshake. An [`Update`] ignores it.
    pub handshake_age: Option<Duration>,
    /// The bytes of its packets since it was added, with handshakes. An [`Update`] ignores it.
    #[serde(default)]
    pub received_bytes: u64,
}

/// What a device has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceState {
    pub public_key: Option<Key>,
    pub port: u16,
    pub peers: Vec<Peer>,
}

/// Changes of a device, in the order of the fields.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    pub removed: Vec<Key>,
    /// The private key and the UDP port.
    pub identity: Option<(Key, u16)>,
    /// Peers to add or change.
    pub peers: Vec<Peer>,
}

/// The kernel's WireGuard devices in one namespace.
#[derive(Debug)]
pub(crate) struct KernelWireGuard {
    socket: NetlinkSocket,
    family: u16,
}

impl KernelWireGuard {
    /// Opens the calling thread's namespace.
    pub(crate) fn open() -> Result<Self> {
        let mut socket = NetlinkSocket::open(NetlinkFamily::Generic)?;
        let header = [libc::CTRL_CMD_GETFAMILY as u8, VERSION, 0, 0];
        let mut request =
            NetlinkMessage::new(libc::GENL_ID_CTRL as u16, 0, &header, "look for WireGuard");
        request.put_text(libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard");

        let mut family = 0;
        socket.query(request, |response| {
            let all = response.payload.get(HEADER..).unwrap_or_default();
            family = find(all, libc::CTRL_ATTR_FAMILY_ID as u16).map_or(family, ne_u16);
        })?;
        Ok(Self { socket, family })
    }

    pub(crate) fn read(&mut self, device: &str) -> Result<DeviceState> {
        let request = self.request(GET_DEVICE, libc::NLM_F_DUMP as u16, device, "read");
        let parts = self.socket.dump(request, |part| Some(part.payload.get(HEADER..)?.to_vec()))?;

        let (mut state, now) = (DeviceState::default(), SystemTime::now());
        for attribute in parts.iter().flat_map(|part| attributes(part)) {
            match attribute.kind {
                DEVICE_PUBLIC_KEY => state.public_key = attribute.value.try_into().ok(),
                DEVICE_PORT => state.port = ne_u16(attribute.value),
                DEVICE_PEERS => add_peers(&mut state.peers, attribute.value, now),
                _ => {}
            }
        }
        Ok(state)
    }

    pub(crate) fn update(&mut self, device: &str, update: &Update) -> Result<()> {
        for key in &update.removed {
            self.set_peer(device, key, REMOVE, |_| ())?;
        }

        if let Some((private_key, port)) = &update.identity {
            let mut request = self.request(SET_DEVICE, 0, device, &format!("open {port}/udp for"));
            request.put(DEVICE_PRIVATE_KEY, private_key).put(DEVICE_PORT, &port.to_ne_bytes());
            self.socket.request(request)?;
        }

        for peer in &update.peers {
            let addresses: Vec<Ipv4Addr> = peer.addresses.iter().copied().collect();
            let mut chunks = addresses.chunks(ADDRESSES_PER_MESSAGE);
            self.set_peer(device, &peer.public_key, REPLACE_ADDRESSES, |message| {
                if let Some(endpoint) = peer.endpoint {
                    message.put(PEER_ENDPOINT, &encode_endpoint(endpoint));
                }
                message.put(PEER_KEEPALIVE, &KEEPALIVE_SECONDS.to_ne_bytes());
                put_addresses(message, chunks.next().unwrap_or_default());
            })?;
            for chunk in chunks {
                self.set_peer(device, &peer.public_key, 0, |message| {
                    put_addresses(message, chunk)
                })?;
            }
        }
        Ok(())
    }

    fn set_peer(
        &mut self,
        device: &str,
        key: &Key,
        flags: u32,
        write: impl FnOnce(&mut NetlinkMessage),
    ) -> Result<()> {
        let mut request = self.request(SET_DEVICE, 0, device, "change a peer of");
        request.nest(DEVICE_PEERS, |peers| {
            peers.nest(0, |peer| write(peer.put(PEER_KEY, key).put_u32(PEER_FLAGS, flags)));
        });
        self.socket.request(request)
    }

    fn request(&self, command: u8, flags: u16, device: &str, verb: &str) -> NetlinkMessage {
        let what = format!("{verb} the WireGuard device {device}");
        let mut request = NetlinkMessage::new(self.family, flags, &[command, VERSION, 0, 0], what);
        request.put_text(DEVICE_NAME, device);
        request
    }
}

fn put_addresses(peer: &mut NetlinkMessage, addresses: &[Ipv4Addr]) {
    peer.nest(PEER_ADDRESSES, |list| {
        for address in addresses {
            list.nest(0, |one| {
                one.put(ADDRESS_FAMILY, &(libc::AF_INET as u16).to_ne_bytes());
                one.put_ip(ADDRESS, *address).put_u8(ADDRESS_PREFIX, 32);
            });
        }
    });
}

/// Adds the peers of one message. A peer with many addresses continues in the next one.
fn add_peers(peers: &mut Vec<Peer>, list: &[u8], now: SystemTime) {
    for fields in attributes(list).map(|peer| peer.value) {
        let Some(public_key) = find(fields, PEER_KEY).and_then(|key| key.try_into().ok()) else {
            continue;
        };
        let addresses = attributes(find(fields, PEER_ADDRESSES).unwrap_or_default());
        let addresses = addresses.filter_map(|one| ipv4(find(one.value, ADDRESS)?));

        match peers.last_mut().filter(|last| last.public_key == public_key) {
            Some(continued) => continued.addresses.extend(addresses),
            None => peers.push(Peer {
                public_key,
                endpoint: find(fields, PEER_ENDPOINT).and_then(decode_endpoint),
                addresses: addresses.collect(),
                handshake_age: find(fields, PEER_HANDSHAKE).and_then(|time| age(time, now)),
                received_bytes: find(fields, PEER_RECEIVED_BYTES).map_or(0, ne_u64),
            }),
        }
    }
}

/// The age of a `__kernel_timespec`, whose seconds are 0 for never.
fn age(time: &[u8], now: SystemTime) -> Option<Duration> {
    let seconds = Some(u64::from_ne_bytes(*time.first_chunk()?)).filter(|seconds| *seconds > 0)?;
    Some(now.duration_since(UNIX_EPOCH).ok()?.saturating_sub(Duration::from_secs(seconds)))
}

/// A `sockaddr_in` or `sockaddr_in6`.
fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let (family, rest) = match endpoint.ip() {
        IpAddr::V4(ip) => (libc::AF_INET, [&ip.octets()[..], &[0; 8]].concat()),
        IpAddr::V6(ip) => (libc::AF_INET6, [&[0; 4], &ip.octets()[..], &[0; 4]].concat()),
    };
    [&(family as u16).to_ne_bytes()[..], &endpoint.port().to_be_bytes(), &rest].concat()
}

fn decode_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let ip = match i32::from(ne_u16(bytes)) {
        libc::AF_INET => IpAddr::from(*bytes.get(4..)?.first_chunk::<4>()?),
        libc::AF_INET6 => IpAddr::from(*bytes.get(8..)?.first_chunk::<16>()?),
        _ => return None,
    };
    Some(SocketAddr::new(ip, be_u16(bytes.get(2..)?)))
}

fn find(all: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(all).find(|attribute| attribute.kind == kind).map(|attribute| attribute.value)
}

fn ne_u16(value: &[u8]) -> u16 {
    value.first_chunk().map_or(0, |bytes| u16::from_ne_bytes(*bytes))
}

fn ne_u64(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |bytes| u64::from_ne_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::*;

    #[test]
    fn the_mtu_leaves_room_for_both_tunnels() {
        assert_eq!([1500, 9001, 1460].map(mtu), [1420, 1420, 1380]);
        assert_eq!([1450, 8951].map(overlay_mtu), [1370, 1370]);
    }

    proptest! {
        #[test]
        fn endpoints_have_the_kernels_sizes(ip: IpAddr, port: u16) {
            let endpoint = SocketAddr::new(ip, port);
            let bytes = encode_endpoint(endpoint);
            let size = match ip {
                IpAddr::V4(_) => size_of::<libc::sockaddr_in>(),
                IpAddr::V6(_) => size_of::<libc::sockaddr_in6>(),
            };
            assert_eq!((bytes.len(), decode_endpoint(&bytes)), (size, Some(endpoint)));
        }
    }
}
