//! RPC between nodes: JSON over HTTP/2 and mutual TLS. This file has the errors, and reads and
//! writes bodies.

pub mod client;
pub mod lines;
mod reason;
pub mod spread;

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::{BodyExt, Collected, Limited};
use pontoon_http::{Body, full};
use pontoon_model::status::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use reason::RpcReason;

/// The largest request or response body that is read into memory.
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// Why a request failed: an HTTP status and a message for the user.
#[derive(Clone, Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[error("{message}")]
pub struct RpcError {
    /// The HTTP status code.
    pub status: u16,
    /// What was tried, what is wrong, and what to do.
    pub message: String,
    /// For callers that treat this error specially. They never look at the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<RpcReason>,
}

impl RpcError {
    /// An error with this status.
    #[must_use]
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status: status.as_u16(), message: message.into(), reason: None }
    }

    /// The same error with this reason.
    #[must_use]
    pub fn with_reason(self, reason: RpcReason) -> Self {
        Self { reason: Some(reason), ..self }
    }

    /// The request is invalid.
    #[must_use]
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// The current state does not allow it.
    #[must_use]
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// The object does not exist.
    #[must_use]
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// The calling node was removed from the cluster. Only a manager in contact with the others may
    /// send this, and only to that node.
    #[must_use]
    pub fn removed(message: impl Into<String>) -> Self {
        Self::new(StatusCode::GONE, message)
    }

    /// Whether the calling node was removed from the cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.status == StatusCode::GONE.as_u16()
    }

    /// The caller may not do that.
    #[must_use]
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    /// The request cannot be served now; the caller may retry.
    #[must_use]
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// An internal error, with all its causes in the message.
    pub fn internal(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error_chain(error))
    }

    /// Adds the advice to use `pontoon leave --force`, unless the message has it already, and makes
    /// the error a conflict. `effect` says what the command does, such as "leaves all the same".
    #[must_use]
    pub fn with_force_advice(self, effect: &str) -> Self {
        let command = "`pontoon leave --force`";
        if self.message.contains(command) {
            return Self::conflict(self.message);
        }
        Self::conflict(format!("{}; {command} {effect}", self.message))
    }

    /// The error as an HTTP response.
    #[must_use]
    pub fn into_response(self) -> Response<Body> {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = json(&self);
        *response.status_mut() = status;
        response
    }
}

impl From<Status> for RpcError {
    fn from(status: Status) -> Self {
        Self { status: status.code, message: status.message, reason: None }
    }
}

/// An error and its causes on one line, without causes that the text contains already.
#[must_use]
pub fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        let message = next.to_string();
        if !text.contains(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        cause = next.source();
    }
    text
}

/// A JSON response.
pub fn json(value: &impl Serialize) -> Response<Body> {
    let bytes = serde_json::to_vec(value).expect("plain data becomes JSON");
    let mut response = Response::new(full(bytes));
    let content_type = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Reads a whole JSON body of at most [`BODY_BYTES_MAX`].
///
/// # Errors
/// When it is too large, incomplete, or not valid JSON for `T`.
pub async fn read_json<T, B>(body: B) -> Result<T, RpcError>
where
    T: DeserializeOwned,
    B: http_body::Body,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    decode_json(&read_body(body).await?)
}

/// Decodes a JSON body.
///
/// # Errors
/// When the body is not valid JSON for `T`.
pub fn decode_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcError> {
    // A request without a body is that of a `T` without fields, such as `()`.
    let body = if body.is_empty() { b"null" } else { body };
    serde_json::from_slice(body).map_err(|e| unreadable_body(&e))
}

/// Reads a whole body of at most [`BODY_BYTES_MAX`].
///
/// # Errors
/// When the body is too large or incomplete.
pub async fn read_body<B>(body: B) -> Result<Bytes, RpcError>
where
    B: http_body::Body,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
    body.map(Collected::to_bytes).map_err(|e| unreadable_body(&e))
}

fn unreadable_body(error: &dyn std::fmt::Display) -> RpcError {
    RpcError::bad_request(format!("read the body: {error}"))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn advice_is_not_repeated() {
        let plain = RpcError::unavailable("no manager answers").with_force_advice("leaves");
        assert_eq!(plain.message, "no manager answers; `pontoon leave --force` leaves");
        let repeated = plain.clone().with_force_advice("leaves all the same");
        assert_eq!(repeated.message, plain.message);
    }

    #[test]
    fn a_reason_is_sent_only_if_there_is_one() {
        let plain = RpcError::conflict("no");
        assert_eq!(serde_json::to_string(&plain).unwrap(), r#"{"status":409,"message":"no"}"#);
        let sent = serde_json::to_string(&plain.with_reason(RpcReason::JoinRefused)).unwrap();
        assert_eq!(sent, r#"{"status":409,"message":"no","reason":"JoinRefused"}"#);
        let received: RpcError = serde_json::from_str(&sent).unwrap();
        assert_eq!(received.reason, Some(RpcReason::JoinRefused));
    }

    #[test]
    fn an_unknown_reason_is_accepted() {
        let error = r#"{"status": 503, "message": "no", "reason": "OfALaterVersion"}"#;
        let error: RpcError = serde_json::from_str(error).unwrap();
        assert_eq!(error.reason, Some(RpcReason::Other));
    }

    #[test]
    fn causes_are_not_repeated() {
        #[derive(Debug, thiserror::Error)]
        #[error("look up the name: refused (by the server)")]
        struct Outer(#[source] io::Error);
        let error = Outer(io::Error::other("refused"));
        assert_eq!(error_chain(&error), "look up the name: refused (by the server)");
    }
}
