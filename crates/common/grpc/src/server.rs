//! Serves the calls of a connection.

use std::convert::Infallible;

use futures::future::BoxFuture;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use pontoon_http::server::ConnectionLimits;
use pontoon_http::{BoxedStream, HttpConnection, NewRequests};

use crate::call::{GrpcCall, HttpResponse, MessageLimits};

/// The limits and the flow control of a server.
#[derive(Clone, Copy, Debug)]
pub struct ServerSettings {
    pub connection: ConnectionLimits,
    pub messages: MessageLimits,
    /// How many bytes of one call a client may send before the server has read them.
    pub stream_window: u32,
    /// The same for all calls together.
    pub connection_window: u32,
    /// The bytes buffered for the client per call, before the response's body is polled again.
    pub send_buffer: usize,
}

/// Serves one connection until it ends. `handler` also gets plain HTTP requests, see
/// [`GrpcCall::is_grpc`]. The calls run in the connection's task.
pub async fn serve(
    stream: BoxedStream,
    settings: ServerSettings,
    handler: impl Fn(GrpcCall) -> BoxFuture<'static, HttpResponse> + Send + 'static,
) {
    serve_boxed(stream, settings, Box::new(handler)).await;
}

/// Not generic, so that the HTTP server is compiled only once.
fn serve_boxed(
    stream: BoxedStream,
    settings: ServerSettings,
    handler: Box<dyn Fn(GrpcCall) -> BoxFuture<'static, HttpResponse> + Send>,
) -> BoxFuture<'static, ()> {
    let service = service_fn(move |request| {
        let response = handler(GrpcCall::new(request, settings.messages));
        async move { Ok::<_, Infallible>(response.await) }
    });

    Box::pin(async move {
        let new_requests = NewRequests::default();
        let mut builder = settings.connection.builder(new_requests.clone());
        builder
            .http2()
            .auto_date_header(false)
            .initial_stream_window_size(settings.stream_window)
            .initial_connection_window_size(settings.connection_window)
            .max_send_buf_size(settings.send_buffer);

        let io = builder.serve_connection(TokioIo::new(stream), service);
        if let Err(error) = HttpConnection::new(Box::pin(io), new_requests).await {
            tracing::debug!(%error, "the connection of a gRPC client failed");
        }
    })
}
