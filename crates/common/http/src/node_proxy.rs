//! Connections from the APIs to nodes, for their pods' logs, commands and ports, and to pods, for
//! proxied requests.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::net::sockopt;
use tokio::net::TcpStream;

use crate::BoxedStream;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Connects to nodes and pods. A node's API speaks HTTP/1.1, with one request per connection:
/// - `GET /logs/{namespace}/{pod}/{container}?follow=true&tailLines=..`
/// - `GET /exec/{namespace}/{pod}/{container}?command=..&stdin=true&stdout=true&tty=true`
/// - `GET /attach/{namespace}/{pod}/{container}?stdin=true&stdout=true`
/// - `GET /portforward/{namespace}/{pod}?ports=..`
/// - `GET /log-search?namespace=..&name=..&grep=..`
/// - `GET /healthz`, `GET /pods`, `GET /metrics` with the paths below it, and `GET /stats/summary`
///
/// `exec`, `attach` and `portforward` are upgraded to a WebSocket or to SPDY/3.1, as the client of
/// the API asks. Nodes with a protocol version below 4 have only `logs`, and `exec` with a
/// WebSocket.
pub trait NodeProxy: Send + Sync + 'static {
    /// Connects to the API of the node with this name. Fails if the node is unknown or unreachable,
    /// or its certificate is another node's.
    fn connect<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<BoxedStream>>;

    /// Whether a pod on this node can have this address: the node's recorded address for a pod in
    /// the host's network, and one of the cluster's pod range for any other. Nodes report their
    /// pods' addresses, and a compromised node could report one that only managers can reach.
    fn is_pod_address(&self, node: &str, in_host_network: bool, address: IpAddr) -> bool;

    /// Connects to a port of a pod over the pod network, which every manager is part of.
    fn connect_pod(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxedStream>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            // A watch writes nothing, and would never notice that the pod's node has died.
            sockopt::set_socket_keepalive(&stream, true)?;
            sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
            sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
            sockopt::set_tcp_keepcnt(&stream, 3)?;
            Ok(Box::new(stream) as BoxedStream)
        })
    }
}
