//! Compresses large responses for clients that accept gzip, as Go's do.

use std::io::{self, Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, VARY};
use http::{HeaderValue, Response};
use http_body::Body as _;
use http_body_util::BodyExt;
use pontoon_http::{Body, full};
use pontoon_model::status::Status;

/// Smaller responses are sent as they are, as in Kubernetes.
const MIN_BYTES: u64 = 128 * 1024;

/// Compresses a large response. Streams, and what is compressed already, stay as they are.
pub(crate) async fn if_large(response: Response<Body>) -> Result<Response<Body>, Status> {
    let is_large = response.body().size_hint().exact().is_some_and(|size| size >= MIN_BYTES);
    if !is_large || response.headers().contains_key(CONTENT_ENCODING) {
        return Ok(response);
    }
    let (parts, body) = response.into_parts();
    let plain = body.collect().await.map_err(failed)?.to_bytes();
    let compressed = off_runtime(move || compress(&plain, Compression::fast())).await?;
    Ok(marked(Response::from_parts(parts, full(compressed))))
}

/// Adds the headers of a compressed body.
pub(crate) fn marked(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.entry(VARY).or_insert(HeaderValue::from_static("Accept-Encoding"));
    response
}

pub(crate) fn compress(plain: &[u8], level: Compression) -> Result<Bytes, Status> {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    encoder.write_all(plain).map_err(failed)?;
    Ok(encoder.finish().map_err(failed)?.into_boxed_slice().into())
}

/// The original of what [`compress`] has returned.
pub(crate) fn decompress(compressed: &[u8]) -> Result<Bytes, Status> {
    let mut plain = Vec::new();
    GzDecoder::new(compressed).read_to_end(&mut plain).map_err(failed)?;
    Ok(plain.into())
}

/// Makes a body on a thread of its own: megabytes would hold up other requests.
pub(crate) async fn off_runtime(
    work: impl FnOnce() -> Result<Bytes, Status> + Send + 'static,
) -> Result<Bytes, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| failed(error.into()))?
}

fn failed(error: io::Error) -> Status {
    Status::internal(format!("encoding a response: {error}"))
}
