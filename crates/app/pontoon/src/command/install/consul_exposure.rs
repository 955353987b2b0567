//! Keeps `install` from opening the Consul API to other hosts while anyone could use it.

use std::net::SocketAddr;

use anyhow::ensure;

use crate::command::consul::ConsulClient;

/// Fails if the API would newly leave loopback, unless the running node has ACLs. An address is
/// `None` if the API is off.
pub(super) async fn check(old: Option<SocketAddr>, new: Option<SocketAddr>) -> anyhow::Result<()> {
    let is_exposed = |address: &SocketAddr| !address.ip().is_loopback();
    if old.as_ref().is_some_and(is_exposed) || !new.as_ref().is_some_and(is_exposed) {
        return Ok(());
    }

    let has_acls = match old {
        Some(address) => ConsulClient::anonymous(address).has_acls().await,
        None => false,
    };
    ensure!(
        has_acls,
        "--client-addr would give other hosts full access to the Consul API, so nothing was \
         changed. First install without it, and run `pontoon acl enable` and `consul acl \
         bootstrap` on a manager. Then run `pontoon install --client-addr ADDR`. If your clients \
         can't send tokens, enable ACLs with --default-policy allow"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// The address of a node that responds to one request with this status.
    async fn node(status: u16) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
            lines.get_mut().write_all(response.as_bytes()).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn the_api_is_only_newly_opened_with_acls() {
        let open = Some(SocketAddr::from(([0, 0, 0, 0], 8500)));
        let local = Some(SocketAddr::from(([127, 0, 0, 1], 8500)));

        let refusal = check(Some(node(401).await), open).await.unwrap_err();
        assert!(refusal.to_string().contains("pontoon acl enable"), "{refusal}");
        assert!(check(None, open).await.is_err());
        check(Some(node(403).await), open).await.unwrap();
        check(open, open).await.unwrap();
        check(None, local).await.unwrap();
    }
}
