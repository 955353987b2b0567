//! Connections for Consul's checks and for Kubernetes' probes and lifecycle hooks, whose addresses
//! come from users. So the sockets belong to the user `nobody`, and callers refuse the addresses
//! for which [`is_refused`] is true.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{MetadataExt, fchown};

use pontoon_dial::tls::Trust;
use pontoon_http::BoxedStream;
use tokio::net::{TcpSocket, TcpStream};

/// The metadata services of cloud providers that have no link-local address. The crate `network`
/// closes them to pods, in its `nft/forward.rs`.
const METADATA: &[IpAddr] = &[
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

/// The user `nobody`.
const NOBODY: u32 = 65_534;

/// Connects with a socket owned by `nobody`, so that a server on this machine which authenticates
/// clients by their socket's owner does not take a probe for root.
///
/// # Errors
/// If the connection fails, or the socket's owner cannot be changed.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Only root can change the owner, and only root's sockets need it.
    if let Err(error) = fchown(&socket, Some(NOBODY), None)
        && std::fs::metadata("/proc/self")?.uid() == 0
    {
        return Err(error);
    }
    socket.connect(address).await
}

/// Does the TLS handshake with `host`, a name or an IP address, and offers these ALPN protocols.
/// The certificate must chain to this machine's roots, unless `skip_verify` is set.
///
/// # Errors
/// If the handshake fails or the certificate is not trusted.
pub async fn start_tls(
    stream: TcpStream,
    host: &str,
    protocols: &[&[u8]],
    skip_verify: bool,
) -> io::Result<BoxedStream> {
    let trust = match skip_verify {
        true => Trust::Any,
        false => Trust::Roots(pontoon_dial::tls::system_roots().await?),
    };
    Ok(Box::new(pontoon_dial::tls::connect(stream, host, trust, protocols).await?))
}

/// Whether probes of this address are forbidden: it is link-local, or a cloud provider's metadata
/// service.
#[must_use]
pub fn is_refused(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        // NAT64 embeds IPv4 addresses.
        IpAddr::V6(ip) => match ip.segments() {
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
                let ip = Ipv4Addr::from(u32::from(high) << 16 | u32::from(low));
                return is_refused(IpAddr::V4(ip));
            }
            _ => ip.is_unicast_link_local(),
        },
    };
    is_link_local || METADATA.contains(&ip)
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
            assert!(is_refused(refused.parse().unwrap()), "{refused}");
        }
        // The last one is 192.0.2.1 behind NAT64.
        for allowed in ["127.0.0.1", "10.0.0.1", "::1", "fd00::1", "192.0.2.1", "64:ff9b::c000:201"]
        {
            assert!(!is_refused(allowed.parse().unwrap()), "{allowed}");
        }
    }

    #[tokio::test]
    async fn the_socket_belongs_to_nobody() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = connect(server.local_addr().unwrap()).await.unwrap();
        let port = format!(":{:04X}", stream.local_addr().unwrap().port());
        // `sl local_address rem_address st tx_queue:rx_queue tr:when retrnsmt uid …`, such as `0:
        // 0100007F:0050 0100007F:C350 01 00000000:00000000 00:00000000 00000000 65534 …`.
        let sockets = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
        let mut sockets = sockets.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let socket = sockets.find(|fields| fields[1].ends_with(&port)).unwrap();
        // Without root, the owner cannot be changed.
        let expected_uid = match std::fs::metadata("/proc/self").unwrap().uid() {
            0 => NOBODY,
            uid => uid,
        };
        assert_eq!(socket[7], expected_uid.to_string());
    }
}
