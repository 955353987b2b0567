//! Connects a gRPC client to the etcd API, for tests and benchmarks.

use std::io;
use std::net::SocketAddr;

use pontoon_grpc::client::{ClientSettings, GrpcClient, GrpcError};
use pontoon_http::BoxedStream;
use pontoon_http::client::http2::Http2Settings;
use tokio::net::TcpStream;

/// Connects without TLS.
///
/// # Errors
/// When the connection fails.
pub async fn connect(address: SocketAddr) -> Result<GrpcClient, GrpcError> {
    let failed = |error: io::Error| GrpcError::Transport(error.to_string());
    let stream = TcpStream::connect(address).await.map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    from_stream(Box::new(stream), 1 << 20).await
}

/// Uses an open connection. `window` is the HTTP/2 flow-control window of each call: how many bytes
/// the server may send before the client has read them.
///
/// # Errors
/// When the HTTP/2 handshake fails.
pub async fn from_stream(stream: BoxedStream, window: u32) -> Result<GrpcClient, GrpcError> {
    let settings = ClientSettings {
        base: "http://etcd".to_owned(),
        user_agent: "pontoon",
        response_max: 64 << 20,
        http2: Http2Settings {
            stream_window: window,
            connection_window: 5 << 20,
            keep_alive: None,
        },
    };
    GrpcClient::new(stream, settings).await
}
