//! The HTTP server of all APIs: connections with timeouts and limits.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, Version};
use http_body::Body;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::frames::FrameGatherer;
use crate::linger::Lingering;
use crate::{ByteStream, HttpConnection, NewRequests};

/// The timeouts and limits of a server's connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The timeout for the head of an HTTP/1.1 request, and so for an idle connection.
    pub head_timeout: Duration,
    /// The size of the read buffer of an HTTP/1.1 connection, in bytes. It also limits the head of
    /// a request.
    pub read_buffer: usize,
    /// `None` serves HTTP/1.1 only, without upgrades.
    pub http2: Option<Http2Limits>,
}

/// The limits of HTTP/2.
#[derive(Clone, Copy, Debug)]
pub struct Http2Limits {
    /// The maximum number of concurrent requests on a connection.
    pub max_streams: u32,
    /// The maximum size of a request's headers.
    pub max_header_bytes: u32,
    /// The keep-alive interval: an idle client is pinged after this time.
    pub ping_after: Duration,
    /// The connection is closed if the client does not answer a ping within this time.
    pub ping_timeout: Duration,
}

impl ConnectionLimits {
    /// The builder of a server that enforces these limits.
    #[must_use]
    pub fn builder<E>(&self, executor: E) -> auto::Builder<E> {
        let mut builder = auto::Builder::new(executor);
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(self.head_timeout)
            .max_buf_size(self.read_buffer)
            // As in Go's servers: some clients rely on it.
            .title_case_headers(true);
        let Some(http2) = self.http2 else { return builder.http1_only() };
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(http2.max_streams)
            .max_header_list_size(http2.max_header_bytes)
            .keep_alive_interval(http2.ping_after)
            .keep_alive_timeout(http2.ping_timeout);
        builder
    }
}

type AnyBody = UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;
type RequestHandler =
    Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<AnyBody>> + Send>;

/// Serves the requests of a connection until it ends. `handler` returns the response to a request.
/// What computes for long should run [`crate::in_own_task`]: it would block the connection.
pub fn serve<T, B, F, H>(stream: T, limits: ConnectionLimits, handler: H) -> BoxFuture<'static, ()>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    F: Future<Output = Response<B>> + Send + 'static,
    H: Fn(Request<Incoming>) -> F + Send + 'static,
{
    serve_with_window(Box::new(stream), limits, None, handler)
}

/// [`serve`] with another window of flow control for the whole of an HTTP/2 connection.
pub(crate) fn serve_with_window<B, F, H>(
    stream: Box<dyn ByteStream>,
    limits: ConnectionLimits,
    window: Option<u32>,
    handler: H,
) -> BoxFuture<'static, ()>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    F: Future<Output = Response<B>> + Send + 'static,
    H: Fn(Request<Incoming>) -> F + Send + 'static,
{
    let handler = move |request| -> BoxFuture<'static, Response<AnyBody>> {
        let response = handler(request);
        Box::pin(async move { response.await.map(|body| body.map_err(Into::into).boxed_unsync()) })
    };
    Box::pin(serve_boxed(stream, limits, window, Box::new(handler)))
}

/// Not generic, so that the HTTP server is compiled only once.
async fn serve_boxed(
    stream: Box<dyn ByteStream>,
    limits: ConnectionLimits,
    window: Option<u32>,
    handler: RequestHandler,
) {
    let may_upload = Arc::new(AtomicBool::new(false));
    let stream = Lingering::new(stream, Arc::clone(&may_upload));
    let service = service_fn(move |request: Request<Incoming>| {
        // HTTP/2 ends an upload without closing the connection.
        let has_body = request.version() < Version::HTTP_2 && !request.body().is_end_stream();
        may_upload.store(false, Ordering::Relaxed);
        let may_upload = has_body.then(|| Arc::clone(&may_upload));
        let response = handler(request);
        async move {
            let response = response.await;
            if let Some(may_upload) = may_upload {
                let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                may_upload.store(!is_upgrade, Ordering::Relaxed);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let new_requests = NewRequests::default();
    let io = TokioIo::new(FrameGatherer::new(stream));
    let mut builder = limits.builder(new_requests.clone());
    builder.http2().initial_connection_window_size(window);
    let result = match limits.http2 {
        Some(_) => {
            let io = builder.serve_connection_with_upgrades(io, service);
            HttpConnection::new(Box::pin(io), new_requests).await
        }
        // With upgrades the server would accept HTTP/2 anyway.
        None => builder.serve_connection(io, service).await,
    };
    if let Err(error) = result {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const LIMITS: ConnectionLimits = ConnectionLimits {
        head_timeout: Duration::from_secs(5),
        read_buffer: 8192,
        http2: Some(Http2Limits {
            max_streams: 8,
            max_header_bytes: 1024,
            ping_after: Duration::from_secs(5),
            ping_timeout: Duration::from_secs(5),
        }),
    };
    const HTTP1_ONLY: ConnectionLimits = ConnectionLimits { http2: None, ..LIMITS };

    /// Sends `request` to a server that responds with the request's path. Returns everything that
    /// the client receives until the connection ends.
    async fn exchange(limits: ConnectionLimits, request: &str) -> String {
        let (mut client, server) = tokio::io::duplex(64 << 10);
        let server_task =
            tokio::spawn(serve(server, limits, |request: Request<Incoming>| async move {
                Response::new(Full::new(Bytes::from(request.uri().path().to_owned())))
            }));
        client.write_all(request.as_bytes()).await.unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        server_task.await.unwrap();
        String::from_utf8_lossy(&received).into_owned()
    }

    /// The clock is paused: as soon as both sides wait, it advances to the next timeout.
    #[tokio::test(start_paused = true)]
    async fn idle_and_slow_clients_are_disconnected() {
        for limits in [LIMITS, HTTP1_ONLY] {
            let response = exchange(limits, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n").await;
            assert!(response.starts_with("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n"), "{response}");
            assert!(response.ends_with("\r\n\r\n/a"), "{response}");
            let incomplete = "GET /a HTTP/1.1\r\nHost: a\r\nA-header-that-never";
            assert_eq!(exchange(limits, incomplete).await, "");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn too_long_request_heads_are_refused() {
        let request = format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(10_000));
        let response = exchange(HTTP1_ONLY, &request).await;
        assert!(response.starts_with("HTTP/1.1 4"), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn http2_is_served_only_if_it_has_limits() {
        // A client begins with this line and an empty SETTINGS frame.
        const PREFACE: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        // So does the server: the fourth byte of a frame is its type, and SETTINGS is 4.
        let is_settings = |response: &str| response.as_bytes().get(3) == Some(&4);
        assert!(is_settings(&exchange(LIMITS, PREFACE).await));
        assert!(!is_settings(&exchange(HTTP1_ONLY, PREFACE).await));
    }
}
