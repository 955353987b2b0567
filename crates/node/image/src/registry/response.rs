//! Reads the responses of registries: bodies up to a limit, and errors.

use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use pontoon_egress::{REDIRECTS_MAX, Reach, follow_redirect, retry_after, status_may_pass};
use reqwest::header::{CONTENT_LENGTH, CONTENT_TYPE};
use reqwest::{Method, Request, RequestBuilder, Response, StatusCode};
use serde::Deserialize;

use super::failure::{RegistryFailure, Result};

/// The largest error body that is read.
const MAX_ERROR_BODY: u64 = 64 << 10;
/// The most characters of a non-JSON error body that are shown.
const MAX_SHOWN_CHARS: usize = 200;

/// Sends a request, whose URL a registry may have chosen, as that of its token server.
pub(super) async fn send(request: RequestBuilder) -> Result<Response> {
    let (client, request) = request.build_split();
    let mut request = request.map_err(|error| RegistryFailure::from_request_error(&error))?;
    for _ in 0..=REDIRECTS_MAX {
        let checked = Reach::AnyServer.check_url(request.url().as_str());
        checked.map_err(|forbidden| RegistryFailure::Permanent(forbidden.to_string()))?;

        // The upload of a layer is a stream, which cannot be sent again.
        let copy = request.try_clone();
        let response = client.execute(request).await;
        let response = response.map_err(|error| RegistryFailure::from_request_error(&error))?;
        match copy.and_then(|copy| redirected(copy, &response)) {
            Some(next) => request = next,
            None => return Ok(response),
        }
    }
    Err(RegistryFailure::Permanent("it redirects too often".to_owned()))
}

/// The next request, if the response is a redirect.
fn redirected(mut request: Request, response: &Response) -> Option<Request> {
    let status = response.status();
    let url = follow_redirect(response.url(), status, response.headers(), request.headers_mut())?;
    *request.url_mut() = url;

    let method = request.method().as_str();
    if matches!((status.as_u16(), method), (301..=303, "POST") | (303, "PUT")) {
        *request.method_mut() = Method::GET;
        *request.body_mut() = None;
        request.headers_mut().remove(CONTENT_LENGTH);
        request.headers_mut().remove(CONTENT_TYPE);
    }
    Some(request)
}

/// Reads a response's body up to a limit.
pub(super) async fn body(mut response: Response, limit: u64) -> Result<Bytes> {
    let mut bytes = BytesMut::new();
    while let Some(chunk) =
        response.chunk().await.map_err(|e| RegistryFailure::from_request_error(&e))?
    {
        bytes.extend_from_slice(&chunk);
        if bytes.len() as u64 > limit {
            return Err(RegistryFailure::Permanent(format!(
                "its answer is larger than {limit} bytes"
            )));
        }
    }
    Ok(bytes.freeze())
}

/// Converts an error status to a failure.
pub(super) async fn check_status(response: Response) -> Result<Response> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let retry_after = retry_after(response.headers(), SystemTime::now());
    let (code, reason) =
        error_message(status, &body(response, MAX_ERROR_BODY).await.unwrap_or_default());
    Err(match (status, code.as_str()) {
        (StatusCode::NOT_FOUND, _) | (_, "MANIFEST_UNKNOWN" | "NAME_UNKNOWN" | "NOT_FOUND") => {
            RegistryFailure::NotFound
        }
        (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _) | (_, "UNAUTHORIZED" | "DENIED") => {
            RegistryFailure::Denied(reason)
        }
        (status, code) if status_may_pass(status) || code == "TOOMANYREQUESTS" => {
            RegistryFailure::Temporary { reason, retry_after }
        }
        _ => RegistryFailure::Permanent(reason),
    })
}

/// The first error of an error response: its code, and a message for users.
fn error_message(status: StatusCode, body: &[u8]) -> (String, String) {
    #[derive(Deserialize)]
    struct ErrorDocument {
        errors: Vec<ErrorDetail>,
    }
    #[derive(Deserialize)]
    struct ErrorDetail {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let parsed = serde_json::from_slice::<ErrorDocument>(body).ok();
    let Some(error) = parsed.and_then(|envelope| envelope.errors.into_iter().next()) else {
        let text: String =
            String::from_utf8_lossy(body).trim().chars().take(MAX_SHOWN_CHARS).collect();
        let separator = if text.is_empty() { "" } else { ": " };
        return (String::new(), format!("it answered {status}{separator}{text}"));
    };
    let reason = format!("it answered {status}: {} {}", error.code, error.message);
    (error.code, reason.trim_end().to_owned())
}
