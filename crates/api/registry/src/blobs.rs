//! Downloads and uploads of blobs.

use std::io::SeekFrom;
use std::ops::Range;

use futures::TryStreamExt;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, LOCATION, RANGE};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_http::{Body, UrlQuery, full};
use pontoon_image::{BlobPin, Digest};
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio_util::io::ReaderStream;

use crate::error::{RegistryError, RegistryResult};
use crate::repository::Repository;
use crate::uploads::Upload;

pub(crate) const DIGEST_HEADER: &str = "docker-content-digest";
const READ_BYTES: usize = 256 << 10;

pub(crate) fn parse_digest(text: &str) -> RegistryResult<Digest> {
    text.parse().map_err(|why| RegistryError::invalid("DIGEST_INVALID", why))
}

pub(crate) async fn get(
    repository: &Repository<'_>,
    digest: &str,
    head: &Parts,
) -> RegistryResult<Response<Body>> {
    let digest = parse_digest(digest)?;
    let pin = repository.find_blob(digest).await?;
    let _pin =
        pin.ok_or_else(|| RegistryError::not_found("BLOB_UNKNOWN", format!("blob {digest}")))?;
    let (mut file, size) = repository.store().open_blob(&digest).await?;

    let mut response = Response::builder()
        .header(DIGEST_HEADER, digest.to_string())
        .header(ACCEPT_RANGES, "bytes")
        .header(CONTENT_TYPE, "application/octet-stream");
    let wanted = head.headers.get(RANGE).and_then(|range| byte_range(range.to_str().ok()?, size));
    let range = match wanted {
        None => 0..size,
        Some(range) if range.is_empty() => {
            let response = response.status(StatusCode::RANGE_NOT_SATISFIABLE);
            return Ok(response.header(CONTENT_RANGE, format!("bytes */{size}")).body(full(""))?);
        }
        Some(range) => {
            let text = format!("bytes {}-{}/{size}", range.start, range.end - 1);
            response = response.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, text);
            range
        }
    };

    let length = range.end - range.start;
    let response = response.header(CONTENT_LENGTH, length);
    file.seek(SeekFrom::Start(range.start)).await?;
    let frames = ReaderStream::with_capacity(file.take(length), READ_BYTES).map_ok(Frame::data);
    Ok(response.body(StreamBody::new(frames).boxed_unsync())?)
}

/// The bytes that a header `Range` asks for. `None` unless it is one range, so that all are sent.
fn byte_range(header: &str, size: u64) -> Option<Range<u64>> {
    Some(match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => size.saturating_sub(count.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1)),
    })
}

/// Begins an upload, unless the request has the whole blob, or another repository has it.
pub(crate) async fn begin(
    repository: &Repository<'_>,
    query: &UrlQuery,
    body: Body,
) -> RegistryResult<Response<Body>> {
    repository.check_host()?;
    if let (Some(digest), Some(name)) = (query.first("mount"), query.first("from")) {
        let (digest, other) = (parse_digest(digest)?, Repository { name, ..*repository });
        if other.authorize("get").is_ok()
            && let Some(pin) = other.find_blob(digest).await?
        {
            return created(repository, digest, pin);
        }
    }

    let upload = repository.registry.uploads.begin(repository)?;
    match query.first("digest") {
        Some(digest) => finish(repository, upload, digest, body).await,
        None => keep(repository, upload, StatusCode::ACCEPTED),
    }
}

/// Handles a request about an unfinished upload. One that fails ends the upload.
pub(crate) async fn resume(
    repository: &Repository<'_>,
    id: &str,
    head: &Parts,
    query: &UrlQuery,
    body: Body,
) -> RegistryResult<Response<Body>> {
    let upload = repository.registry.uploads.take(repository.name, id);
    let mut upload =
        upload.ok_or_else(|| RegistryError::not_found("BLOB_UPLOAD_UNKNOWN", "upload"))?;

    let first = |range: &http::HeaderValue| range.to_str().ok()?.split('-').next()?.parse().ok();
    if head.headers.get(CONTENT_RANGE).is_some_and(|range| first(range) != Some(upload.size)) {
        return keep(repository, upload, StatusCode::RANGE_NOT_SATISFIABLE);
    }
    match head.method {
        Method::GET | Method::HEAD => keep(repository, upload, StatusCode::NO_CONTENT),
        Method::PATCH => {
            upload.append(repository.store(), body).await?;
            keep(repository, upload, StatusCode::ACCEPTED)
        }
        Method::PUT => {
            finish(repository, upload, query.first("digest").map_or("", String::as_str), body).await
        }
        Method::DELETE => Ok(Response::builder().status(StatusCode::NO_CONTENT).body(full(""))?),
        _ => Err(RegistryError::unsupported()),
    }
}

/// Keeps an upload for the next request, and tells the client how far it has come.
fn keep(
    repository: &Repository<'_>,
    upload: Upload,
    status: StatusCode,
) -> RegistryResult<Response<Body>> {
    let response = Response::builder()
        .status(status)
        .header(LOCATION, format!("/v2/{}/blobs/uploads/{}", repository.name, upload.id))
        .header(RANGE, format!("0-{}", upload.size.saturating_sub(1)))
        .header("docker-upload-uuid", &upload.id);
    repository.registry.uploads.keep(repository.name, upload);
    Ok(response.body(full(""))?)
}

async fn finish(
    repository: &Repository<'_>,
    mut upload: Upload,
    digest: &str,
    body: Body,
) -> RegistryResult<Response<Body>> {
    let digest = parse_digest(digest)?;
    upload.append(repository.store(), body).await?;
    created(repository, digest, upload.finish(repository.store(), digest).await?)
}

fn created(
    repository: &Repository<'_>,
    digest: Digest,
    pin: BlobPin,
) -> RegistryResult<Response<Body>> {
    repository.registry.uploads.hold(repository, digest, pin)?;
    let response = Response::builder()
        .status(StatusCode::CREATED)
        .header(LOCATION, format!("/v2/{}/blobs/{digest}", repository.name))
        .header(DIGEST_HEADER, digest.to_string());
    Ok(response.body(full(""))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_end_with_the_blob() {
        for (header, expected) in [
            ("bytes=2-4", Some(2..5)),
            ("bytes=2-", Some(2..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=-30", Some(0..10)),
            ("bytes=2-18446744073709551615", Some(2..10)),
            ("bytes=10-", Some(10..10)),
            ("bytes=1-2,4-5", None),
        ] {
            assert_eq!(byte_range(header, 10), expected, "{header}");
        }
    }
}
