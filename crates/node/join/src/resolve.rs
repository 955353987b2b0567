//! Looks up the name of the manager that a server joins.

use std::net::SocketAddr;
use std::time::Duration;

use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_config::{MANAGER_PORT, parse_address};
use pontoon_dial::resolver::addresses;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long one of several addresses of a manager may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Resolves a manager's address: an IP address or a host name, with or without a port. Of several
/// addresses of a name, it is the first that accepts a connection.
///
/// # Errors
/// When the name has no address, or the port is invalid.
pub async fn manager(text: &str) -> Result<SocketAddr, RpcError> {
    if let Some(address) = parse_address(text, MANAGER_PORT) {
        return Ok(address);
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => {
            let port = port.parse();
            let invalid =
                |_| RpcError::bad_request(format!("join: {text:?} has an invalid port after ':'"));
            (host, port.map_err(invalid)?)
        }
        None => (text, MANAGER_PORT),
    };
    let advice = "give the manager's address instead";
    // First those for IPv4, which the cluster uses: a node advertises the address from which it
    // reaches the manager.
    let addresses = addresses(host).await.map_err(|e| {
        RpcError::unavailable(format!(
            "join: look up the manager {host}: {}; {advice}",
            error_chain(&e)
        ))
    })?;
    let addresses: Vec<_> = addresses.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
    first_reachable(&addresses).await.ok_or_else(|| {
        RpcError::unavailable(format!("join: the manager's name {host} has no address; {advice}"))
    })
}

/// The argument of [`manager`], if it is a name rather than an address.
#[must_use]
pub fn name(text: &str) -> Option<String> {
    parse_address(text, MANAGER_PORT).is_none().then(|| text.to_owned())
}

/// The first address that accepts a connection. If none does, or there is only one, the first.
async fn first_reachable(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    if addresses.len() > 1 {
        for address in addresses {
            if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(*address)).await {
                return Some(*address);
            }
        }
    }
    addresses.first().copied()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn addresses_of_a_manager_are_tried_in_turn() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        // The same port of another address.
        let closed = SocketAddr::new([127, 0, 0, 2].into(), open.port());
        assert_eq!(first_reachable(&[closed, open]).await, Some(open));
        assert_eq!(first_reachable(&[closed, closed]).await, Some(closed));
        assert_eq!(first_reachable(&[]).await, None);
    }
}
