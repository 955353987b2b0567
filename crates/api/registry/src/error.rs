//! Errors as clients of a registry read them.

use std::fmt::Display;
use std::io;

use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, Response, StatusCode};
use pontoon_cluster::rpc::{RpcError, error_chain, json};
use pontoon_distribution::changes::ImageChangeError;
use pontoon_http::Body;
use pontoon_image::ImageError;
use serde_json::json;

pub(crate) type RegistryResult<T> = Result<T, RegistryError>;

#[derive(Debug)]
pub(crate) struct RegistryError {
    status: StatusCode,
    code: &'static str,
    message: String,
}

impl RegistryError {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Display) -> Self {
        Self { status, code, message: message.to_string() }
    }

    pub(crate) fn invalid(code: &'static str, message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    pub(crate) fn not_found(code: &'static str, what: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, code, format!("{what} not found"))
    }

    pub(crate) fn denied(message: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, "DENIED", message)
    }

    pub(crate) fn unsupported() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "the method is not supported")
    }

    fn internal(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN", error_chain(error))
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let mut response = json(&json!({"errors": [{"code": self.code, "message": self.message}]}));
        *response.status_mut() = self.status;
        if self.status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Basic realm=\"pontoon\"");
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

impl From<ImageError> for RegistryError {
    fn from(error: ImageError) -> Self {
        let code = match error {
            ImageError::Digest(_) | ImageError::DigestMismatch { .. } => "DIGEST_INVALID",
            ImageError::Reference(_) => "NAME_INVALID",
            ImageError::TooLarge { .. } => "SIZE_INVALID",
            ImageError::TooManyLayers(_)
            | ImageError::Malformed { .. }
            | ImageError::Layer(_)
            | ImageError::Unpack { .. }
            | ImageError::NoPlatform { .. } => "MANIFEST_INVALID",
            _ => return Self::internal(&error),
        };
        Self::invalid(code, error_chain(&error))
    }
}

impl From<RpcError> for RegistryError {
    fn from(error: RpcError) -> Self {
        let status = StatusCode::from_u16(error.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        Self::new(status, "UNKNOWN", error.message)
    }
}

impl From<ImageChangeError> for RegistryError {
    fn from(error: ImageChangeError) -> Self {
        match error {
            ImageChangeError::Image(error) => error.into(),
            ImageChangeError::Refused(error) => error.into(),
        }
    }
}

impl From<io::Error> for RegistryError {
    fn from(error: io::Error) -> Self {
        Self::internal(&error)
    }
}

impl From<http::Error> for RegistryError {
    fn from(error: http::Error) -> Self {
        Self::internal(&error)
    }
}
