//! Connects to probed services. Errors are messages, which become the output of the check.

use std::net::SocketAddr;

use pontoon_http::BoxedStream;
use tokio::net::TcpStream;

/// Connects to `host:port`.
pub(super) async fn tcp(address: &str) -> Result<TcpStream, String> {
    let mut last_error = String::new();
    for found in addresses("tcp", address).await? {
        match pontoon_probe::connect(found).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = format!("dial tcp {address}: {error}"),
        }
    }
    Err(last_error)
}

/// Starts TLS on a connection to `host`. `protocol` is for ALPN. This machine must trust the
/// certificate of the service, unless the check has `TLSSkipVerify`.
pub(super) async fn tls(
    stream: TcpStream,
    host: &str,
    protocol: &[u8],
    skip_verify: bool,
) -> Result<BoxedStream, String> {
    let stream = pontoon_probe::start_tls(stream, host, &[protocol], skip_verify).await;
    stream.map_err(|error| format!("TLS with {host}: {error}"))
}

/// Resolves `host:port` to at least one address that may be probed. `network` is `tcp` or `udp`,
/// for error messages.
pub(super) async fn addresses(network: &str, address: &str) -> Result<Vec<SocketAddr>, String> {
    let failed = |message: &dyn std::fmt::Display| format!("dial {network} {address}: {message}");
    let found = tokio::net::lookup_host(address).await.map_err(|error| failed(&error))?;
    let found: Vec<_> = found.collect();
    if found.is_empty() {
        return Err(failed(&"no such host"));
    }
    let allowed: Vec<_> =
        found.into_iter().filter(|found| !pontoon_probe::is_refused(found.ip())).collect();
    match allowed.is_empty() {
        true => Err(failed(&"link-local and metadata addresses are not probed")),
        false => Ok(allowed),
    }
}

#[cfg(test)]
mod tests {
    use super::addresses;

    #[tokio::test]
    async fn metadata_addresses_are_never_connected_to() {
        let refused = addresses("tcp", "169.254.169.254:80").await.unwrap_err();
        assert!(refused.contains("not probed"), "{refused}");
        assert_eq!(addresses("tcp", "127.0.0.1:80").await.unwrap().len(), 1);
    }
}
