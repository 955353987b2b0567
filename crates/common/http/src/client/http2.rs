//! HTTP/2 connections, which many requests share.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};

use crate::{Body, BoxedStream};

/// Sends requests on a connection. The connection closes after the last clone and the last
/// response are dropped.
pub type Sender = SendRequest<Body>;

/// Drives a connection, and returns why it ended. Requests make progress only while it is polled.
pub type Driver = BoxFuture<'static, hyper::Result<()>>;

/// The flow control and keep-alive of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Http2Settings {
    /// How many bytes of one response the server may send before the client has read them.
    pub stream_window: u32,
    /// The same for all responses together.
    pub connection_window: u32,
    /// `None` sends no pings.
    pub keep_alive: Option<KeepAlive>,
}

/// When a silent server counts as dead, whether or not requests are under way.
#[derive(Clone, Copy, Debug)]
pub struct KeepAlive {
    /// How long the connection is silent before the server is pinged.
    pub ping_after: Duration,
    /// The connection is closed if the server does not answer a ping within this time.
    pub ping_timeout: Duration,
}

/// Starts HTTP/2 on a stream.
///
/// # Errors
/// If the stream fails.
pub fn handshake(
    stream: BoxedStream,
    settings: Http2Settings,
) -> BoxFuture<'static, hyper::Result<(Sender, Driver)>> {
    Box::pin(async move {
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .initial_stream_window_size(settings.stream_window)
            .initial_connection_window_size(settings.connection_window);
        if let Some(KeepAlive { ping_after, ping_timeout }) = settings.keep_alive {
            builder
                .timer(TokioTimer::new())
                .keep_alive_interval(Some(ping_after))
                .keep_alive_timeout(ping_timeout)
                .keep_alive_while_idle(true);
        }

        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        Ok((sender, connection.boxed()))
    })
}

/// Starts HTTP/2 on a stream, and drives the connection in a task of its own.
///
/// # Errors
/// If the stream fails.
pub async fn connect(stream: BoxedStream, settings: Http2Settings) -> hyper::Result<Sender> {
    let (sender, driver) = handshake(stream, settings).await?;

    // Ends by itself: when the last sender is dropped, or when a ping goes unanswered.
    let driving = async move {
        if let Err(error) = driver.await {
            tracing::debug!(%error, "the connection of an HTTP/2 client ended");
        }
    };
    tokio::spawn(driving.boxed());
    Ok(sender)
}
