//! Responses of the dashboard's server: JSON, and errors as a Kubernetes `Status`.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Response, StatusCode};
use pontoon_http::{Body, full};
use pontoon_model::status::Status;

/// 200 with JSON that is already encoded.
pub fn json(bytes: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(bytes));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// An error as a response.
#[must_use]
pub fn status(status: &Status) -> Response<Body> {
    let mut response = json(status.json());
    *response.status_mut() =
        StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

fn failure(code: u16, reason: &str, message: impl Into<String>) -> Status {
    Status { code, reason: reason.to_owned(), ..Status::bad_request(message) }
}

/// 401: the client has to sign in.
pub fn unauthorized(message: impl Into<String>) -> Status {
    failure(401, "Unauthorized", message)
}

/// 403.
pub fn forbidden(message: impl Into<String>) -> Status {
    failure(403, "Forbidden", message)
}

/// 405.
#[must_use]
pub fn method_not_allowed(method: &Method, path: &str) -> Status {
    failure(405, "MethodNotAllowed", format!("{path} does not support the {method} method"))
}
