//! Address families, and IPv6 addresses that are derived from IPv4 ones.
//!
//! With dual stack, whatever has an IPv4 address also has the IPv6 address that ends with the same
//! 32 bits. So there is nothing more to allocate, to store or to send, and code that is written for
//! IPv4 addresses serves both families through a [`Stack`].

pub mod metadata;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

/// The bits of an IPv6 address before those of an IPv4 address.
const PREFIX_BITS: u8 = 96;

/// An address family. Its text is that of Kubernetes: `IPv4` or `IPv6`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    #[must_use]
    pub fn of(address: impl Into<IpAddr>) -> Self {
        if address.into().is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The family of an address in text; `None` for other text.
    #[must_use]
    pub fn of_text(address: &str) -> Option<Self> {
        address.parse::<IpAddr>().ok().map(Self::of)
    }

    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::BOTH.into_iter().find(|family| family.name() == name)
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::V4 => Self::V6,
            Self::V6 => Self::V4,
        }
    }
}

impl fmt::Display for IpFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The first 96 bits of derived addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Ipv6Addr", into = "Ipv6Addr")]
pub struct Ipv6Prefix(Ipv6Addr);

impl Ipv6Prefix {
    pub const LINK_LOCAL: Self = Self(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0));
    /// What is wrong with a text that is not a prefix.
    pub const EXPECTED: &str = "must be a range of unique local or global IPv6 addresses, /96 or \
                                larger, such as fd00:10::/64";

    #[must_use]
    pub fn address(self, address: Ipv4Addr) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.0.to_bits() | u128::from(address.to_bits()))
    }

    /// The addresses that are derived from those of this range.
    #[must_use]
    pub fn range(self, range: Ipv4Net) -> Ipv6Net {
        Ipv6Net::new_assert(self.address(range.addr()), PREFIX_BITS + range.prefix_len())
    }

    /// All derived addresses.
    #[must_use]
    pub fn all(self) -> Ipv6Net {
        self.range(Ipv4Net::default())
    }

    /// The address from which this one is derived, or else itself.
    #[must_use]
    pub fn origin(self, address: IpAddr) -> IpAddr {
        match address {
            IpAddr::V6(ipv6) if Self::from(ipv6) == self => last_bits(address).into(),
            other => other,
        }
    }
}

/// The prefix of a derived address.
impl From<Ipv6Addr> for Ipv6Prefix {
    fn from(address: Ipv6Addr) -> Self {
        Self(Ipv6Net::new_assert(address, PREFIX_BITS).network())
    }
}

impl From<Ipv6Prefix> for Ipv6Addr {
    fn from(prefix: Ipv6Prefix) -> Self {
        prefix.0
    }
}

/// Parses a range of unique local or global addresses, and takes its first /96.
impl FromStr for Ipv6Prefix {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_usable = |range: &Ipv6Net| {
            let is_global = range.network().segments()[0] >> 13 == 1;
            range.prefix_len() <= PREFIX_BITS && (is_global || range.network().is_unique_local())
        };
        let range = text.parse().ok().filter(is_usable);
        range.map(|range| range.network().into()).ok_or(Self::EXPECTED)
    }
}

/// How IPv4 addresses appear in one of the families.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stack {
    Ipv4,
    Ipv6(Ipv6Prefix),
}

impl Stack {
    /// The stack of a family; IPv6 has none without a prefix.
    #[must_use]
    pub fn of(family: IpFamily, prefix: Option<Ipv6Prefix>) -> Option<Self> {
        match family {
            IpFamily::V4 => Some(Self::Ipv4),
            IpFamily::V6 => prefix.map(Self::Ipv6),
        }
    }

    #[must_use]
    pub fn family(self) -> IpFamily {
        match self {
            Self::Ipv4 => IpFamily::V4,
            Self::Ipv6(_) => IpFamily::V6,
        }
    }

    #[must_use]
    pub fn address(self, address: Ipv4Addr) -> IpAddr {
        match self {
            Self::Ipv4 => address.into(),
            Self::Ipv6(prefix) => prefix.address(address).into(),
        }
    }

    #[must_use]
    pub fn range(self, range: Ipv4Net) -> IpNet {
        match self {
            Self::Ipv4 => range.into(),
            Self::Ipv6(prefix) => prefix.range(range).into(),
        }
    }
}

/// An IPv4 address itself, or the one from which an IPv6 address would be derived.
#[must_use]
pub fn last_bits(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => {
            let [.., a, b, c, d] = address.octets();
            Ipv4Addr::new(a, b, c, d)
        }
    }
}

/// The address in network byte order.
#[must_use]
pub fn octets(address: impl Into<IpAddr>) -> Vec<u8> {
    match address.into() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::*;

    #[test]
    fn a_prefix_is_the_start_of_a_unicast_range() {
        for (text, all) in
            [("fd00:10::/64", "fd00:10::/96"), ("2001:db8::5:0:1/96", "2001:db8::5:0:0/96")]
        {
            assert_eq!(text.parse::<Ipv6Prefix>().unwrap().all().to_string(), all);
        }
        for text in ["", "fd00::", "fd00::/97", "fe80::/64", "ff00::/8", "::/0", "10.0.0.0/8"] {
            assert!(text.parse::<Ipv6Prefix>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn derived_addresses_keep_their_ranges_and_origin(
            bits: u128, first: u32, second: u32, length in 0..=32_u8,
        ) {
            let prefix = Ipv6Prefix::from(Ipv6Addr::from_bits(bits));
            let (range, address) = (Ipv4Net::new_assert(first.into(), length), second.into());
            let derived = prefix.address(address);

            assert_eq!(prefix.range(range).contains(&derived), range.contains(&address));
            assert_eq!(prefix.origin(derived.into()), IpAddr::V4(address));
            let foreign = IpAddr::V6(Ipv6Addr::from_bits(derived.to_bits() ^ 1 << 32));
            assert_eq!(prefix.origin(foreign), foreign);
        }
    }
}
