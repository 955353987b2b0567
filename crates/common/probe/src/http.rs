//! The HTTP/1.1 request of a health check.

use bytes::Bytes;
use http::{Request, Response};
use pontoon_http::{BoxedStream, client, full};

/// Sends a request and returns the response. Its body is empty if it was truncated or has more than
/// `body_max` bytes.
///
/// # Errors
/// If the server sends no valid response.
pub async fn send(
    stream: BoxedStream,
    request: Request<Bytes>,
    body_max: usize,
) -> Result<Response<Bytes>, hyper::Error> {
    let (response, _connection) = client::send(stream, request.map(full)).await?;
    let (head, body) = response.into_parts();
    let body = client::read_body(body, body_max).await.unwrap_or_default();
    Ok(Response::from_parts(head, body))
}
