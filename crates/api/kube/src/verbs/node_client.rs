//! Sends requests to a node's API.

use std::io;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::{Request, Response};
use http_body_util::BodyDataStream;
use hyper::body::Incoming;
use pontoon_http::client::{self, BodyError, ResponseConnection};
use pontoon_http::full;
use pontoon_model::status::Status;
use tokio_util::sync::CancellationToken;

use crate::call::ResourceCall;
use crate::in_flight::InFlightGuard;

/// How much of a node's error response is read.
const MAX_ERROR_BYTES: usize = 64 * 1024;

/// Sends a request without a body to a node, and returns once the response begins.
pub(super) async fn send(
    call: &ResourceCall,
    node: &str,
    request: Request<()>,
) -> Result<(Response<Incoming>, ResponseConnection), Status> {
    let failed = |what: &str, error: &dyn std::fmt::Display| {
        let (part, kind) = (call.target.subresource(), call.target.resource.singular);
        Status::service_unavailable(format!(
            "{what} node {node} for the {part} of {kind} {}: {error}",
            call.target.name()
        ))
    };
    let stream = call.shared.nodes.connect(node).await.map_err(|e| failed("cannot reach", &e))?;
    let sent = client::send(stream, request.map(|()| full(""))).await;
    sent.map_err(|error| failed("no answer from", &error))
}

/// The body of a node's response, which is streamed to the client. Dropping it closes the
/// connection to the node.
pub(super) struct NodeResponse {
    chunks: BodyDataStream<Incoming>,
    shutdown: CancellationToken,
    _connection: ResponseConnection,
    _in_flight: Option<InFlightGuard>,
}

impl NodeResponse {
    pub(super) fn new(
        call: &mut ResourceCall,
        response: Response<Incoming>,
        connection: ResponseConnection,
    ) -> Self {
        Self {
            chunks: BodyDataStream::new(response.into_body()),
            shutdown: call.shared.shutdown.clone(),
            _connection: connection,
            _in_flight: call.in_flight.take(),
        }
    }

    pub(super) fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        stream::unfold(self, |mut response| async move {
            let next = response.shutdown.run_until_cancelled(response.chunks.next()).await;
            let chunk = match next {
                // An incomplete response must not look complete.
                None => Err(io::Error::other("the API server is shutting down")),
                Some(chunk) => chunk?.map_err(io::Error::other),
            };
            Some((chunk, response))
        })
    }
}

/// Converts a node's error response to a Status: the one it sent, or its text. Closes the
/// connection.
pub(super) async fn error_status(
    response: Response<Incoming>,
    connection: ResponseConnection,
) -> Status {
    let code = response.status().as_u16();
    let text = match client::read_body(response.into_body(), MAX_ERROR_BYTES).await {
        Ok(text) => text,
        Err(BodyError::TooLarge) => Bytes::from_static(b"the response is too long"),
        Err(_) => Bytes::new(),
    };
    drop(connection);
    if let Ok(status) = serde_json::from_slice::<Status>(&text)
        && (400..600).contains(&status.code)
    {
        return status;
    }
    let message = String::from_utf8_lossy(&text);
    let message = message.trim();
    if (400..500).contains(&code) {
        return Status { code, ..Status::bad_request(message) };
    }
    Status::internal(format!("the node responded with {code}: {message}"))
}
