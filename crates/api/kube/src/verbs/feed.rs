//! Sends a log or a watch over the client's WebSocket.

use std::io;

use bytes::Bytes;
use futures::{FutureExt, Stream};
use http::Response;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_http::{Body, full};
use pontoon_model::status::Status;
use pontoon_streaming::{FeedHandshake, HandshakeError};
use tokio_util::sync::CancellationToken;

/// Completes the handshake, and sends each chunk as a message. `cancellation` ends the WebSocket,
/// which outlives the HTTP connection that is closed when the client's access is revoked.
pub(super) fn send(
    accepted: Result<(FeedHandshake, Response<()>), HandshakeError>,
    upgrade: Option<OnUpgrade>,
    cancellation: CancellationToken,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Result<Response<Body>, Status> {
    let (handshake, response) = accepted.map_err(|error| Status::bad_request(error.to_string()))?;
    let upgrade = upgrade.ok_or_else(|| Status::bad_request("Upgrade request required"))?;
    let sent = async move {
        let client = upgrade.await.map_err(io::Error::other)?;
        handshake.send(Box::new(TokioIo::new(client)), chunks).await
    };
    let sending = async move {
        if let Some(Err(error)) = cancellation.run_until_cancelled(sent).await {
            tracing::debug!(%error, "sending over a WebSocket failed");
        }
    };
    tokio::spawn(sending.boxed());
    Ok(response.map(|()| full(Bytes::new())))
}
