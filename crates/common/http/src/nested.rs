//! Connections inside an HTTP/2 connection. HTTP/2 has no upgrades, and a further connection may
//! cost the client a login with ssh. So `CONNECT` opens a stream on which the same server speaks
//! HTTP/1.1 to the same client. It leads nowhere else, whichever host it names.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio_util::sync::CancellationToken;

use crate::server::{self, ConnectionLimits};
use crate::{Body, BoxedStream, full};

/// Room for 16 streams of 1 MiB, so that one whose reader waits does not stall the others.
const CONNECTION_WINDOW: u32 = 16 << 20;

/// Returns the response to a request.
pub type SharedHandler =
    Arc<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Serves a connection and those inside it, which end with it. Only for authenticated clients.
pub fn serve(
    stream: BoxedStream,
    limits: ConnectionLimits,
    handler: SharedHandler,
) -> BoxFuture<'static, ()> {
    let closed = CancellationToken::new();
    let close_on_drop = closed.clone().drop_guard();

    let handle_outer = move |request: Request<Incoming>| {
        if request.method() != Method::CONNECT || request.version() != Version::HTTP_2 {
            return handler(request);
        }

        let handler = Arc::clone(&handler);
        // HTTP/2 in each stream would multiply the limit of concurrent requests.
        let handle_inner = move |inner: Request<Incoming>| match inner.version() {
            Version::HTTP_2 => respond(StatusCode::HTTP_VERSION_NOT_SUPPORTED),
            _ => handler(inner),
        };
        let serving = async move {
            if let Ok(stream) = hyper::upgrade::on(request).await {
                server::serve(TokioIo::new(stream), limits, handle_inner).await;
            }
        };
        tokio::spawn(closed.clone().run_until_cancelled_owned(serving).boxed());
        respond(StatusCode::OK)
    };

    let serving = server::serve_with_window(stream, limits, Some(CONNECTION_WINDOW), handle_outer);
    serving.map(move |()| drop(close_on_drop)).boxed()
}

fn respond(status: StatusCode) -> BoxFuture<'static, Response<Body>> {
    let mut response = Response::new(full(""));
    *response.status_mut() = status;
    std::future::ready(response).boxed()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;
    use crate::client::http2::{self, Http2Settings, Sender};
    use crate::server::Http2Limits;

    const HOUR: Duration = Duration::from_secs(3600);
    const LIMITS: ConnectionLimits = ConnectionLimits {
        head_timeout: HOUR,
        read_buffer: 8192,
        http2: Some(Http2Limits {
            max_streams: 8,
            max_header_bytes: 1024,
            ping_after: HOUR,
            ping_timeout: HOUR,
        }),
    };

    async fn open(sender: &mut Sender) -> BoxedStream {
        let request = Request::connect("a.invalid:1").body(full("")).unwrap();
        let response = sender.send_request(request).await.unwrap();
        Box::new(TokioIo::new(hyper::upgrade::on(response).await.unwrap()))
    }

    /// The clock is paused, so a timeout ends only when nothing else can happen.
    #[tokio::test(start_paused = true)]
    async fn a_stalled_stream_holds_up_no_other_and_all_end_with_the_connection() {
        let handler: SharedHandler = Arc::new(|request| {
            Box::pin(async move {
                if request.method() == Method::POST {
                    std::future::pending::<()>().await;
                }
                Response::new(full(request.uri().to_string()))
            })
        });
        let (near, far) = tokio::io::duplex(64 << 10);
        let server = tokio::spawn(serve(Box::new(far), LIMITS, handler));
        let settings =
            Http2Settings { stream_window: 1 << 20, connection_window: 1 << 20, keep_alive: None };
        let mut sender = http2::connect(Box::new(near), settings).await.unwrap();
        let moment = Duration::from_secs(1);

        let mut stalled = open(&mut sender).await;
        stalled.write_all(b"POST / HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n").await.unwrap();
        while timeout(moment, stalled.write_all(&[0; 8192])).await.is_ok() {}

        let request = Request::get("/inner").body(full("")).unwrap();
        let fetching = crate::client::fetch(open(&mut sender).await, request, 100);
        assert_eq!(timeout(moment, fetching).await.unwrap().unwrap().body(), "/inner");

        let mut inner = http2::connect(open(&mut sender).await, settings).await.unwrap();
        let request = Request::get("https://a.invalid/").body(full("")).unwrap();
        assert_eq!(inner.send_request(request).await.unwrap().status(), 505);

        server.abort();
        assert!(timeout(moment, stalled.read_u8()).await.unwrap().is_err());
    }
}
