//! Connections for Consul's checks and for Kubernetes' probes and lifecycle hooks, whose addresses
//! come from users. So the sockets belong to the user `nobody`, and callers refuse the addresses
//! for which [`crate::is_refused`] is true.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, fchown};

use pontoon_dial::tls::Trust;
use pontoon_http::BoxedStream;
use tokio::net::{TcpSocket, TcpStream};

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

#[cfg(test)]
mod tests {
    use super::*;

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
