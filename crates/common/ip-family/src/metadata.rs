//! The metadata services of clouds, which often have a server's credentials. The pods' packet
//! filter, probes and the daemon's own clients all keep away from this one list.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub const METADATA: [IpAddr; 9] = [
    // Many clouds.
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    // Azure.
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    // Alibaba Cloud.
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    // Oracle Cloud.
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    // AWS.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    // Google Cloud.
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    // Oracle Cloud.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
    // Linode.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1)),
    // Scaleway.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42)),
];

/// Whether a connection to this address leads to one of [`METADATA`].
#[must_use]
pub fn is_metadata(address: IpAddr) -> bool {
    METADATA.contains(&destination(address))
}

/// Whether it leads there, or to any link-local address.
#[must_use]
pub fn is_link_local_or_metadata(address: IpAddr) -> bool {
    let is_link_local = match destination(address) {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_link_local || is_metadata(address)
}

/// The IPv4 address inside a mapped address or one of NAT64; else the address itself.
fn destination(address: IpAddr) -> IpAddr {
    if let IpAddr::V6(address) = address
        && let [0x64, 0xff9b, 0, 0, 0, 0, high, low] = address.segments()
    {
        return IpAddr::V4(Ipv4Addr::from(u32::from(high) << 16 | u32::from(low)));
    }
    address.to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_and_metadata_addresses_are_refused() {
        for refused in [
            "169.254.169.254",
            "::ffff:169.254.169.254",
            "64:ff9b::a9fe:a9fe",
            "fe80::1",
            "fd00:ec2::254",
            "fd20:ce::254",
            "168.63.129.16",
            "100.100.100.200",
            "192.0.0.192",
        ] {
            assert!(is_link_local_or_metadata(refused.parse().unwrap()), "{refused}");
        }
        // The last one is 192.0.2.1 behind NAT64.
        for allowed in ["127.0.0.1", "10.0.0.1", "::1", "fd00::1", "192.0.2.1", "64:ff9b::c000:201"]
        {
            assert!(!is_link_local_or_metadata(allowed.parse().unwrap()), "{allowed}");
        }
    }
}
