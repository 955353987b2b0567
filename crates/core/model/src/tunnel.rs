//! The tunnel: WireGuard between the nodes. What its members know of each other, and what they
//! report.

pub mod trial;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use data_encoding::BASE64;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The default UDP port. WireGuard's usual one, 51820, is left to the server's owner.
pub const DEFAULT_PORT: u16 = 51_877;

/// The nodes' addresses in the tunnel. They are from the reserved class E, which no network routes,
/// so they collide with none.
pub const ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(241, 76, 0, 0), 16);
/// [`ADDRESSES`], and the [probe address](probe_address) of each.
pub const RANGE: Ipv4Net = Ipv4Net::new_assert(ADDRESSES.addr(), 15);

/// Whether the address exists only in the tunnel. A node behind NAT advertises such an address.
#[must_use]
pub fn is_tunnel_address(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if RANGE.contains(&address))
}

/// A node's second address, which is never relayed. It shows whether the direct path works.
#[must_use]
pub fn probe_address(address: Ipv4Addr) -> Ipv4Addr {
    address | Ipv4Addr::new(0, 1, 0, 0)
}

/// Whether the internet routes this address.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    let IpAddr::V4(address) = address else { return false };
    // Carrier-grade NAT and VPNs such as Tailscale, benchmarks, and classes D and E.
    let is_special =
        matches!(address.octets(), [100, 64..=127, ..] | [198, 18..=19, ..] | [0 | 224.., ..]);
    let is_local = address.is_private() || address.is_loopback() || address.is_link_local();
    !is_special && !is_local && !address.is_documentation()
}

/// A key of Curve25519. Its text is base64, as in `wg`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(pub [u8; 32]);

impl TryFrom<String> for PublicKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = BASE64.decode(text.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("a key has 32 bytes in base64")
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        BASE64.encode(&key.0)
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(*self))
    }
}

/// What a node tells the managers, so that others can connect to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TunnelOffer {
    pub public_key: PublicKey,
    pub port: u16,
    /// Behind NAT, the node's address for its neighbours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_address: Option<IpAddr>,
}

/// A node that has made an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TunnelPeer {
    /// One of [`ADDRESSES`].
    pub address: Ipv4Addr,
    pub offer: TunnelOffer,
    /// Where its packets go. Behind NAT, that is where the leader has last heard it from.
    pub endpoint: Option<SocketAddr>,
    pub is_behind_nat: bool,
    pub is_manager: bool,
}

/// All such nodes, by their names.
pub type TunnelPeers = BTreeMap<String, TunnelPeer>;

/// How a node reaches another one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TunnelLink {
    /// The node that forwards the packets; `None` on the direct path.
    pub relay: Option<String>,
    /// `None` if the other node does not answer.
    pub round_trip_ms: Option<f64>,
    /// The seconds since the last handshake with the next node on the path.
    pub last_handshake_seconds: Option<u64>,
    /// Where the direct path leads.
    pub endpoint: Option<SocketAddr>,
    /// Whether packets of the other node have lately arrived on the direct path, if only
    /// handshakes; `None` if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hears_peer: Option<bool>,
}

impl fmt::Display for TunnelLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(round_trip) = self.round_trip_ms else { return f.write_str("no answer") };
        match &self.relay {
            Some(relay) => write!(f, "relayed by {relay}, {round_trip:.1} ms")?,
            None => write!(f, "direct, {round_trip:.1} ms")?,
        }
        self.last_handshake_seconds.map_or(Ok(()), |age| write!(f, ", handshake {age} s ago"))
    }
}

/// A node's view of the tunnel.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TunnelStatus {
    pub address: Ipv4Addr,
    pub public_key: PublicKey,
    pub port: u16,
    /// Whether the kernel encrypts, and not a process.
    pub is_in_kernel: bool,
    /// By the names of the other nodes.
    pub links: BTreeMap<String, TunnelLink>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        let is_public = |text: &str| is_public(text.parse().unwrap());
        for public in ["1.1.1.1", "100.128.0.1", "172.32.0.1", "223.255.255.1"] {
            assert!(is_public(public), "{public}");
        }
        for other in ["10.0.0.1", "100.100.1.1", "192.0.2.1", "198.19.0.1", "241.76.0.1"] {
            assert!(!is_public(other), "{other}");
        }
    }

    #[test]
    fn probe_addresses_are_in_the_range_but_no_node_has_one() {
        for address in [ADDRESSES.network(), ADDRESSES.broadcast()].map(probe_address) {
            assert!(RANGE.contains(&address) && !ADDRESSES.contains(&address), "{address}");
        }
    }

    #[test]
    fn a_key_has_32_bytes() {
        let key = PublicKey([7; 32]);
        assert_eq!(PublicKey::try_from(String::from(key)), Ok(key));
        assert!(PublicKey::try_from("BwcH".to_owned()).is_err());
    }
}
