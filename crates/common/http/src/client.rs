//! The HTTP client. It works on any stream, because each caller has its own way to reach a server
//! and its own rules for trusting it.
//!
//! [`fetch`] reads a whole response of limited size. [`send`] leaves the response's body or upgrade
//! to the caller. Both use the stream for one request, and never repeat it. A [`Pool`] keeps
//! connections for further requests, and [`http2`] starts a connection that requests share.
//!
//! Streams and bodies are boxed and no function here is generic, so the binary has hyper's client
//! once. A timeout for a whole request is the caller's, since it has to cover connecting, too.
//! Dropping a request's future closes its connection.

pub mod http2;
mod pool;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio_util::task::AbortOnDropHandle;

pub use pool::{Pool, PoolSettings};

use crate::{Body, BoxedStream};

/// Why a request has no complete response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No connection could be opened, so the caller may try another server.
    #[error(transparent)]
    Connect(io::Error),
    /// The server sent no valid response. It may have received the request.
    #[error(transparent)]
    Request(#[from] hyper::Error),
    #[error(transparent)]
    Body(#[from] BodyError),
}

/// Why the body of a response could not be read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("length limit exceeded")]
    TooLarge,
    #[error("the response does not end in time")]
    TimedOut,
    /// The connection failed before the end of the body.
    #[error(transparent)]
    Truncated(Box<dyn std::error::Error + Send + Sync>),
}

/// The connection of a response. Dropping it closes the connection, and ends the response's body.
pub struct ResponseConnection {
    driver: AbortOnDropHandle<()>,
}

impl ResponseConnection {
    /// Leaves the connection open until the response's body has been read or dropped.
    pub fn detach(self) {
        drop(self.driver.detach());
    }
}

/// Sends a request over HTTP/1.1, and returns when the response's head has arrived. The response
/// may be an upgrade.
///
/// # Errors
/// If the server sends no valid response.
pub fn send(
    stream: BoxedStream,
    request: Request<Body>,
) -> BoxFuture<'static, hyper::Result<(Response<Incoming>, ResponseConnection)>> {
    Box::pin(async move {
        let (mut sender, connection) = handshake(stream).await?;
        Ok((sender.send_request(request).await?, connection))
    })
}

/// Sends a request over HTTP/1.1, and reads a response whose body has at most `bytes_max` bytes.
///
/// # Errors
/// If the server sends no valid response, or its body is truncated or too large.
pub fn fetch(
    stream: BoxedStream,
    request: Request<Body>,
    bytes_max: usize,
) -> BoxFuture<'static, Result<Response<Bytes>, ClientError>> {
    Box::pin(async move {
        let (response, _connection) = send(stream, request).await?;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, read_body(body, bytes_max).await?))
    })
}

/// Reads a body of at most `bytes_max` bytes.
///
/// # Errors
/// If the body is truncated or too large.
pub fn read_body(body: Incoming, bytes_max: usize) -> BoxFuture<'static, Result<Bytes, BodyError>> {
    Box::pin(async move {
        match Limited::new(body, bytes_max).collect().boxed().await {
            Ok(body) => Ok(body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => Err(BodyError::TooLarge),
            Err(error) => Err(BodyError::Truncated(error)),
        }
    })
}

/// Reads a body of at most `bytes_max` bytes, which must end within `timeout`.
///
/// # Errors
/// If the body is truncated, too large or too slow.
pub async fn read_body_within(
    body: Incoming,
    bytes_max: usize,
    timeout: Duration,
) -> Result<Bytes, BodyError> {
    let body = tokio::time::timeout(timeout, read_body(body, bytes_max)).await;
    body.unwrap_or(Err(BodyError::TimedOut))
}

/// Starts HTTP/1.1 on a stream.
async fn handshake(stream: BoxedStream) -> hyper::Result<(SendRequest<Body>, ResponseConnection)> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;

    // A request that is under way gets the error, too.
    let driving = async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "the connection of an HTTP client ended");
        }
    };
    let driver = AbortOnDropHandle::new(tokio::spawn(driving.boxed()));
    Ok((sender, ResponseConnection { driver }))
}

#[cfg(test)]
mod tests;
