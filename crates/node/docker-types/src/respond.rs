//! Responses.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use pontoon_http::{Body, full};
use serde::Serialize;

use crate::error::{DockerError, DockerResult};

/// The Go clients compare the content type of errors with exactly this.
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A JSON response with this status.
pub fn json_with<T: Serialize>(status: StatusCode, value: &T) -> DockerResult<Response<Body>> {
    let bytes = serde_json::to_vec(value).map_err(DockerError::internal)?;
    let mut response = Response::new(full(bytes));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    Ok(response)
}

/// A JSON response with status 200.
pub fn json<T: Serialize>(value: &T) -> DockerResult<Response<Body>> {
    json_with(StatusCode::OK, value)
}

/// A response without a body.
pub fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(full(Bytes::new()));
    *response.status_mut() = status;
    response
}

/// The response for an error.
pub fn error(error: &DockerError) -> Response<Body> {
    let message = serde_json::json!({ "message": error.message });
    json_with(error.status, &message).unwrap_or_else(|_| empty(error.status))
}
