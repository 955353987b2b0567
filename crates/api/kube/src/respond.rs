//! Builds HTTP responses.

use bytes::Bytes;
use http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WARNING, X_CONTENT_TYPE_OPTIONS,
};
use http::{Response, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt, Collected};
use pontoon_http::{Body, full};
use pontoon_model::status::Status;
use serde::Serialize;
use serde_json::Value;

use crate::accept::ResponseFormat;

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(crate) const YAML: HeaderValue = HeaderValue::from_static("application/yaml");
pub(crate) const OPENAPI_PROTOBUF: HeaderValue =
    HeaderValue::from_static("application/com.github.proto-openapi.spec.v2.v1.0+protobuf");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// A response with this content type, and with `no-cache` and `nosniff`.
pub(crate) fn with_type(code: StatusCode, content_type: HeaderValue, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub(crate) fn json_bytes(code: StatusCode, bytes: impl Into<Bytes>) -> Response<Body> {
    with_type(code, JSON, full(bytes))
}

/// A value as JSON or YAML.
pub(crate) fn value(
    code: StatusCode,
    value: &Value,
    format: ResponseFormat,
) -> Result<Response<Body>, Status> {
    match format {
        ResponseFormat::Yaml => yaml(code, value),
        _ => Ok(json_bytes(code, to_json(value)?)),
    }
}

pub(crate) fn yaml(code: StatusCode, value: &Value) -> Result<Response<Body>, Status> {
    let text = serde_saphyr::to_string(value)
        .map_err(|error| Status::internal(format!("write YAML: {error}")))?;
    Ok(with_type(code, YAML, full(text)))
}

pub(crate) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(value).map_err(|error| Status::internal(format!("write JSON: {error}")))
}

pub(crate) fn text(code: StatusCode, text: &'static str) -> Response<Body> {
    with_type(code, TEXT, full(Bytes::from_static(text.as_bytes())))
}

/// Indents JSON for `?pretty`. Streams stay as they are.
pub(crate) async fn pretty(response: Response<Body>) -> Response<Body> {
    let kind = response.headers().get(CONTENT_TYPE);
    let is_json = kind.is_some_and(|kind| kind.as_bytes() == b"application/json");
    if !is_json || response.body().size_hint().exact().is_none() {
        return response;
    }
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.map(Collected::to_bytes).unwrap_or_default();
    let indented = serde_json::from_slice::<Value>(&bytes)
        .and_then(|value| serde_json::to_vec_pretty(&value))
        .map_or(bytes, Bytes::from);
    Response::from_parts(parts, full(indented))
}

/// The response for a Status.
pub(crate) fn status(status: &Status) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let bytes = serde_json::to_vec(status).unwrap_or_default();
    let mut response = json_bytes(code, bytes);
    let retry = status.details.as_ref().and_then(|details| details.retry_after_seconds);
    if let Some(seconds) = retry {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Adds the `Allow` header of `OPTIONS` and 405 responses.
pub(crate) fn with_allow(mut response: Response<Body>, methods: &str) -> Response<Body> {
    if let Ok(value) = HeaderValue::from_str(methods) {
        response.headers_mut().insert(ALLOW, value);
    }
    response
}

/// A response that clients may cache forever, because its URL changes with its content.
pub(crate) fn immutable(mut response: Response<Body>) -> Response<Body> {
    let forever = HeaderValue::from_static("public, max-age=31536000, immutable");
    response.headers_mut().insert(CACHE_CONTROL, forever);
    response
}

/// Adds `Warning` headers. Clients and webhooks choose their texts, so these are limited.
pub(crate) fn with_warnings(mut response: Response<Body>, warnings: &[String]) -> Response<Body> {
    const MAX_WARNINGS: usize = 16;
    const MAX_BYTES: usize = 4096;
    for warning in warnings.iter().take(MAX_WARNINGS) {
        let warning = &warning[..warning.floor_char_boundary(MAX_BYTES)];
        let quoted = warning.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
    response
}
