//! The port of the node API, which all simulated nodes share.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_cluster::tls::{ALPN_H2, ALPN_HTTP1, Tls};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

/// What the node API answers at each node's address.
#[derive(Clone, Default)]
pub(crate) struct NodeApis(Arc<Mutex<HashMap<IpAddr, ApiAnswer>>>);

#[derive(Clone)]
pub(crate) enum ApiAnswer {
    /// The proof that a joining node has the address.
    Proof(String),
    /// A TLS handshake with the node's certificate, which is what the leader wants to see.
    Handshake(Tls),
}

impl NodeApis {
    pub(crate) fn set(&self, address: IpAddr, answer: ApiAnswer) {
        self.0.lock().insert(address, answer);
    }

    pub(crate) async fn serve(self, listener: TcpListener) -> std::io::Result<()> {
        loop {
            let (connection, _) = listener.accept().await?;
            tokio::spawn(self.clone().answer(connection));
        }
    }

    async fn answer(self, mut connection: TcpStream) -> std::io::Result<()> {
        let address = connection.local_addr()?.ip();
        let answer = self.0.lock().get(&address).cloned();
        match answer {
            Some(ApiAnswer::Proof(proof)) => connection.write_all(proof.as_bytes()).await,
            Some(ApiAnswer::Handshake(tls)) => {
                tls.accept(connection, &[ALPN_H2, ALPN_HTTP1]).await.map(drop)
            }
            None => Ok(()),
        }
    }
}
